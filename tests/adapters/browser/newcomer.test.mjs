// What a newcomer does: packs the package, installs it into an empty project, and follows its README to the letter, in Node
// and in a page, against `felixctl dev`.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import { createServer as createVite } from 'vite';
import { reservePorts } from '../identity/support.mjs';
import { Node, Person, endAll, until } from './bench.mjs';

const PACKAGE = join(import.meta.dirname, '../../../clients/typescript');
const WS = join(PACKAGE, 'node_modules/ws');
const TSC = join(PACKAGE, 'node_modules/.bin/tsc');
const without = (path, what) => ({ skip: existsSync(path) ? false : `${what} is not installed: npm ci --prefix clients/typescript` });

const project = mkdtempSync(join(tmpdir(), 'felix-newcomer-'));
const run = (program, args) => promisify(execFile)(program, args, { cwd: project });
let node, server, origin;

/// Saves each code block of a page whose first line names a file.
function saveExamples(page, directory) {
  mkdirSync(directory, { recursive: true });
  for (const [, block] of readFileSync(page, 'utf8').matchAll(/```(?:js|html)\n([\s\S]*?)```/g)) {
    const name = /^(?:\/\/|<!--) (\S+)/.exec(block)?.[1];
    if (name !== undefined) writeFileSync(join(directory, name), block);
  }
}

before(async () => {
  await run('npm', ['pack', PACKAGE, '--silent']);
  await run('npm', ['init', '-y']);
  await run('npm', ['install', './felix-web-0.1.0.tgz', '--offline', '--no-audit', '--no-fund']);
  saveExamples(join(project, 'node_modules/@felix/web/README.md'), project);
  node = await Node.started();
});

after(async () => {
  server?.kill();
  await endAll();
  rmSync(project, { recursive: true, force: true });
});

test('the package brings its licence, its types and nothing that it does not need', async () => {
  const { stdout } = await run('npm', ['ls', '--all', '--parseable']);
  assert.equal(stdout.trim().split('\n').length, 2, stdout);
  const there = (name) => existsSync(join(project, 'node_modules/@felix/web', name));
  assert.ok(there('LICENSE') && there('README.md') && there('dist/index.d.ts') && there('dist/react/index.js'));
  assert.ok(!there('src') && !there('test') && !there('examples'));
});

test("the README's program runs in Node, and the second one hears the first", without(WS, 'the package ws'), async () => {
  cpSync(WS, join(project, 'node_modules/ws'), { recursive: true });
  const talk = async (name) => (await run(process.execPath, ['talk.mjs', node.ready.gateway_url, name])).stdout.trim().split('\n');
  assert.match((await talk('Ada')).join('\n'), /^\d+ { name: 'Ada', text: 'hello' }$/);
  assert.equal((await talk('Grace')).length, 2);
});

test("the README's page signs in by cookie, shows what was said, and says something", async () => {
  server = spawn(process.execPath, ['serve.mjs', node.ready.gateway_url, '0'], { cwd: project, stdio: ['ignore', 'pipe', 'inherit'] });
  let said = '';
  server.stdout.on('data', (bytes) => (said += bytes));
  origin = await until("the newcomer's server", () => /http:\/\/127\.0\.0\.1:\d+/.exec(said)?.[0]);
  const { page, faults } = await Person.at({ origin });
  await page.goto(origin, { waitUntil: 'commit' });
  await page.click('button:has-text("Linus")');
  await page.waitForURL(`${origin}/`);
  await page.waitForSelector('#state:has-text("connected")');
  await page.fill('#say input', 'from a page');
  await page.keyboard.press('Enter');
  await page.waitForSelector('#said li:has-text("from a page")');
  assert.deepEqual(faults, []);
});

test("the guide's quick start runs behind Vite: sign-in returns to the page, which reads and writes the node's streams", async (t) => {
  const root = join(project, 'quick-start');
  saveExamples(join(PACKAGE, '../../docs/guides/browser-client.md'), root);
  await node.does('pub', 'orders', 'from the shell');
  await node.does('stream', 'create', 'shop.orders');
  await node.does('pub', 'shop.orders', 'first order');
  process.env.FELIX_GATEWAY = node.ready.gateway_url;
  const vite = await createVite({ root, logLevel: 'error', server: { host: '127.0.0.1', port: await reservePorts() } });
  t.after(() => vite.close());
  const [url] = (await vite.listen()).resolvedUrls.local;
  const { page } = await Person.at({});
  await page.goto(url, { waitUntil: 'commit' });
  await page.click('button:has-text("Linus")');
  await page.waitForSelector('li:has-text("from the shell")');
  assert.equal(page.url(), url);
  await page.fill('input', 'from the page');
  await page.keyboard.press('Enter');
  await page.waitForSelector('li:has-text("from the page")');
  assert.match(await page.textContent('ul'), /from the shell.*from the page/s);
  writeFileSync(join(root, 'app.js'), readFileSync(join(root, 'app.js'), 'utf8').replaceAll('"orders"', '"shop.orders"'));
  // Vite reloads the page.
  await page.waitForSelector('li:has-text("first order")');
});

test('a page whose origin the gateway refuses is told why', async () => {
  const { page } = await Person.at({});
  await page.goto(`${origin}/package.json`);
  const reason = await page.evaluate(async (url) => {
    const { FelixClient } = await import('/node_modules/@felix/web/dist/index.js');
    const client = new FelixClient({ url, scope: { field: 'board', value: 'talk' } });
    client.connect();
    return new Promise((done) => client.on('state', ({ to, reason }) => to === 'waiting' && done(reason))).finally(() => client.close());
  }, `${node.ready.gateway_url}/ws`);
  assert.match(reason, /origin may not connect.*`origins`/);
});

test('its types hold under a strict compiler that looks into them, with the DOM and without', without(TSC, 'TypeScript'), async () => {
  mkdirSync(join(project, 'typed'));
  writeFileSync(join(project, 'typed/use.ts'), `
    import { connect, FelixError, type Event } from "@felix/web";
    import { FakeGateway } from "@felix/web/fake";
    import { GatewaySignIn, SignIn } from "@felix/web/sign-in";
    export async function use(): Promise<number | null> {
      const gateway = new FakeGateway({ field: "room", streams: [{ alias: "edits" }] });
      const client = await connect({ url: "ws://any/ws", scope: { field: "room", value: "r" }, token: "ann", webSocket: gateway.WebSocket });
      client.subscribe("edits", { onEvent: (event: Event) => void event.json() });
      const offset = await client.publish("edits", new Float32Array(2)).catch((error: unknown) => { throw error instanceof FelixError ? error : new Error("other"); });
      await client.counter("n").add("k");
      client.close();
      return offset;
    }
    export const ways = [SignIn, GatewaySignIn];
  `);
  const page = ['--types', ''];
  const program = ['--types', 'node', '--typeRoots', join(PACKAGE, 'node_modules/@types')];
  for (const around of [['--lib', 'ES2022,DOM', ...page], ['--lib', 'ESNext,DOM', ...page], ['--lib', 'ES2022', ...program]]) {
    for (const resolution of [['--module', 'NodeNext'], ['--module', 'ESNext', '--moduleResolution', 'bundler']]) {
      const args = ['--noEmit', '--strict', '--exactOptionalPropertyTypes', '--skipLibCheck', 'false', '--target', 'ES2022', ...around, ...resolution];
      await run(TSC, [...args, 'typed/use.ts']).catch(({ stdout }) => assert.fail(`${around} ${resolution}:\n${stdout}`));
    }
  }
});
