// The browser client on a real gateway, while the broker's logs restart, lose their tail or are recreated.
import assert from 'node:assert/strict';
import { cpSync, rmSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { company, endAll, Person, until } from './bench.mjs';

const STREAM = 'board-plans-edits';
const CACHE = 'board-plans-presence';
let node, person;

before(async () => {
  // Only a log with a single copy can lose its tail.
  const firm = await company(0, ['plans'], { byCookie: 1, brokers: 1 });
  node = firm.node;
  person = await Person.at(firm.door.cables[0]);
  await person.opens('plans');
  await person.signsIn('ann');
  await subscribe();
});

after(endAll);

/// Loads a page without the whiteboard, and subscribes at the position that the tab stored.
async function subscribe() {
  await person.page.goto(`${person.cable.origin}/live`);
  await person.page.evaluate(async () => {
    const { connect, text } = await import('/src/index.js');
    const client = await connect({ url: '/ws', scope: { field: 'board', value: 'plans' }, timing: { backoffMaxMs: 500 } });
    Object.assign(window, { client, seen: [] });
    client.on('reset', ({ cause, at }) => window.seen.push(`${cause} at ${at}`));
    client.on('lagged', () => window.seen.push('lagged'));
    client.cache('presence').onChange(({ key, bytes }) => {
      if (key === 'k') window.cached = bytes && text(bytes);
    });
    const onEvent = (event) => {
      window.seen.push(`${event.offset} ${event.text()}`);
      sessionStorage.setItem('position', event.position);
    };
    await client.subscribe('edits', { position: sessionStorage.getItem('position'), onEvent }).started();
  });
}

async function publish(...values) {
  for (const value of values) await node.does('pub', STREAM, value);
}

async function receives(...expected) {
  const seen = () => person.page.evaluate(() => window.seen);
  await until(async () => `${expected} (${await seen()})`, async () => (await seen()).includes(expected.at(-1)));
  assert.deepEqual(await person.page.evaluate(() => window.seen.splice(0)), expected);
}

async function setKey(value) {
  await node.does('cache', 'put', CACHE, 'k', value);
  await until(`the value ${value}`, async () => (await person.page.evaluate(() => window.cached)) === value);
}

async function recreate(kind, name) {
  await node.does(kind, 'rm', name, '--yes');
  await node.does(kind, 'create', name);
}

test('a new generation that lost nothing is no gap, and neither is resuming in it', async () => {
  await publish('a');
  await receives('0 a');
  await node.kill();
  await node.start();
  await publish('b');
  await receives('1 b');
  await subscribe();
  await publish('c');
  await receives('2 c');
});

test('after the log lost its tail a subscriber is told and resumes at the cut, and a watch shows the new value', async () => {
  const [logs, copy] = [`${node.dataDirectory}/broker`, `${node.dataDirectory}-copy`];
  await setKey('before');
  node.process.child.kill('SIGSTOP');
  // A power cut changes the boot id, so the marks no longer prove that nothing was lost. Leaving them out does the same.
  cpSync(logs, copy, { recursive: true, filter: (path) => !path.includes('durable.mark') });
  node.process.child.kill('SIGCONT');
  await publish('lost');
  await receives('3 lost');
  await setKey('lost');
  await node.kill();
  rmSync(logs, { recursive: true });
  cpSync(copy, logs, { recursive: true });
  await node.start();
  await publish('d', 'e');
  await setKey('kept');
  await receives('truncated at 3', '3 d', '4 e');
});

test('a subscriber and a watch follow a stream and a cache that are recreated', async () => {
  await recreate('stream', STREAM);
  await publish('f');
  await receives('recreated at 0', '0 f');
  await recreate('cache', CACHE);
  await setKey('new');
});

test('a stored position is not applied to a recreated stream that has grown past it', async () => {
  await person.page.reload();
  await recreate('stream', STREAM);
  await publish('g', 'h');
  await subscribe();
  await receives('recreated at 0', '0 g', '1 h');
});

test('a subscriber gets every shard of a stream', async () => {
  await node.does('stream', 'rm', STREAM, '--yes');
  await node.does('stream', 'create', STREAM, '--shards', '3');
  const keys = [...'abcdefghi'];
  await Promise.all(keys.map((key) => node.does('pub', STREAM, key, '--key', key)));
  const seen = async () => (await person.page.evaluate(() => window.seen)).flatMap((text) => /^\d+ (.)$/.exec(text)?.[1] ?? []);
  await until('a record of each key', async () => (await seen()).length >= keys.length);
  assert.deepEqual((await seen()).sort(), keys);
});

test('a put that the broker refuses is rejected', async () => {
  await node.does('cache', 'rm', CACHE, '--yes');
  await node.does('cache', 'create', CACHE, '--max-record-size', '1KiB');
  const outcomes = await person.page.evaluate(async () => {
    const cache = window.client.cache('presence');
    return Promise.all([1, 2048].map((bytes) => cache.put('k', 'x'.repeat(bytes)).then(() => 'stored', ({ code }) => code)));
  });
  assert.deepEqual(outcomes, ['stored', 'cache_failed']);
});

test('signing out offline holds in every tab, and the provider then asks who is there', async () => {
  const tab = await person.anotherTab();
  await tab.opens('plans');
  await tab.isThere();
  await person.page.route('**/*', (route) => route.abort());
  await person.page.evaluate(() => {
    window.client.close();
    window.client.signOut();
  });
  await person.page.close();
  await tab.page.reload();
  await tab.signsIn('bob');
  assert.match(await tab.page.getAttribute('#sign-out', 'title'), /Bob/);
});
