/** Subscriptions to streams of several shards. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { FEATURES, UsageError, encode } from "@felix/web";
import type { Subscription } from "@felix/web";
import { settle } from "@felix/web/fake";
import { connected, take, world } from "./world.js";

async function threeShards(features = FEATURES) {
  const on = world({ streams: [{ alias: "edits", shards: 3 }] });
  const { client } = await connected(on, { features });
  const stream = on.gateway.room("r1").streams.get("edits");
  assert.ok(stream);
  const appendToEach = (text: string) => {
    for (const [at, shard] of stream.shards.entries()) shard.append(encode(`${text}${at}`));
  };
  const rest = async (edits: Subscription) => {
    await on.clock.advance(60_000);
    edits.close();
    return (await take(edits, Infinity)).map((event) => event.text()).sort().join(" ");
  };
  return { on, client, stream, appendToEach, rest };
}

for (const features of [FEATURES, FEATURES.filter((name) => name !== "binary")]) {
  test(`every shard arrives once, across a reconnect and an added shard, ${features === FEATURES ? "with" : "without"} binary frames`, async () => {
    const { on, client, stream, appendToEach, rest } = await threeShards(features);
    appendToEach("old");
    const edits = client.subscribe("edits");
    await edits.started();
    appendToEach("a");
    await settle();
    on.gateway.cut();
    stream.addShard();
    appendToEach("b");
    assert.equal(await rest(edits), "a0 a1 a2 b0 b1 b2 b3");
  });
}

test("an event's position resumes every shard", async () => {
  const { client, stream, appendToEach, rest } = await threeShards();
  appendToEach("a");
  const first = client.subscribe("edits", { from: "earliest" });
  const read = await take(first, 2);
  first.close();
  assert.deepEqual(read.map(({ shard }) => shard), [0, 1]);
  stream.addShard();
  appendToEach("b");
  assert.equal(await rest(client.subscribe("edits", { position: read[1]?.position })), "a2 b0 b1 b2 b3");
});

test("an offset needs a shard", async () => {
  const { client, appendToEach, rest } = await threeShards();
  for (const text of "ab") appendToEach(text);
  await assert.rejects(client.subscribe("edits", { from: 1 }).started(), UsageError);
  assert.equal(await rest(client.subscribe("edits", { from: 1, shard: 2 })), "b2");
});

test("read and offsetForTime need a shard", async () => {
  const { client, stream } = await threeShards();
  stream.shards[2]?.append(encode("a"));
  const refusal = { code: "bad_request", message: /has 3 shards/ };
  await assert.rejects(client.read("edits", { from: 0 }), refusal);
  await assert.rejects(client.offsetForTime("edits", new Date(0)), refusal);
  for (const [shard, count, offset] of [[0, 0, null], [2, 1, 0]] as const) {
    assert.equal((await client.read("edits", { from: 0, shard })).records.length, count);
    assert.equal(await client.offsetForTime("edits", new Date(0), { shard }), offset);
  }
});

test("a reset of one shard leaves the records of the others", async () => {
  const { client, stream, appendToEach, rest } = await threeShards();
  appendToEach("a");
  const edits = client.subscribe("edits", { from: "earliest" });
  await settle();
  stream.shards[1]?.truncate(0);
  appendToEach("b");
  assert.equal(await rest(edits), "a0 a2 b0 b1 b2");
});

test("a slow reader misses nothing of any shard", async () => {
  const { client, appendToEach } = await threeShards();
  const edits = client.subscribe("edits");
  await edits.started();
  for (let n = 0; n < 2_000; n += 1) appendToEach(`${n}/`);
  await settle();
  assert.equal(new Set((await take(edits, 6_000)).map((event) => event.text())).size, 6_000);
});
