/** Runs a handler for each job of some groups. The Rust client claims, renews, times and settles the jobs. */

import { randomBytes } from "node:crypto";
import { hostname } from "node:os";

import { Run, type WorkerEvent } from "./attempts.js";
import { requireFunction } from "./callbacks.js";
import { Handle, onAbort, seconds } from "./calls.js";
import type { Args } from "./codec.js";
import type { FailedAttempt } from "./failures.js";
import type { Job } from "./records.js";
import { stopAtSignal } from "./signals.js";
import { withTransaction } from "./transactional.js";

/** The last argument of a handler, which tells it when to stop. */
export interface HandlerContext {
  /** Aborts at the job's time limit, when a queue's job is cancelled, or when the worker is stopping and `graceMs` has passed. */
  readonly signal: AbortSignal;
  /** Aborts as soon as the worker is stopping. A `RetryJob` with `afterMs: 0` then gives the job back, uncounted. */
  readonly stopping: AbortSignal;
}

/** The function that runs a group's jobs. If it returns, the job is done; if it throws, the attempt fails. */
export type Handler = (job: Job, context: HandlerContext) => unknown;

/** The options of `Queue.worker` and `Group.worker`. */
export interface WorkerOptions {
  /** How many jobs run at once; 1 by default. */
  readonly concurrency?: number | undefined;
  /** Fails an attempt whose handler takes longer, and aborts its signal. By default there is no limit. */
  readonly timeoutMs?: number | undefined;
  /** Called and awaited before each handler, in its asynchronous context. Its errors are only logged. */
  readonly beforeAttempt?: ((job: Job) => unknown) | undefined;
  /** Like `beforeAttempt`, but called once the handler has ended, in whatever way. */
  readonly afterAttempt?: ((job: Job) => unknown) | undefined;
  /** Called after each failed attempt, for example to report it to an error tracker. */
  readonly onFailure?: ((failure: FailedAttempt) => unknown) | undefined;
  /** Whether each attempt starts its own OpenTelemetry trace, with a link to the one that added the job. */
  readonly newTrace?: boolean | undefined;
  /** Where failures are logged; `console` by default. */
  readonly logger?: { warn(message: string): unknown } | undefined;
  /** The worker's name, unique by default. A worker that restarts under the same name takes its jobs back at once. */
  readonly name?: string | undefined;
  /** If this worker dies, how long it takes until other workers get its jobs; 30 s by default. */
  readonly visibilityMs?: number | undefined;
  /** How long running jobs may continue after the worker is told to stop; 25 s by default. */
  readonly graceMs?: number | undefined;
  /** Aborting it stops the worker, as `stop` does. */
  readonly signal?: AbortSignal | undefined;
}

/** The options of `FelixClient.worker`, which serves several queues or groups. */
export interface PriorityOptions extends WorkerOptions {
  /**
   * One number for each queue or group. With `[3, 1]`, three jobs of the first start for each job of the second.
   * Without weights, a queue is served only while those before it have no job ready.
   */
  readonly weights?: readonly number[] | undefined;
}

/** @internal A group or queue, and the handler of its jobs. */
export interface Route {
  readonly where: Args & { readonly stream: string; readonly group: string | undefined };
  readonly handler: Handler;
}

/** Takes jobs and runs their handlers. Get one from the `worker` method of a queue, group or client. */
export class Worker {
  readonly #routes: readonly Route[];
  readonly #options: WorkerOptions;
  readonly #args: Args;
  /** Keeps the connection from being collected. */
  readonly #connection: Handle;
  #handle: Handle | undefined;
  #stopped = false;

  /** @internal */
  constructor(connection: Handle, routes: readonly Route[], options: WorkerOptions, args: Args = {}) {
    for (const { handler } of routes) requireFunction(handler, "handler");
    for (const hook of ["beforeAttempt", "afterAttempt", "onFailure"] as const) {
      if (options[hook]) requireFunction(options[hook], hook);
    }
    this.#connection = connection;
    this.#routes = routes.map((route) => withTransaction(connection, route));
    this.#options = options;
    this.#args = {
      groups: this.#routes.map((route) => route.where),
      name: options.name ?? `${hostname().slice(0, 40)}-${process.pid}-${randomBytes(3).toString("hex")}`,
      concurrency: options.concurrency ?? 1,
      timeout: seconds(options.timeoutMs),
      visibility: seconds(options.visibilityMs),
      grace: seconds(options.graceMs),
      ...args,
    };
  }

  /** Runs jobs until `stop`, SIGTERM or Ctrl-C. A second signal does not wait for running jobs. */
  run(): Promise<void> {
    return this.#run({});
  }

  /**
   * Like `run`, but also resolves once every job is done or a dead letter, which is useful in tests.
   *
   * With `skipDelays`, retries and delayed jobs do not wait. With `raiseErrors`, the first failure stops the worker and
   * is thrown, unless it is a `RetryJob` after which the job runs again.
   */
  runUntilEmpty(options: { readonly skipDelays?: boolean | undefined; readonly raiseErrors?: boolean | undefined } = {}): Promise<void> {
    return this.#run({ until_empty: true, skip_delays: options.skipDelays }, options.raiseErrors);
  }

  /** Stops taking jobs. `run` resolves once the running jobs have ended, or after `graceMs`. */
  stop(): void {
    this.#stopped = true;
    this.#handle?.tell("stop");
  }

  async #run(mode: Args, raiseErrors?: boolean): Promise<void> {
    if (this.#stopped || this.#options.signal?.aborted) return;
    const handle = new Handle();
    const hasTimeLimit = (this.#args.timeout ?? null) !== null;
    const run = new Run(handle, this.#connection, this.#routes, this.#options, { hasTimeLimit, raiseErrors });
    const stop = (): void => this.stop();
    const forgetSignal = onAbort(this.#options.signal, stop);
    const leaveSignals = stopAtSignal(stop);
    this.#handle = handle;
    try {
      await handle.open("worker", { ...this.#args, ...mode, connection: this.#connection.id });
      for (;;) {
        const events = await handle.call<WorkerEvent[] | null>("next", {});
        if (events === null) break;
        for (const event of events) run.dispatch(event);
      }
    } finally {
      forgetSignal();
      handle.release();
      await run.end();
      leaveSignals();
    }
    if (run.thrown) throw run.thrown.error;
  }
}
