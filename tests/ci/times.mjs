// Appends each test's wall time, CPU time and outcome to the file in $FELIX_TIMES, as rig/timing.py does for pytest:
//
//   node --import ./tests/ci/times.mjs --test FILES
//
// A file's `before` hooks count towards its first test, and its `after` hooks towards its last.
import { appendFileSync, readFileSync, readdirSync } from 'node:fs';
import { join, relative } from 'node:path';
import { afterEach, beforeEach } from 'node:test';

const TICKS_PER_SECOND = 100;
const { FELIX_TIMES, FELIX_STEP = '', NODE_TEST_CONTEXT } = process.env;

/// A process may end while it is read.
function orElse(fallback, read) {
  try {
    return read();
  } catch {
    return fallback;
  }
}

/// The CPU time of a process and of all its descendants, running or ended.
function cpuSeconds(pid) {
  return orElse(0, () => {
    const ticks = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ').at(-1).split(' ').slice(11, 15);
    const childrenOf = (task) => orElse('', () => readFileSync(`/proc/${pid}/task/${task}/children`, 'utf8'));
    const children = readdirSync(`/proc/${pid}/task`).flatMap((task) => childrenOf(task).match(/\d+/g) ?? []);
    return [...ticks.map((it) => it / TICKS_PER_SECOND), ...children.map(cpuSeconds)].reduce((sum, it) => sum + it);
  });
}

// The runner starts a process for each file, and sets NODE_TEST_CONTEXT in it.
if (FELIX_TIMES && NODE_TEST_CONTEXT) {
  const file = relative(join(import.meta.dirname, '..'), process.argv[1]);
  let before = { wall: 0, cpu: 0 };
  let name;
  let failed = false;
  let anyFailed = false;

  // Chromium ends without waiting for its children, and their time then leaves the sum. So this keeps the largest one.
  let cpu = 0;
  const measure = () => {
    cpu = Math.max(cpu, cpuSeconds(process.pid));
  };

  const write = () => {
    measure();
    const now = { wall: process.uptime(), cpu };
    const seconds = [now.wall - before.wall, now.cpu - before.cpu].map((it) => it.toFixed(2));
    const id = name === undefined ? file : `${file}::${name}`;
    appendFileSync(FELIX_TIMES, `${[...seconds, Number(failed), FELIX_STEP, id].join('\t')}\n`);
    before = now;
  };

  beforeEach((test) => {
    if (name !== undefined) write();
    name = test.name;
  });
  afterEach((test) => {
    measure();
    failed = !test.passed;
    anyFailed ||= failed;
  });
  process.on('exit', () => {
    // A failed hook fails no test.
    failed ||= !anyFailed && Boolean(process.exitCode);
    write();
  });
}
