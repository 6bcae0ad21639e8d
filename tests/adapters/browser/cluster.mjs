// Chooses how many brokers the browser tests get, and moves their leaders.
import { setTimeout } from 'node:timers/promises';
import { until } from '../identity/support.mjs';

export const NODES = Number(process.env.FELIX_TEST_NODES ?? 3);
const MOVE_EVERY_MS = 200;

function call(ready, method, path, body) {
  const headers = { authorization: `Bearer ${ready.controlplane_token}`, 'content-type': 'application/json' };
  return fetch(`${ready.controlplane_url}/v1/${path}`, { method, headers, body: JSON.stringify(body) });
}

async function shards(ready) {
  const answer = await call(ready, 'GET', 'shard-assignments');
  if (!answer.ok) throw new Error(`cannot list the shards: ${await answer.text()}`);
  return (await answer.json()).items;
}

/// The control plane refuses a shard that is moving already, so callers look at the assignments and ask again.
async function startMove(ready, { tenant_id, namespace, stream, kind, shard }, destination) {
  await (await call(ready, 'POST', 'shard-moves', { tenant_id, namespace, stream, kind, shard, destination })).text();
}

/// Moves shards until each is led by the broker that `leaderOf` names. It returns nothing for a shard that may stay.
export function placeLeaders(ready, leaderOf) {
  return until('the leaders to move', async () => {
    const wanted = (await shards(ready)).filter((shard) => shard.tenant_id === ready.tenant && leaderOf(shard) !== undefined);
    const misplaced = wanted.filter((shard) => shard.leader !== leaderOf(shard));
    for (const shard of misplaced) await startMove(ready, shard, leaderOf(shard));
    return misplaced.length === 0 && wanted.every(({ state }) => state === 'active');
  });
}

/// Gateways and felixctl connect to the first broker, so it must lead none of the tenant's shards.
export async function leadElsewhere(ready) {
  const [first, ...others] = ready.nodes.map(({ name }) => name);
  if (others.length > 0) await placeLeaders(ready, ({ leader, shard }) => (leader === first ? others[shard % others.length] : undefined));
}

/// With FELIX_TEST_MOVES=1, moves the leaders of replicated shards until the returned function is called.
export function keepMoving(ready) {
  let moving = process.env.FELIX_TEST_MOVES === '1' && ready.nodes.length > 1;
  const pick = (list) => list[Math.floor(Math.random() * list.length)];
  const done = (async () => {
    while (moving) {
      const shard = pick((await shards(ready)).filter(({ tenant_id, replicas }) => tenant_id === ready.tenant && replicas.length > 0));
      if (shard !== undefined) await startMove(ready, shard, pick(shard.replicas));
      await setTimeout(MOVE_EVERY_MS);
    }
  })();
  return () => {
    moving = false;
    return done;
  };
}
