// Tests the console's forms for streams and caches, its views over all shards, group members and pipelines.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { accessibilityProblems } from './axe.mjs';
import { as, begin, complaints, end, felixctl, picture, setEditing, shell, visit } from './console.mjs';

const VALUES = Array.from({ length: 660 }, (_, at) => `event ${at}`);
let page;

const button = (name) => page.getByRole('button', { name, exact: true }).last();
const shows = (text) => page.getByText(text).first().waitFor();
const column = (selector) => page.locator(selector).allTextContents();
const info = async (kind, name) => JSON.parse(await felixctl([kind, 'info', name, '--json']));

async function fillIn(values) {
  for (const [name, value] of Object.entries(values)) await page.fill(`input[name=${name}]`, value);
}

/// Clicks a button, and waits for the list of records to be replaced.
async function turn(name) {
  const old = await page.$('table.records');
  await button(name).click();
  await old.waitForElementState('hidden');
  await page.waitForSelector('.said button:text("Download")');
  return column('.records .preview');
}

before(async () => {
  await begin();
  await felixctl(['stream', 'create', 'events', '--shards', '3', '--routing', 'modulo']);
  for (const [at, key] of [...'abcdef'].entries()) await felixctl(['pub', 'events', '--key', key], VALUES.slice(at * 110, at * 110 + 110).join('\n'));
  page = await as('Ada', '/console/default/streams', { reducedMotion: 'reduce' });
});

after(end);

test('a stream is created, changed and deleted, and bad values change nothing', async () => {
  await page.click('a:text("New stream")');
  assert.ok(await button('Create').isDisabled());
  await setEditing(page, true);
  await fillIn({ name: 'invoices', shards: '2', retention_age: '7', retention_size: '2 GiB' });
  await button('Create').click();
  await shows('add a unit');
  await fillIn({ retention_age: '7d' });
  await page.selectOption('select[name=sync]', 'on_commit');
  await picture(page, 'new-stream');
  const command = await page.textContent('.command-text');
  await button('Create').click();
  await shows('from 2 shards');
  const settings = async () => {
    const { shards, sync, retention_age_seconds, retention_bytes } = await info('stream', 'invoices');
    return [shards, sync, retention_age_seconds, retention_bytes];
  };
  assert.deepEqual(await settings(), [2, 'on_commit', 7 * 86_400, 2 ** 31]);
  assert.equal((await shell(command)).status, 0, `${command} must describe the same stream`);

  await visit(page, 'default/streams/invoices/settings');
  for (const [change, expected] of [[{ retention_age: '1h30m' }, [5400, 2 ** 31]], [{ retention_size: '' }, [5400, null]]]) {
    const form = await page.$('fieldset');
    await fillIn(change);
    await button('Save').click();
    await shows('deleted permanently');
    await button('Save').click();
    await form.waitForElementState('hidden');
    await page.waitForSelector('fieldset');
    assert.deepEqual(await settings(), [2, 'on_commit', ...expected]);
  }
  await picture(page, 'settings');

  await button('Delete stream').click();
  assert.ok(await button('Delete').isDisabled());
  assert.deepEqual(await accessibilityProblems(page), []);
  await page.fill('dialog input', 'invoices');
  await button('Delete').click();
  await page.waitForURL('**/default/streams');
  await assert.rejects(info('stream', 'invoices'));
});

test('a cache is created, changed and deleted', async () => {
  await setEditing(page, true);
  await visit(page, 'default/new-cache');
  await fillIn({ name: 'no/slash' });
  await button('Create').click();
  await page.waitForSelector('.problem');
  await fillIn({ name: 'carts' });
  await button('Create').click();
  await shows('This cache is empty.');
  await visit(page, 'default/caches/carts/settings');
  const other = /quorum/i.test((await info('cache', 'carts')).consistency) ? 'Leader' : 'Quorum';
  await page.selectOption('select[name=consistency]', other);
  await button('Save').click();
  await button('Save').click();
  await page.waitForSelector(`.facts :text("${other}")`);
  assert.match((await info('cache', 'carts')).consistency, new RegExp(other, 'i'));
  await button('Delete cache').click();
  await page.fill('dialog input', 'carts');
  await button('Delete').click();
  await page.waitForURL('**/default/caches');
  await assert.rejects(info('cache', 'carts'));
});

test('a user cannot create or delete where their roles do not allow it', async () => {
  await felixctl(['namespace', 'create', 'other']);
  await felixctl(['stream', 'create', 'private', '-n', 'other']);
  const linus = await as('Linus', '/console/other/new-stream');
  await setEditing(linus, true);
  await linus.fill('input[name=name]', 'mine');
  await linus.click('button:text("Create")');
  assert.equal(await linus.textContent('.problem .code'), 'forbidden');
  const request = { method: 'DELETE', headers: { 'x-felix-console': '1' } };
  assert.equal(await linus.evaluate(async (init) => (await fetch('/console/api/ns/other/streams/private', init)).status, request), 403);
  await linus.context().close();
  assert.deepEqual(JSON.parse(await felixctl(['stream', 'ls', '-n', 'other', '--json'])).items.map(({ stream }) => stream), ['private']);
});

test('paging through all shards shows every record once, in both directions', async () => {
  await visit(page, 'default/streams/events?count=200');
  assert.deepEqual(await column('.records .preview'), VALUES.slice(460).reverse());
  for (const [from, until] of [[260, 460], [60, 260], [0, 60]]) assert.deepEqual(await turn('← Older'), VALUES.slice(from, until).reverse());
  assert.ok(await button('← Older').isDisabled());
  assert.deepEqual(await turn('Newer →'), VALUES.slice(60, 260).reverse());
  await page.reload();
  await shows('event 60');
  assert.equal(await page.textContent('.records .preview'), VALUES[259]);
  const { stdout } = await shell(await page.textContent('.command-text'));
  assert.deepEqual(stdout.match(/event \d+/g).sort(), VALUES.slice(60, 260).sort());
});

test('a search covers all shards, continues where it stopped, and names a shard that it cannot read', async () => {
  await visit(page, 'default/streams/events?q=event');
  await shows(/Stopped at \d+ matches/);
  const first = await column('.records .preview');
  let answer;
  const held = new Promise((resolve) => (answer = resolve));
  await page.route('**/streams/events', (route) => held.then(() => route.continue()), { times: 1 });
  const rest = turn('Continue');
  await page.getByText(/Stopped at/).waitFor({ state: 'hidden' });
  answer();
  assert.deepEqual([...first, ...(await rest)].sort(), [...VALUES].sort());
  await shows('Reached the end of the stream.');
  const json = { code: 'shard_unavailable', message: 'its leader is down', retry: 'later' };
  await page.route('**/search?shard=1*', (route) => route.fulfill({ status: 503, json }));
  await visit(page, 'default/streams/events?q=9');
  await shows('Stopped before the end');
  await page.unrouteAll();
  await picture(page, 'search');
  assert.match(await page.textContent('.notice'), /Shard 1 could not be read.*its leader is down/);
  assert.ok((await column('.records .preview')).length > 0);
});

test('the live tail follows all shards', async () => {
  await visit(page, 'default/streams/events/tail');
  await page.waitForSelector('.live-dot.live');
  for (const key of 'abcdef') await felixctl(['pub', 'events', '--key', key, 'live']);
  await shows('6 received');
  assert.deepEqual(new Set((await column('.tail-line .offset')).map((place) => place[0])), new Set('012'));
});

test('a group lists its members and their shards', async () => {
  await felixctl(['group', 'create', 'events', 'mailer']);
  await visit(page, 'default/groups/events/mailer/members');
  await shows('No members');
  const worker = await shell('felixctl group consume events mailer --ack auto', async () => (await column('td[data-label=Shards]')).includes('0, 1, 2'));
  assert.equal(worker.status, 0, worker.stderr);
});

test('a pipeline shows its lag and what blocks it, as text', async () => {
  await visit(page, 'default/pipelines');
  await shows('No pipelines are running');
  await felixctl(['cache', 'create', 'pipelines']);
  const report = (instance, updated_at_ms, partitions) =>
    felixctl(['cache', 'put', 'pipelines', `big/${instance}`, JSON.stringify({ pipeline: 'big', instance, updated_at_ms, partitions })]);
  const partition = (number, lag, blocked = []) => ({ topic: 'orders', partition: number, committed: 100 - lag, end: 100, lag, in_flight: 0, blocked });
  const reason = '<b>no such topic</b>';
  await felixctl(['cache', 'put', 'pipelines', 'note', '{"pipeline": "not a status"}']);
  await report('crashed', Date.now() - 20_000, [partition(0, 99)]);
  // Longer than the preview in a listing.
  const idle = Array.from({ length: 60 }, (_, at) => partition(at + 1, 1));
  await report('running', Date.now(), [partition(0, 7, [{ offset: 93, destination: 'archive', code: 'not_found', reason, since_ms: Date.now() }]), ...idle]);
  await shows('67 records behind');
  assert.match(await page.textContent('.problem'), /Partition 0 of orders is blocked by destination archive at offset 93.*<b>no such topic<\/b>/);
  assert.equal(await page.locator('.card').count(), 1);
  assert.deepEqual(await accessibilityProblems(page), []);
  assert.equal((await shell(await page.textContent('.command-text'))).status, 0);
  assert.deepEqual(complaints, []);
});
