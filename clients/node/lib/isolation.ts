/** Keeps a process that has used `sandbox` away from the developer's usual cluster. */

import type { ClientOptions } from "./client.js";
import { FelixError } from "./errors.js";

/** The options of the sandboxes whose tests are running. */
export const sandboxes = new Set<ClientOptions>();

/** The id of the first handle that was made after `sandbox` was called, or 0. */
let firstId = 0;

/** Isolates this process for good. `id` is that of a new handle. */
export function isolate(id: number): void {
  firstId ||= id;
}

/** Whether this is the id of a handle from before the isolation. */
export function isOutside(id: unknown): boolean {
  return typeof id === "number" && id < firstId;
}

/** The error for a call on a client from before the isolation. */
export function outsideSandbox(): FelixError {
  const cause = "this client connected before the first sandbox, for example on import, so it may belong to a real cluster";
  return new FelixError("outside_sandbox", `${cause}; connect in a function that the test calls, or use the sandbox's client`);
}

/** Leads a connection that names no cluster to the sandbox of the running test. */
export function withSandbox(options: ClientOptions): ClientOptions {
  if (firstId === 0 || (options.brokers ?? options.context ?? options.credentials) !== undefined) return options;
  const [only] = sandboxes;
  if (!only || sandboxes.size > 1) {
    const message = `connect() cannot choose a sandbox, because ${sandboxes.size} are open; pass it a sandbox's options`;
    throw new FelixError("outside_sandbox", message);
  }
  return { ...only, ...Object.fromEntries(Object.entries(options).filter(([, value]) => value !== undefined)) };
}
