// Publishes each line of standard input from a page in Chromium, through the gateway, and subscribes to the same stream.
// Usage: browser.mjs GATEWAY STREAM. Prints `seen VALUE` for each event, and `acknowledged` or `failed WHY` for each line.
import { createHash, randomBytes } from 'node:crypto';
import { createInterface } from 'node:readline';
import { launchChromium } from '../../adapters/identity/support.mjs';

const [gateway, stream] = process.argv.slice(2);

/// Signs in at the development provider, which needs no password.
async function signIn() {
  const { issuer, client_id } = await (await fetch(`${gateway}/oidc`)).json();
  const code_verifier = randomBytes(32).toString('base64url');
  const common = { client_id, redirect_uri: 'http://127.0.0.1/' };
  const query = new URLSearchParams({
    ...common,
    response_type: 'code',
    scope: 'openid profile',
    state: 'any',
    prompt: 'none',
    login_hint: 'Ada',
    code_challenge: createHash('sha256').update(code_verifier).digest('base64url'),
    code_challenge_method: 'S256',
  });
  const redirect = await fetch(`${issuer}/authorize?${query}`, { redirect: 'manual' });
  const code = new URL(redirect.headers.get('location')).searchParams.get('code');
  const body = new URLSearchParams({ ...common, grant_type: 'authorization_code', code, code_verifier });
  return (await (await fetch(`${issuer}/token`, { method: 'POST', body })).json()).id_token;
}

const browser = await launchChromium();
const page = await browser.newPage();
page.on('console', (message) => message.type() === 'info' && console.log(message.text()));
await page.exposeFunction('signIn', signIn);
await page.goto(`${gateway}/live`, { timeout: 0 });
await page.evaluate(async (stream) => {
  const { connect } = await import('/src/index.js');
  window.client = await connect({ url: '/ws', scope: { field: 'board', value: 'faults' }, token: () => window.signIn() });
  const read = async () => {
    for await (const event of window.client.subscribe(stream, { from: 'earliest' })) console.info(`seen ${event.text()}`);
  };
  read().then(
    () => console.info('ended by the gateway'),
    (error) => console.info(`ended ${error}`),
  );
}, stream);

const publish = ([stream, value]) =>
  window.client.publish(stream, value).then(
    () => 'acknowledged',
    (error) => `failed ${error}`,
  );
for await (const value of createInterface({ input: process.stdin })) console.log(await page.evaluate(publish, [stream, value]));
await browser.close();
