// Tests `felixctl console` on three brokers: who gets in, and what a person on call sees.
import assert from 'node:assert/strict';
import { readFileSync, statSync, writeFileSync } from 'node:fs';
import { request } from 'node:http';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { until } from '../identity/support.mjs';
import { accessibilityProblems } from './axe.mjs';
import { begin, complaints, end, felixctl, fresh, home, picture, ready, setEditing, shell, startConsole, visit } from './console.mjs';

const KEY_FILE = join(home, 'oncall.key');
let link, page;

const shows = (text, where = 'main') => page.locator(where).getByText(text).first().waitFor();
const bearer = (secret) => ({ authorization: `Bearer ${secret}`, 'x-felix-console': '1' });
const keyOf = (tab) => tab.evaluate(() => localStorage.getItem('felix.console.key'));

/// Returns the status and the error code. Unlike `fetch`, it can send any Host.
function call(base, path, headers = {}, method = 'GET') {
  return new Promise((done, failed) => {
    const sent = request(new URL(path, base), { method, headers }, async (response) => {
      const body = Buffer.concat(await response.toArray()).toString();
      done([response.statusCode, /^\{"code":"(\w+)"/.exec(body)?.[1]]);
    });
    sent.on('error', failed).end();
  });
}

before(async () => {
  await begin({ brokers: 3, moves: false });
  await felixctl(['stream', 'create', 'payments', '--shards', '3']);
  await felixctl(['service-account', 'create', 'oncall', '--out', KEY_FILE]);
  await felixctl(['rbac', 'policy', 'add', 'role:payments', `stream:${ready().tenant}/default/payments`, 'stream.subscribe']);
  await felixctl(['rbac', 'grouping', 'add', 'role:support', 'role:payments']);
  await felixctl(['rbac', 'grouping', 'add', 'sa:oncall', 'role:support']);
  link = await startConsole();
  page = await fresh();
  await page.goto(link);
});

after(end);

test("the link opens the first page, which shows the cluster's health, versions and disks", async () => {
  await shows('All brokers are up');
  const version = (await felixctl(['--version'])).trim().split(' ')[1];
  await page.locator(`tr:has(td:text-is("${version}")):has-text("B of ")`).nth(2).waitFor();
  assert.equal(page.url(), new URL('/console/default/overview', link).href);
  assert.deepEqual(await page.context().cookies(), []);
  await picture(page, 'health');
});

test('the link works once, and other tabs of its browser stay in', async () => {
  const other = await fresh();
  await other.goto(link);
  await other.getByText('this link was already used').waitFor();
  await other.reload();
  await other.getByText('Run felixctl console again').waitFor();
  await other.context().close();
  const tab = await page.context().newPage();
  await tab.goto(link);
  await tab.getByText('All brokers are up').waitFor();
  await tab.close();
});

test('only the key is let in: no request without it, no used link and no Felix token', async () => {
  assert.deepEqual(await call(link, '/console/api/me', bearer(await keyOf(page))), [200, undefined]);
  for (const headers of [{}, bearer(''), bearer(link.split('=')[1]), bearer(ready().token)]) {
    for (const path of ['me', 'cluster', 'accounts', 'ns/default/streams/payments/tail']) {
      assert.deepEqual(await call(link, `/console/api/${path}`, headers), [401, 'link_needed'], path);
    }
  }
  for (const path of ['/ws', '/auth/login', '/oidc', '/metrics']) assert.equal((await call(link, path))[0], 404, path);
});

test("another site's name or page is refused, even with the key", async () => {
  const [key, { port }] = [bearer(await keyOf(page)), new URL(link)];
  for (const host of [`rebound.example:${port}`, `127.0.0.1.rebound.example:${port}`, '127.0.0.1']) {
    for (const path of ['/console/', '/console/api/me']) assert.equal((await call(link, path, { ...key, host, origin: `http://${host}` }))[0], 421, host);
  }
  for (const origin of ['https://other.example', 'http://127.0.0.1', 'null']) {
    for (const method of ['GET', 'DELETE']) {
      assert.deepEqual(await call(link, '/console/api/ns/default/streams/payments', { ...key, origin }, method), [403, 'foreign_origin'], origin);
    }
  }
});

test('on a terminal, the browser is given a private file instead of the secret', async () => {
  const seen = join(home, 'opened');
  writeFileSync(join(home, 'xdg-open'), `#!/bin/sh\necho "$*" > ${seen}\n`, { mode: 0o700 });
  writeFileSync(seen, '');
  const opened = () => readFileSync(seen, 'utf8').trim();
  const { stdout } = await shell(`TMPDIR=${home} PATH=${home}:$PATH script -qfc 'felixctl console' /dev/null`, (printed) => printed.includes('Ctrl-C') && opened() !== '');
  const [printedLink, secret] = /http:\S+#link=([\w-]+)/.exec(stdout);
  assert.ok(!opened().includes(secret));
  assert.equal(statSync(opened()).mode & 0o777, 0o600);
  assert.ok(readFileSync(opened(), 'utf8').includes(printedLink));
});

test('a reader sees no cluster, cannot write under --read-only, and gets a new token after a revocation', async () => {
  const own = await startConsole('--read-only', '--service-account-key-file', KEY_FILE);
  assert.deepEqual(await call(own, '/console/api/link', bearer('wrong'), 'POST'), [401, 'link_needed']);
  const reader = await fresh();
  await reader.goto(own);
  await reader.getByRole('link', { name: 'payments' }).first().waitFor();
  const key = bearer(await keyOf(reader));
  assert.deepEqual(await call(own, '/console/api/health', key), [403, 'forbidden']);
  assert.deepEqual(await call(own, '/console/api/ns/default/streams/payments', key, 'DELETE'), [403, 'read_only']);
  const session = async () => (await (await fetch(new URL('/console/api/me', own), { headers: key })).json()).session;
  const first = await session();
  await felixctl(['session', 'end', first, '--yes']);
  await until('a new session', async () => ![first, undefined].includes(await session()));
  await reader.context().close();
});

test('a stream is created with the rights of the context', async () => {
  await visit(page, 'default/caches');
  await setEditing(page, true);
  await visit(page, 'default/new-stream');
  await page.fill('input[name=name]', 'refunds');
  await page.click('button:text("Create")');
  await page.waitForURL('**/streams/refunds');
});

test('scheduled jobs are listed, with their text as text', async () => {
  await felixctl(['schedule', 'add', 'payments', 'nightly', '<b>settle</b>', '--cron', '0 3 * * *']);
  await felixctl(['pub', 'payments', 'remind', '--in', '2h']);
  await visit(page, 'default/streams/payments/scheduled');
  assert.match(await page.textContent('tr:has-text("nightly")'), /0 3 \* \* \* UTC.*<b>settle<\/b>/);
  assert.match(await page.textContent('tr:has-text("remind")'), /in 2(\.0)? h/);
  await picture(page, 'scheduled');
});

test('an account is listed with the rules of its roles, and of their roles', async () => {
  await visit(page, 'default/accounts');
  assert.match(await page.textContent('tr:has-text("sa:oncall")'), /role:support role:payments.*\/default\/payments stream\.subscribe/);
  await picture(page, 'accounts');
});

test('when its own broker dies, the console says since when, and which copies are missing', async () => {
  await visit(page, 'default/streams/payments/settings');
  await page.locator('.card:has-text("Leaders and copies") .badge:has-text("in sync")').nth(5).waitFor();
  const [lost] = ready().nodes;
  process.kill(lost.pid, 'SIGKILL');
  await page.locator(`.card .badge:text-is("${lost.name}: unreachable")`).nth(2).waitFor();
  await picture(page, 'copies');
  await visit(page, 'default/overview');
  await shows(`Down: ${lost.name}.`);
  await shows(/^since \d{4}-\d\d-\d\d \d\d:\d\d:\d\d/, `tr:has(b:text-is("${lost.name}"))`);
  await picture(page, 'down');
  assert.deepEqual(await accessibilityProblems(page), []);
});

test('a lost member of the control plane is named, and health that cannot be read is unknown', async () => {
  // The control plane of `felixctl dev` has no members.
  const members = [1, 2, 3].map((member) => ({ member, address: `host-${member}:8444`, role: 'voter', leads: member === 1, reachable: member < 3 }));
  const cluster = await (await fetch(new URL('/console/api/cluster', link), { headers: bearer(await keyOf(page)) })).json();
  await page.route('**/api/cluster', (route) => route.fulfill({ json: { ...cluster, members } }));
  await visit(page, 'default/cluster');
  await shows('cannot reach member 3 (host-3:8444). It stops if one more fails.');
  await shows('unreachable', 'tr:has-text("host-3:8444")');
  await picture(page, 'members');
  await page.route('**/api/health', (route) => route.fulfill({ status: 503, json: { code: 'unavailable', message: 'no answer' } }));
  await visit(page, 'default/overview');
  await shows('Unknown: no answer');
  assert.deepEqual(complaints, []);
});
