// Waiting, ports and Chromium, shared by the sign-in tests and the browser tests.
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { createServer } from 'node:net';
import { setTimeout } from 'node:timers/promises';
import { chromium } from 'playwright-core';

/// Only ends a test that hangs. No test may depend on being quicker than this.
export const PATIENCE_MS = Number(process.env.FELIX_PATIENCE_MS ?? 180_000);
/// Variables for `felixctl dev`: a failure timeout that a busy machine does not reach, so that no leader moves unasked.
export const STRETCHED = { FELIX_CONTROLPLANE_FAILURE_TIMEOUT_MS: '4500' };
const BLOCK_PORTS = 32;
/// Debian's chromium-headless-shell is the same engine without the browser's own windows, and needs far less CPU time.
const HEADLESS_SHELL = '/usr/bin/chromium-headless-shell';

/// Polls until the answer is truthy. `what` may be a function, to describe the last state seen.
export async function until(what, attempt) {
  const deadline = Date.now() + PATIENCE_MS;
  for (;;) {
    const found = await attempt();
    if (found) return found;
    if (Date.now() > deadline) throw new Error(`Timed out waiting for ${typeof what === 'function' ? await what() : what}`);
    await setTimeout(100);
  }
}

const listens = (socket) => once(socket, 'listening').then(() => true, () => false);

async function isFree(port) {
  const sockets = [createServer().listen(port, '127.0.0.1'), createSocket('udp4').bind(port, '127.0.0.1')];
  const bound = await Promise.all(sockets.map(listens));
  await Promise.all(sockets.map((socket) => new Promise((closed) => socket.close(closed))));
  return bound.every(Boolean);
}

/// Reserves 31 consecutive ports and returns the first. They lie below the range that the system hands to other sockets, so
/// they stay free while a server restarts. Holding the port before them keeps other test processes out.
export async function reservePorts() {
  for (let guard = 12_000; guard < 20_000; guard += BLOCK_PORTS) {
    if (!(await listens(createServer().listen(guard, '127.0.0.1').unref()))) continue;
    const free = await Promise.all(Array.from({ length: BLOCK_PORTS - 1 }, (_, at) => isFree(guard + 1 + at)));
    if (free.every(Boolean)) return guard + 1;
  }
  throw new Error('No block of ports is free.');
}

/// Chromium resolves no outside names, so a page that imports a web font never waits for the network.
export function launchChromium() {
  return chromium.launch({
    executablePath: process.env.CHROMIUM ?? (existsSync(HEADLESS_SHELL) ? HEADLESS_SHELL : '/usr/bin/chromium'),
    args: ['--disable-gpu', '--disable-quic', '--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost'],
  });
}
