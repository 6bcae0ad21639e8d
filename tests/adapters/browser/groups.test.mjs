// Tests a group's page: its jobs, its dead letters across shards, their search, its limits, and a group that does not exist.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { accessibilityProblems } from './axe.mjs';
import { as, begin, complaints, deadLetters, end, felixctl, picture, setEditing, shell, visit } from './console.mjs';

const MARKUP = '<img src=x onerror="window.hacked=1">';
const STACK = `TypeError: ${MARKUP} is no card\n    at charge (billing.js:41:22)\n    at run (billing.js:12:5)`;
const TRACEBACK = 'Traceback (most recent call last):\n  File "mail.py", line 18, in send\n    smtp.send(job)\nTimeout: KRAKÓW does not answer';
/// Each value is also the reason for which its job fails. The keys `ada` and `bob` are on different shards.
const JOBS = [['ada', STACK], ['bob', TRACEBACK], ['ada', 'card of bob declined'], ['bob', 'card declined']];
/// More than the page loads at first, and than the client fetches at once.
const MANY = 620;
let page;

const button = (name) => page.getByRole('button', { name, exact: true }).last();
const shows = (text) => page.getByText(text).first().waitFor();
const column = (selector) => page.locator(selector).allTextContents();
const api = (path) => page.evaluate(async (url) => {
  const answer = await fetch(url);
  return { status: answer.status, body: await answer.json() };
}, `/console/api/ns/default/groups/${path}`);

before(async () => {
  await begin();
  await felixctl(['stream', 'create', 'jobs', '--shards', '2', '--routing', 'modulo']);
  await felixctl(['group', 'policy', 'jobs', 'billing', '--attempts', '1']);
  for (const [at, [key, reason]] of JOBS.entries()) {
    await felixctl(['pub', 'jobs', '--key', key, `order-${at} ${reason}`]);
    await shell("felixctl group consume jobs billing --exec 'tail -c +9 >&2; exit 3'", async () => (await deadLetters('jobs', 'billing')).length > at);
  }
  await felixctl(['stream', 'create', 'bulk', '--shards', '2', '--routing', 'modulo']);
  await felixctl(['group', 'policy', 'bulk', 'billing', '--attempts', '1']);
  for (const key of ['ada', 'bob']) await felixctl(['pub', 'bulk', '--key', key], Array.from({ length: MANY / 2 }, (_, at) => `${key}-${at};`).join('\n'));
  for (const shard of ['0', '1']) {
    const polled = await felixctl(['group', 'poll', 'bulk', 'billing', '--shard', shard, '--max', `${MANY}`, '--json']);
    const offsets = polled.trim().split('\n').map((line) => `${JSON.parse(line).offset}`);
    await felixctl(['group', 'nack', 'bulk', 'billing', '--shard', shard, ...offsets]);
    await felixctl(['group', 'poll', 'bulk', 'billing', '--shard', shard]);
  }
  page = await as('Ada', '/console/default/groups', { viewport: { width: 1280, height: 800 } });
});

after(end);

test('the dead letters of all shards are one list, newest first, each with the line that names its error', async () => {
  await visit(page, 'default/groups/jobs/billing/letters');
  assert.deepEqual(await column('.letters .reason'), ['exit status 3: card declined', 'exit status 3: card of bob declined', 'Timeout: KRAKÓW does not answer', `exit status 3: TypeError: ${MARKUP} is no card`]);
  assert.deepEqual(new Set((await column('.letters .offset')).map((place) => place[0])), new Set('01'));
});

test('a stack keeps its lines and their indentation, and stays text', async () => {
  await visit(page, 'default/groups/jobs/billing/letters');
  await page.click('.reason:has-text("TypeError")');
  assert.equal(await page.innerText('.stack'), `exit status 3: ${STACK}`);
  assert.equal(await page.locator('main img').count(), 0);
  await picture(page, 'letters');
  assert.deepEqual(await accessibilityProblems(page), []);
});

test('a search by key, reason or value finds the same on the page and with its command', async () => {
  const searches = [['bob', '', [1, 2, 3]], ['BOB', 'key', [1, 3]], ['kraków', 'reason', [1]], ['order-2', 'value', [2]], ['order-2', 'reason', []], [MARKUP, '', [0]], ['$(exit 1)', '', []]];
  const orders = (texts) => texts.map((text) => Number(/order-(\d)/.exec(text)[1])).sort();
  for (const [text, place, expected] of searches) {
    await visit(page, `default/groups/jobs/billing/letters?in=${place}`);
    await page.fill('input[aria-label=Search]', text);
    await button('Search').click();
    await shows(/match(es)? in 4 dead letters/);
    assert.deepEqual(orders(await column('.letters .preview')), expected, text);
    const { stdout } = await shell(`${await page.textContent('.command-text')} --json`);
    assert.deepEqual(orders(JSON.parse(stdout).items.map(({ value }) => value)), expected, text);
  }
  const both = await felixctl(['group', 'dead-letters', 'ls', 'jobs', 'billing', '--key', 'bob', '--reason', 'card', '--json']);
  assert.deepEqual(orders(JSON.parse(both).items.map(({ value }) => value)), [3]);
});

test('a long list comes in pages that miss and repeat nothing, and a search reaches its end', async () => {
  await visit(page, 'default/groups/bulk/billing/letters');
  await shows('500 dead letters so far');
  await button('Show more').click();
  await shows(`${MANY} dead letters, newest first`);
  const values = await column('.letters .preview');
  assert.deepEqual([values.length, new Set(values).size], [MANY, MANY]);
  await visit(page, 'default/groups/bulk/billing/letters?q=-309;');
  await shows(`2 matches in ${MANY} dead letters`);
  const { items } = JSON.parse(await felixctl(['group', 'dead-letters', 'ls', 'bulk', 'billing', '--value=-309;', '--limit', '1', '--json']));
  assert.deepEqual(items.map(({ value }) => value).sort(), ['ada-309;', 'bob-309;']);
});

test('a bad search is refused, and the refusal names the argument', async () => {
  for (const [query, name] of [['after=1:x', 'after'], [`reason=${'x'.repeat(513)}`, 'reason'], ['reasn=x', 'reasn']]) {
    const { status, body } = await api(`jobs/billing/letters/search?${query}`);
    assert.deepEqual([status, body.code, body.message.includes(name)], [400, 'invalid', true], body.message);
  }
});

test('the matches of a search are redriven on all shards, and one dead letter is discarded from its row', async () => {
  const left = async () => (await deadLetters('jobs', 'billing')).map(({ value }) => value.slice(0, 7)).sort();
  await setEditing(page, true);
  await visit(page, 'default/groups/jobs/billing/letters?q=declined');
  await button('Select all 2').click();
  await button('Redrive').click();
  await page.click('dialog button:text("Redrive")');
  await shows('Nothing found');
  assert.deepEqual(await left(), ['order-0', 'order-1']);
  await visit(page, 'default/groups/jobs/billing/letters');
  await page.click('.reason:has-text("Timeout")');
  await button('Discard this one').click();
  await page.fill('dialog input', 'billing');
  await page.click('dialog button:text("Discard")');
  await shows('1 dead letter discarded');
  assert.deepEqual(await left(), ['order-0']);
});

test('a failing job shows its stack, and is retried now, seen running, and cancelled', async () => {
  const states = async (state) => JSON.parse(await felixctl(['group', 'jobs', state, 'mail', 'send', '--json'])).items.length;
  await felixctl(['stream', 'create', 'mail']);
  await felixctl(['group', 'policy', 'mail', 'send', '--backoff', '1h', '--backoff-max', '1h']);
  await felixctl(['pub', 'mail', STACK]);
  await shell("felixctl group consume mail send --exec 'cat >&2; exit 3'", async () => (await states('retrying')) > 0);
  await visit(page, 'default/groups/mail/send/retrying');
  await shows(`TypeError: ${MARKUP} is no card`);
  await picture(page, 'retrying');
  await page.getByRole('button', { name: 'Open job' }).click();
  assert.equal(await page.innerText('.stack'), `exit status 3: ${STACK}`);
  await page.waitForSelector('dialog .record-detail:has-text("is no card")');
  await picture(page, 'job');
  assert.equal(await page.locator('main img, dialog img').count(), 0);
  assert.deepEqual(await accessibilityProblems(page), []);
  await button('Retry now').click();
  await page.click('dialog form button:text("Retry now")');
  await shows('when a worker is free');

  await felixctl(['group', 'poll', 'mail', 'send', '--shard', '0', '--consumer', 'mailer-1', '--visibility', '1h']);
  await visit(page, 'default/groups/mail/send/running');
  await shows('mailer-1');
  await page.getByRole('button', { name: 'Open job' }).click();
  await button('Cancel job').click();
  await page.click('dialog form button:text("Cancel job")');
  await shows(/Job 0\/\d+ is cancelled/);
  await shows('No job is running');
});

test("a day's finished and failed jobs are there when the page opens", async () => {
  await felixctl(['pub', 'mail', 'fine']);
  await felixctl(['group', 'poll', 'mail', 'send', '--shard', '0', '--ack']);
  await visit(page, 'default/groups/mail/send');
  await page.waitForSelector('.chart.day');
  assert.deepEqual(await page.locator('.legend > span').allInnerTexts(), ['1 done', '1 failed and retried', '0 dead']);
  assert.equal(await page.locator('.chart.day rect').count(), 2);
  await picture(page, 'day');
  assert.deepEqual(await accessibilityProblems(page), []);
});

test('a paused group says so on every tab and hands out nothing, and a delayed job can be run now', async () => {
  const poll = () => felixctl(['group', 'poll', 'mail', 'send', '--shard', '0']);
  await button('Pause').click();
  await page.click('dialog button:text("Pause")');
  await page.waitForSelector('.pause:has-text("paused")');
  await felixctl(['pub', 'mail', 'reminder', '--in', '1h']);
  await visit(page, 'default/streams/mail/scheduled');
  await button('Run now').click();
  await page.click('dialog button:text("Run now")');
  await shows('Nothing is scheduled');
  assert.equal(await poll(), '');
  await visit(page, 'default/groups/mail/send/members');
  await button('Resume').click();
  await page.click('dialog button:text("Resume")');
  await button('Pause').waitFor();
  assert.match(await poll(), /reminder/);
});

test("a group's limits are shown above every tab, and in full on their own", async () => {
  await visit(page, 'default/groups/jobs/billing');
  await shows('no limits');
  await felixctl(['group', 'settings', 'jobs', 'billing', '--shared', 'true', '--max-running', '20', '--rate', '100/90s']);
  await visit(page, 'default/groups/jobs/billing/members');
  await page.click('.limits:has-text("at most 20 running"):has-text("at most 100 jobs per 90 seconds")');
  await shows('every worker takes jobs from every shard');
  assert.match(await page.textContent('.facts'), /at most 20,.*at most 100 jobs per 90 seconds/);
});

test('a group that does not exist is not found, and one that is only empty is', async () => {
  await felixctl(['group', 'seek', 'jobs', 'idle', '--shard', '1', '--to', 'latest']);
  for (const route of ['', '/jobs', '/jobs/counts', '/pause', '/members', '/policy', '/settings', '/letters', '/letters/search']) {
    const { status, body } = await api(`jobs/biling${route}`);
    assert.deepEqual([status, body.code], [404, 'not_found'], route);
    assert.equal((await api(`jobs/idle${route}`)).status, 200, route);
  }
  await page.goto(new URL('/console/default/groups/jobs/biling/letters', page.url()).href);
  await page.waitForSelector('main:not(:has(.tabs)) .problem:has-text("stream jobs has no group biling")');
  assert.deepEqual(complaints, []);
});
