// Everyday work in the console: locked controls, busy streams, long lists, work queues, downloads and interruptions.
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { after, before, test } from 'node:test';
import { until } from '../identity/support.mjs';
import { accessibilityProblems } from './axe.mjs';
import { as, begin, complaints, deadLetters, end, failJobs, feeding, felixctl, offsetsOf, setEditing, shell, visit } from './console.mjs';

const LARGE = 'é'.repeat(5000);
let page;

const lines = (count, line) => Array.from({ length: count }, (_, at) => `${line(at)}\n`).join('');
const parseLines = (text) => text.trim().split('\n').map((line) => JSON.parse(line));
const button = (name) => page.getByRole('button', { name, exact: true }).last();
const shows = (text) => page.getByText(text).first().waitFor();

async function download() {
  const [file] = await Promise.all([page.waitForEvent('download'), button('Download').click()]);
  return readFile(await file.path(), 'utf8');
}

before(async () => {
  await begin();
  await felixctl(['pub', 'orders'], lines(620, (at) => `order ${at}`));
  await felixctl(['cache', 'put', 'config', 'theme', 'dark']);
  await felixctl(['stream', 'create', 'jobs', '--shards', '2', '--routing', 'modulo']);
  // One key for each shard.
  for (const key of ['a', 'b']) await felixctl(['pub', 'jobs', '--key', key], lines(2, () => LARGE));
  await felixctl(['group', 'create', 'jobs', 'billing']);
  await failJobs('jobs', 'billing', 4);
  page = await as('Ada', '/console/default/streams', { timezoneId: 'Asia/Kolkata', reducedMotion: 'reduce' });
});

after(end);

test('a read-only console cannot change a key or a counter', async () => {
  await visit(page, 'default/caches/config?key=theme');
  for (const name of ['Remove', /^Set if/]) assert.ok(await button(name).isDisabled(), name);
  await visit(page, 'default/caches/config/counters?key=n');
  assert.ok(await button('Add').isDisabled());
  await page.$eval('fieldset', (controls) => controls.removeAttribute('disabled'));
  await button('Add').click();
  await button('Add').click();
  await shows('Nothing was changed.');
});

test('the switch is labelled with what it turns on, and says whether it is', async () => {
  const toggle = page.getByRole('switch', { name: 'Editing', exact: true });
  for (const on of [true, false]) {
    await toggle.setChecked(on);
    assert.match(await toggle.textContent(), on ? /on$/ : /off$/);
  }
});

test('counters are listed by prefix and in pages, with exact sums, and one is opened from the list', async () => {
  const LARGEST = '9223372036854775807';
  await felixctl(['counter', 'add', 'config', '<b>views</b>', LARGEST]);
  await page.evaluate(async () => {
    const headers = { 'content-type': 'application/json', 'x-felix-console': '1' };
    for (let at = 100; at <= 200; at += 1) await fetch('/console/api/ns/default/caches/config/counter', { method: 'POST', headers, body: JSON.stringify({ key: `hits-${at}`, delta: at }) });
  });
  const cells = () => page.locator('main td').allTextContents();
  await visit(page, 'default/caches/config/counters');
  assert.deepEqual((await cells()).slice(0, 4), ['<b>views</b>', LARGEST, 'hits-100', '100']);
  await visit(page, 'default/caches/config/counters?prefix=hits');
  await button('More counters').click();
  await button('hits-200').click();
  assert.deepEqual(await cells(), ['hits-200', '200']);
  assert.equal(await page.textContent('.stat-value'), '200');
});

test('the newest record is the first row, and the oldest when the user begins there', async () => {
  await visit(page, 'default/streams/orders');
  assert.equal(await page.textContent('.records .preview'), 'order 619');
  await page.selectOption('select[aria-label="Begin with"]', 'earliest');
  await page.waitForSelector('.records tbody tr:first-child .preview:text-is("order 0")');
});

test('a busy tail draws only visible rows, pauses, and scrolls back', async (t) => {
  await felixctl(['stream', 'create', 'busy']);
  await visit(page, 'default/streams/busy/tail');
  await page.waitForSelector('.live-dot.live');
  t.after(feeding('busy', 5000));
  const newestOffset = async () => Number(await page.locator('.tail-line').last().getAttribute('data-offset'));
  await until('5,000 records', async () => (await newestOffset()) > 5000);
  const [startMs, startOffset] = [Date.now(), await newestOffset()];
  await page.evaluate(() => {
    window.clickMs = [];
    // A timer set in an animation frame runs after that frame is painted.
    addEventListener('click', ({ timeStamp }) => requestAnimationFrame(() => setTimeout(() => window.clickMs.push(Math.round(performance.now() - timeStamp)))));
  });
  for (let click = 0; click < 10; click += 1) await page.getByLabel('Filter').click({ delay: 200 });
  const rate = Math.round((((await newestOffset()) - startOffset) * 1000) / (Date.now() - startMs));
  await button('Pause').click();
  await page.waitForFunction(() => window.clickMs.length === 11);
  t.diagnostic(`ms from a click to the next paint at ${rate} records/s, the last on Pause: ${await page.evaluate(() => window.clickMs.join(' '))}`);
  await shows(/ held/);
  assert.ok((await page.locator('.tail-line').count()) <= 30);
  const first = async () => Number(await page.locator('.tail-line').first().getAttribute('data-offset'));
  const newest = await first();
  await page.$eval('.tail', (list) => list.scrollTo(0, 0));
  await until('older rows', async () => (await first()) < newest - 400);
});

test('a tail that was away while its stream was recreated says so, and begins at the start', async () => {
  await felixctl(['stream', 'create', 'reborn']);
  await felixctl(['pub', 'reborn', 'old record']);
  await visit(page, 'default/streams/reborn/tail?from=0');
  await shows('old record');
  await page.route('**/tail?*', (route) => route.abort());
  await page.evaluate(() => window.stop());
  await felixctl(['stream', 'rm', 'reborn', '--yes']);
  await felixctl(['stream', 'create', 'reborn']);
  await felixctl(['pub', 'reborn'], lines(2, (at) => `new record ${at}`));
  await page.unroute('**/tail?*');
  await shows('new record 1');
  assert.match(await page.textContent('.tail'), /old record.*was recreated.*new record 0/);
});

test('a group has the same lag in the list and on its page, though it has worked on one shard only', async () => {
  const [, second] = await offsetsOf('jobs', '--shard', '0');
  await felixctl(['group', 'seek', 'jobs', 'partial', '--shard', '0', '--to', `${second}`, '--yes']);
  const [worked, untouched] = JSON.parse(await felixctl(['group', 'describe', 'jobs', 'partial', '--json'])).items.map(({ lag }) => lag);
  assert.ok(worked >= 1 && untouched >= 2, `${worked} and ${untouched}`);
  await visit(page, 'default/groups');
  assert.equal(await page.textContent('tr:has-text("partial") td.num'), `${worked + untouched}`);
  await visit(page, 'default/groups/jobs/partial');
  assert.equal(await page.textContent('.stat-value'), `${worked + untouched}`);
});

test('the details of a key far down the list open in view, and its row is marked', async () => {
  for (let at = 0; at < 50; at += 1) {
    const answer = await page.evaluate(async (key) => {
      const headers = { 'content-type': 'application/json', 'x-felix-console': '1' };
      const body = JSON.stringify({ key, value: '', if_absent: true });
      return (await fetch('/console/api/ns/default/caches/stats/entry', { method: 'PUT', headers, body })).status;
    }, `key-${100 + at}`);
    assert.equal(answer, 200);
  }
  await visit(page, 'default/caches/stats');
  await page.click('td:text-is("key-149")');
  const { y } = await page.locator('.entry-key').boundingBox();
  assert.ok(y > 0 && y < page.viewportSize().height, `at ${y}`);
  assert.equal(await page.textContent('tr[aria-current=true] .key'), 'key-149');
});

test('a search says that it stopped at 500 matches, and continues', async () => {
  await visit(page, 'default/streams/orders?from=earliest&q=order');
  await shows('Stopped at 500 matches.');
  await button('Continue').click();
  await shows('Reached the end');
  assert.equal(await page.textContent('.said b'), '120 matches');
});

test('a time copied from the table is accepted as the start', async () => {
  await felixctl(['pub', 'orders', 'later']);
  await visit(page, 'default/streams/orders');
  const offset = (await offsetsOf('orders')).at(-1);
  const time = await page.textContent(`tr[data-offset="${offset}"] td:nth-child(2)`);
  await page.selectOption('select[aria-label="Begin with"]', 'time');
  await page.fill('input[aria-label=Start]', time);
  await button('Show').click();
  await shows(`From offset ${offset}`);
});

test('a download has whole records, as felixctl prints them', async () => {
  await felixctl(['stream', 'create', 'mixed']);
  await felixctl(['pub', 'mixed', LARGE, '--key', 'k', '-H', 'a=1', '-H', 'a=2']);
  await felixctl(['pub', 'mixed'], Buffer.from([0xc3, 0x28, 0x0a]));
  await visit(page, 'default/streams/mixed');
  const content = (text) => parseLines(text).map(({ timestamp, skipped_before, publisher, position, ...rest }) => rest);
  assert.deepEqual(content(await download()), content(await felixctl(['read', 'mixed', '--json'])));
});

test('axe finds nothing serious in any view', async () => {
  await setEditing(page, true);
  const tabs = {
    '': ['overview', 'streams', 'caches', 'groups', 'kafka', 'new-stream', 'new-cache', 'cluster', 'accounts'],
    'streams/jobs': ['', '?q=é', '/tail?from=0', '/publish', '/groups', '/scheduled', '/transactions', '/settings'],
    'caches/config': ['?key=theme', '/watch', '/counters', '/settings'],
    'groups/jobs/billing': ['', '/members', '/letters', '/policy'],
  };
  const views = Object.entries(tabs).flatMap(([view, endings]) => endings.map((ending) => `default/${view}${ending}`));
  const problems = [];
  for (const view of [...views, 'access']) {
    await visit(page, view);
    problems.push(...(await accessibilityProblems(page)));
  }
  assert.deepEqual(problems, []);
});

test('dead letters show their reason, and those of all shards are downloaded and redriven at once', async () => {
  await setEditing(page, true);
  await visit(page, 'default/groups/jobs/billing/letters');
  assert.match(await page.textContent('.reason'), /exit status 3: card declined/);
  await button('Select all 4').click();
  await shows('4 selected');
  assert.deepEqual(parseLines(await download()).map(({ shard, value }) => [shard, value]), [0, 0, 1, 1].map((shard) => [shard, LARGE]));
  await button('Redrive').click();
  await button('Redrive').click();
  await shows('No dead letters');
  assert.deepEqual(await deadLetters('jobs', 'billing'), []);
});

test('a retry policy is shown, refused if impossible, saved on every shard, and reset', async () => {
  await setEditing(page, true);
  await visit(page, 'default/groups/jobs/billing/policy');
  await shows('This group has no policy');
  const save = async (values) => {
    for (const [name, value] of Object.entries(values)) await page.fill(`input[name=${name}]`, value);
    await button('Save').click();
    await button('Save').click();
  };
  await save({ attempts: '3', backoff_ms: '1.5', jitter_percent: '250' });
  assert.match(await page.textContent('.problem'), /250/);
  await save({ jitter_percent: '0' });
  await shows('Waits between attempts: 1.5 s, 6 s.');
  const stored = () => felixctl(['group', 'policy', 'jobs', 'billing', '--json']);
  const [saved, command] = [await stored(), await page.textContent('form .command-text')];
  await button('Reset').click();
  await button('Reset').click();
  await shows('This group has no policy');
  assert.notEqual(await stored(), saved);
  await shell(command);
  assert.equal(await stored(), saved, command);
});

test('a view says that the gateway cannot be reached, and opens when it is back', async () => {
  await visit(page, 'default/streams');
  await page.reload();
  await page.waitForSelector('table');
  await page.route('**', (route) => route.abort());
  await page.click('.menu a:has-text("Caches")');
  const problem = await page.textContent('main:not(:has(table)) .problem');
  await page.unroute('**');
  assert.match(problem, /gateway cannot be reached/);
  await page.waitForSelector('tr:has-text("config")');
});

test('when a session ends the page says so, and only the same user gets the typed text back', async () => {
  await visit(page, 'default/streams/orders/publish');
  for (const [next, restored] of [['Ada', 'half an order'], ['Linus', '']]) {
    await setEditing(page, true);
    await page.fill('textarea[name=value]', 'half an order');
    await page.context().clearCookies();
    await button('Publish').click();
    await button('Publish').click();
    await shows('Your session has ended.');
    await page.click('a:has-text("Sign in")');
    await page.click(`button:has-text("${next}")`);
    assert.equal(await page.inputValue('textarea[name=value]'), restored);
    assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  }
  assert.deepEqual(complaints, []);
});
