// The console changes only what the user asked for, and only once, even if answers are lost or late.
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { as, begin, complaints, end, felixctl, setEditing, shell, visit } from './console.mjs';

const API = '/console/api/ns/default';
let page;

const button = (name) => page.getByRole('button', { name, exact: true }).last();
const entry = (key) => page.evaluate(async (url) => (await fetch(url)).json(), `${API}/caches/config/entry?key=${key}`);
const bytesOf = async (key) => Buffer.from((await entry(key)).value.base64, 'base64');

/// Presses Set, and waits for the entry's next version.
async function set() {
  const old = await page.$('textarea[name=value]');
  await button(/^Set if/).click();
  await button('Set').click();
  await old.waitForElementState('hidden');
}

/// The next POST reaches the gateway, but the page does not get its answer.
const loseAnswer = () => page.evaluate(() => {
  const real = window.fetch;
  window.fetch = async (url, init) => {
    if (init?.method !== 'POST') return real(url, init);
    window.fetch = real;
    await real(url, init);
    throw new TypeError('Failed to fetch');
  };
});

/// Holds back the answers to requests that contain `part`. The result releases them, and waits until the page has had them.
async function delay(part) {
  await page.evaluate((part) => {
    const real = window.fetch;
    const { promise, resolve } = Promise.withResolvers();
    const held = [];
    window.fetch = (url, init) => {
      if (!url.includes(part)) return real(url, init);
      held.push(promise.then(() => real(url, init)).then(async (answer) => {
        const body = await answer.json();
        return { ok: answer.ok, json: async () => body };
      }));
      return held.at(-1);
    };
    window.release = async () => {
      window.fetch = real;
      resolve();
      await Promise.allSettled(held);
      await new Promise(requestAnimationFrame);
    };
  }, part);
  return () => page.evaluate(() => window.release());
}

before(async () => {
  await begin({ brokers: 1 });
  page = await as('Ada', '/console/default/streams');
  await setEditing(page, true);
});

after(end);

test('a new expiry leaves the bytes of the value as they were, and so does the command that is shown', async () => {
  for (const [key, text] of Object.entries({ binary: '\xff\x00\xfe', crlf: 'a\r\nb', mixed: 'a\r\nb\nc\r', bom: '\xef\xbb\xbfa' })) {
    const bytes = Buffer.from(text, 'latin1');
    await felixctl(['cache', 'put', 'config', key], bytes);
    await visit(page, `default/caches/config?key=${key}`);
    await page.fill('[name=ttl]', '600');
    await set();
    assert.deepEqual(await bytesOf(key), bytes, key);
    assert.equal((await shell(await page.textContent('form .command-text'))).status, 0);
    assert.deepEqual(await bytesOf(key), bytes, key);
  }
});

test('a new value keeps the expiry and the line endings, until the user removes the expiry', async () => {
  await felixctl(['cache', 'put', 'config', 'note', 'a\r\nb', '--ttl', '10h']);
  const before = await entry('note');
  await visit(page, 'default/caches/config?key=note');
  await page.fill('[name=value]', 'a\nb\nc');
  await set();
  assert.equal(String(await bytesOf('note')), 'a\r\nb\r\nc');
  assert.ok(Math.abs((await entry('note')).expires_at_ms - before.expires_at_ms) < 600_000);
  await page.getByLabel('Remove the expiry').check();
  await set();
  assert.equal((await entry('note')).expires_at_ms, null);
});

test('trying a publish again after a lost answer stores the confirmed record once', async () => {
  await felixctl(['stream', 'create', 'once']);
  await visit(page, 'default/streams/once/publish');
  await page.fill('[name=value]', 'confirmed');
  await loseAnswer();
  await button('Publish').click();
  await button('Publish').click();
  await button('Try again').waitFor();
  await page.fill('[name=value]', 'typed later');
  await button('Try again').click();
  await page.waitForSelector('.notice.good');
  assert.equal(await felixctl(['read', 'once', '-f', '%v\\n']), 'confirmed\n');
});

test('a publish is not repeated if the gateway cannot know what became of its first attempt', async () => {
  const body = JSON.stringify({ value: '', once: { id: 'before-a-restart', age_ms: 86_400_000 } });
  const headers = { 'content-type': 'application/json', 'x-felix-console': '1' };
  const answer = await page.evaluate(async ([url, init]) => (await fetch(url, init)).json(), [`${API}/streams/orders/records`, { method: 'POST', headers, body }]);
  assert.deepEqual([answer.code, answer.retry], ['outcome_unknown', 'never']);
});

test('trying an add again after a lost answer adds once', async () => {
  await visit(page, 'default/caches/config/counters?key=hits');
  await loseAnswer();
  await button('Add').click();
  await button('Add').click();
  await button('Try again').click();
  assert.equal(await page.textContent('.stat-value'), '1');
});

test('a late answer does not replace the key or the counter that was opened after it', async () => {
  for (const key of ['slow', 'quick']) await Promise.all([felixctl(['cache', 'put', 'config', key, key]), felixctl(['counter', 'add', 'config', key, '1'])]);
  for (const view of ['config', 'config/counters']) {
    await visit(page, `default/caches/${view}`);
    const release = await delay('key=slow');
    for (const key of ['slow', 'quick']) await page.locator('table').getByText(key, { exact: true }).first().click();
    await page.waitForSelector('.entry-key:text("quick")');
    await release();
    assert.equal(await page.textContent('.entry-key'), 'quick', view);
  }
  assert.deepEqual(complaints, []);
});
