// Tests what the console says while the broker that it is connected to is dead.
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { after, before, test } from 'node:test';
import { accessibilityProblems } from './axe.mjs';
import { placeLeaders } from './cluster.mjs';
import { as, begin, complaints, end, failJobs, felixctl, fresh, picture, ready, visit } from './console.mjs';

let page, lost;

const banner = (text) => page.locator('.banner').getByText(text).waitFor();
const cells = (row) => page.locator(`tbody tr:has-text("${row}") td.num`).allTextContents();
const stat = (name) => page.locator(`.stat:has(.stat-name:text-is("${name}")) .stat-value`).textContent();

before(async () => {
  await begin({ brokers: 3, moves: false, stretched: false });
  await felixctl(['stream', 'create', 'spread', '--shards', '6', '--routing', 'modulo']);
  await felixctl(['stream', 'create', 'lonely', '--replication', '1']);
  for (const key of 'abcdef') await felixctl(['pub', 'spread', '--key', key, 'one']);
  await felixctl(['pub', 'lonely', 'one']);
  await felixctl(['group', 'create', 'lonely', 'billing', '--at', 'earliest']);
  await felixctl(['namespace', 'create', 'queues']);
  await felixctl(['stream', 'create', 'split', '--shards', '2', '--routing', 'modulo', '--replication', '1', '-n', 'queues']);
  page = await as('Ada', '/console/default/overview', { viewport: { width: 1280, height: 800 } });
  const { items } = await page.evaluate(async () => (await fetch('/console/api/brokers')).json());
  lost = ready().nodes.find(({ address }) => address === items.find(({ entry }) => entry).address);
  const leaders = { lonely: [lost], split: [lost, ready().nodes.find((node) => node !== lost)] };
  await placeLeaders(ready(), ({ stream, shard }) => leaders[stream]?.[shard].name);
  // One key for each shard.
  for (const key of 'ab') await felixctl(['pub', 'split', '--key', key, 'one', '-n', 'queues']);
  await felixctl(['group', 'policy', 'split', 'billing', '--attempts', '1', '-n', 'queues']);
  await failJobs('split', 'billing', 2, '-n', 'queues');
});

after(end);

test('a healthy cluster has no banner, and the shards of every broker are counted', async () => {
  await visit(page, 'default/streams');
  const [shards, records] = await cells('spread');
  assert.equal(shards, '6');
  assert.ok(Number(records) >= 6, records);
  assert.equal(await page.textContent('.banner'), '');
});

test("every page says that the console's own broker is down, and what that costs", async () => {
  await visit(page, 'default/overview');
  process.kill(lost.pid, 'SIGKILL');
  await banner(`Down: ${lost.name}.`);
  await banner(/A copy is unreachable for \d+ shards/);
  for (const path of ['default/caches', 'default/streams/spread', 'access']) {
    await visit(page, path);
    await banner(`Down: ${lost.name}.`);
    await banner(/ 2 shards cannot be read or written/);
  }
  await page.reload();
  await banner(`Down: ${lost.name}.`);
  await visit(page, 'default/kafka');
  assert.match(await page.textContent('main'), /Groups may be missing/);
  assert.doesNotMatch(await page.textContent('main'), /No Kafka groups/);
  await picture(page, 'outage');
  assert.deepEqual(await accessibilityProblems(page), []);
});

test('the figures of a shard without a leader are shown as unknown', async () => {
  await visit(page, 'default/streams');
  const [shards, records, size, , rate] = await cells('lonely');
  assert.deepEqual([shards, records, size, rate], ['1 unavailable', '–', '–', '–']);
  await visit(page, 'default/overview');
  for (const name of ['Stored', 'Throughput', 'Groups', 'Dead letters']) assert.equal(await stat(name), '–', name);
  assert.equal(await page.textContent('.bar-row:has-text("lonely") .bar-text'), '–');
  assert.match(await page.textContent('.card:has-text("Group lag")'), /Unknown/);
});

test('no table loses a column at 1280 px while a broker is down', async () => {
  for (const path of ['cluster', 'overview', 'streams', 'streams/spread/settings', 'streams/lonely/settings']) {
    await visit(page, `default/${path}`);
    const cut = await page.$$eval('.table-box', (boxes) => boxes.filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.querySelector('tr').textContent));
    assert.deepEqual(cut, [], path);
  }
});

test("a shard without a leader is explained in words, and the API keeps Kafka's name for it", async () => {
  for (const path of ['lonely/settings', 'lonely']) {
    await visit(page, `default/streams/${path}`);
    await page.waitForSelector('main:has-text("its leader is down")');
    assert.doesNotMatch(await page.textContent('main'), /leader_/, path);
  }
  const { shards } = await page.evaluate(async () => (await fetch('/console/api/ns/default/streams/lonely')).json());
  assert.match(shards[0].error, /^(leader_not_available|not_leader_or_follower)$/);
});

test('a shard that is down is named, and does not hide the dead letters of the others', async () => {
  const listing = felixctl(['group', 'dead-letters', 'ls', 'split', 'billing', '-n', 'queues', '--search', 'card', '--timeout', '2s']);
  await Promise.all([assert.rejects(listing), visit(page, 'queues/groups/split/billing/letters')]);
  assert.match(await page.textContent('main .notice'), /Shard 0 could not be read/);
  assert.match((await page.locator('.letters .offset').allTextContents()).join(), /^1:\d+$/);
  await picture(page, 'letters-outage');
});

test('a user who may not see the brokers is told which streams are affected', async () => {
  const other = await fresh();
  await other.goto(new URL('/console/default/caches', ready().console_url).href);
  // A pasted token has no access to the control plane.
  await other.click('summary');
  await other.fill('textarea', ready().token);
  await other.click('button:text("Use this token")');
  await other.locator('.banner').getByText('1 shard cannot be read or written, in lonely.').waitFor();
  await other.context().close();
});

test('the banner goes when the broker is back', async () => {
  // It stops together with `felixctl dev`.
  spawn(lost.command[0], lost.command.slice(1), { stdio: 'ignore' });
  await page.waitForSelector('.banner:not(:has(p:not(:empty)))', { state: 'attached' });
});

test('the banner says when the control plane or the gateway does not answer', async () => {
  await page.route('**/api/outage', (route) => route.fulfill({ status: 503, json: { code: 'unavailable', message: 'down' } }));
  await visit(page, 'access');
  await page.reload();
  await banner('The control plane does not answer.');
  await page.route('**', (route) => route.abort());
  await banner('The gateway does not answer.');
  assert.deepEqual(complaints, []);
});
