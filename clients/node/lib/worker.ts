/** Runs a handler for each job of a group. The Rust client claims, renews and settles the jobs. */

import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { hostname } from "node:os";
import { inspect } from "node:util";

import { refuseReturnedGenerator, requireFunction } from "./callbacks.js";
import { Handle, seconds } from "./calls.js";
import type { Args } from "./codec.js";
import { Job, type JobRow } from "./records.js";

/** A throw or a rejection fails the attempt. The signal aborts when the grace period after a stop is over. */
export type Handler = (job: Job, context: { readonly signal: AbortSignal }) => unknown;

export interface WorkerOptions {
  /** How many jobs run at once; 1 by default. */
  readonly concurrency?: number | undefined;
  /** A worker that restarts under the same name takes its jobs back at once. */
  readonly name?: string | undefined;
  /** How long the jobs of a dead worker stay hidden; 30 s by default. */
  readonly visibilityMs?: number | undefined;
  /** How long jobs may run after a stop; 25 s by default. */
  readonly graceMs?: number | undefined;
  /** Stops the worker. */
  readonly signal?: AbortSignal | undefined;
}

export class Worker {
  readonly #connection: Handle;
  readonly #args: Args;
  readonly #handler: Handler;
  readonly #signal: AbortSignal | undefined;
  #handle: Handle | undefined;
  #stopped = false;

  /** @internal */
  constructor(connection: Handle, group: Args, handler: Handler, options: WorkerOptions) {
    requireFunction(handler, "handler");
    this.#connection = connection;
    this.#handler = handler;
    this.#signal = options.signal;
    this.#args = {
      ...group,
      name: options.name ?? `${hostname().slice(0, 40)}-${process.pid}-${randomBytes(3).toString("hex")}`,
      concurrency: options.concurrency ?? 1,
      visibility: seconds(options.visibilityMs),
      grace: seconds(options.graceMs),
    };
  }

  /** Runs jobs until `stop`, SIGTERM or Ctrl-C. A second Ctrl-C does not wait for running jobs. */
  async run(): Promise<void> {
    if (this.#stopped || this.#signal?.aborted) return;
    const handle = new Handle();
    const abandoned = new AbortController();
    const context = { signal: abandoned.signal };
    setMaxListeners(0, abandoned.signal);
    const stop = (): void => this.stop();
    process.once("SIGTERM", stop).once("SIGINT", stop);
    this.#signal?.addEventListener("abort", stop);
    this.#handle = handle;
    try {
      await handle.open("worker", { ...this.#args, connection: this.#connection.id });
      for (;;) {
        const claimed = await handle.call<[number, JobRow][] | null>("next", {});
        if (claimed === null) return;
        for (const [id, row] of claimed) void this.#work(handle, id, new Job(row), context);
      }
    } finally {
      process.off("SIGTERM", stop).off("SIGINT", stop);
      this.#signal?.removeEventListener("abort", stop);
      handle.release();
      abandoned.abort();
    }
  }

  /** Takes no more jobs. `run` resolves once the running ones have ended, or after the grace period. */
  stop(): void {
    this.#stopped = true;
    this.#handle?.tell("stop");
  }

  async #work(handle: Handle, id: number, job: Job, context: { readonly signal: AbortSignal }): Promise<void> {
    let reason: string | undefined;
    try {
      refuseReturnedGenerator(await this.#handler(job, context), "handler");
    } catch (error) {
      reason = error instanceof Error ? String(error) : inspect(error);
    }
    handle.tell("done", { id, reason });
  }
}
