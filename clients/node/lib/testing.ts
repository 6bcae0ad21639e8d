/**
 * Gives tests a real Felix. It runs the `felixctl` of the package `@felix/felixctl-PLATFORM`, or else the one on `PATH`.
 *
 * @module @felix/node/testing
 */

import { execFile, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

import { Handle } from "./calls.js";
import { kind, optionsOf } from "./checks.js";
import { type ClientOptions, connect, type FelixClient, FelixError } from "./index.js";
import { isolate, sandboxes } from "./isolation.js";
import type { Report, RunningNode } from "./keeper.js";
import { felixctlPath } from "./platform.js";

/** What `sandbox` creates in the new namespace. */
export interface SandboxOptions {
  /** The streams to create, with the default settings. */
  readonly streams?: readonly string[] | undefined;
  /** The caches to create, which also hold counters. */
  readonly caches?: readonly string[] | undefined;
}

/** A namespace that belongs to one test. */
export interface Sandbox {
  /** A client that is connected to the namespace. */
  readonly client: FelixClient;
  /** Options for `connect`, to open another client in the namespace. */
  readonly options: ClientOptions;
  /** The environment for a child process, in which `connect()` and `felixctl` find the sandbox. */
  readonly env: Readonly<Record<string, string | undefined>>;
  /** Runs `felixctl` in the sandbox, and resolves with its output. */
  felixctl(...words: string[]): Promise<string>;
}

const NAMES = kind("an array of names", (value) => Array.isArray(value) && value.every((name) => typeof name === "string"));
const SANDBOX_OPTIONS = optionsOf<SandboxOptions>({ streams: NAMES, caches: NAMES });
const TEST = kind("the context that node:test gives a test", (value) => typeof Object(value).after === "function");

let started: Promise<RunningNode> | undefined;
let namespaces = 0;

/**
 * Creates an empty namespace, and removes it after the test. The first call starts a temporary node, which ends with
 * this process, even if that is killed. From then on, `connect()` reaches the running test's sandbox, and earlier
 * clients fail.
 */
export async function sandbox(test: { after(hook: () => Promise<void>): void }, wanted: SandboxOptions = {}): Promise<Sandbox> {
  TEST(test, "test", "sandbox");
  SANDBOX_OPTIONS(wanted, "options", "sandbox");
  isolate(new Handle().id);
  const namespace = `test-${++namespaces}`;
  started ??= startNode();
  const { ready, contexts } = await started;
  const env = { ...neutralEnvironment(), FELIX_CLI_CONFIG: contexts, FELIX_NAMESPACE: namespace };
  const felixctl = async (...words: string[]): Promise<string> => {
    const running = promisify(execFile)(felixctlPath(), words, { env });
    running.child.stdin?.end();
    return (await running).stdout;
  };
  await felixctl("namespace", "create", namespace);
  const ended = new AbortController();
  test.after(async () => {
    ended.abort();
    await felixctl("namespace", "rm", namespace, "--yes");
  });
  for (const stream of wanted.streams ?? []) await felixctl("stream", "create", stream);
  for (const cache of wanted.caches ?? []) await felixctl("cache", "create", cache);
  const options = {
    brokers: ready.brokers,
    tenant: ready.tenant,
    namespace,
    token: ready.token,
    caFile: ready.ca_file,
    serverName: ready.server_name,
    ignoreEnvironment: true,
    signal: ended.signal,
  };
  sandboxes.add(options);
  ended.signal.addEventListener("abort", () => sandboxes.delete(options));
  return { client: await connect(options), options, env, felixctl };
}

/** The developer's own variables could lead a test to a real cluster. */
function neutralEnvironment(): Record<string, string | undefined> {
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("FELIX_")));
}

async function startNode(): Promise<RunningNode> {
  // In a process group of its own, the keeper outlives a signal to ours.
  const keeper = spawn(process.execPath, [join(__dirname, "keeper.js")], {
    detached: true,
    env: { ...neutralEnvironment(), NODE_OPTIONS: undefined },
    stdio: ["pipe", "pipe", "ignore"],
  });
  let report: Report = { failure: "the process that runs it has ended; check that the temporary directory is writable" };
  for await (const line of createInterface({ input: keeper.stdout })) {
    report = JSON.parse(line) as Report;
    break;
  }
  for (const handle of [keeper, keeper.stdin as Socket, keeper.stdout as Socket]) handle.unref();
  if ("failure" in report) throw new FelixError("node_not_started", `felixctl dev did not start: ${report.failure}`);
  return report;
}
