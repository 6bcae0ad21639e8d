/** Runs the attempts of one run of a worker, so that no hook, logger or other job can fail one. */

import { AsyncResource } from "node:async_hooks";
import { inspect } from "node:util";

import { refuseReturnedGenerator } from "./callbacks.js";
import type { Handle } from "./calls.js";
import type { Args } from "./codec.js";
import { FelixError } from "./errors.js";
import { answerFor, type FailedAttempt, RejectJob, RetryJob } from "./failures.js";
import { QueueJob } from "./jobs.js";
import { encoded } from "./json.js";
import { withJson } from "./printing.js";
import { Job, type JobRow } from "./records.js";
import { processing } from "./tracing.js";
import type { HandlerContext, Route, WorkerOptions } from "./worker.js";

/** How long a worker that has ended waits for the calls of `onFailure`. */
const HOOK_PATIENCE_MS = 5000;

/** How the native library describes a failed attempt. */
interface Failed extends Pick<FailedAttempt, "stream" | "group" | "fate"> {
  readonly message: string;
  readonly record: JobRow;
  readonly reason: string;
  readonly isTimeout: boolean;
  readonly retryIn: number | null;
}

/** @internal */
export type WorkerEvent =
  | [kind: "job", id: number, detail: [route: number, record: JobRow, idInQueue: string | null, group: string]]
  | [kind: "stopping", id: number, detail: null]
  | [kind: "cancel", id: number, isTimeout: boolean]
  | [kind: "failed", id: number, detail: Failed]
  | [kind: "stuck" | "warning", id: number, message: string];

/** @internal */
export interface Mode {
  readonly hasTimeLimit: boolean;
  readonly raiseErrors: boolean | undefined;
}

/** @internal What to store for a handler that has returned. Its work is done, so a bad result does not fail the job. */
export function resultOf(where: Args, returned: unknown): Args {
  refuseReturnedGenerator(returned, "handler");
  if (returned instanceof RejectJob || returned instanceof RetryJob) throw returned;
  if (returned === undefined || !where.is_queue || where.results === false) return {};
  try {
    return { result: encoded(returned, "the handler's result") };
  } catch (error) {
    return { problem: (error as Error).message };
  }
}

class Attempt {
  readonly cancelled = new AbortController();
  readonly stopping = new AbortController();
  isCancelled = false;
  /** What the handler threw, which may be anything. */
  thrown: { readonly error: unknown } | undefined;

  constructor(
    readonly id: number,
    readonly route: Route,
    readonly job: Job,
    readonly group: string,
  ) {}

  /** Making a signal is slow, and most handlers never ask for one. */
  context(): HandlerContext {
    const { cancelled, stopping } = this;
    return {
      get signal(): AbortSignal {
        return cancelled.signal;
      },
      get stopping(): AbortSignal {
        return stopping.signal;
      },
    };
  }

  cancel(isTimeout: boolean): void {
    this.isCancelled = true;
    this.cancelled.abort(isTimeout ? new DOMException("the job's time is up", "TimeoutError") : undefined);
  }
}

/** @internal One run of a worker: its attempts, from their start until they have succeeded or their failure is reported. */
export class Run {
  /** The error that has ended a run with `raiseErrors`. */
  thrown: { readonly error: unknown } | undefined;
  readonly #attempts = new Map<number, Attempt>();
  readonly #hooks = new Set<Promise<void>>();
  /** The asynchronous context of the worker's caller. */
  readonly #origin = new AsyncResource("FelixWorker");

  constructor(
    readonly handle: Handle,
    readonly connection: Handle,
    readonly routes: readonly Route[],
    readonly options: WorkerOptions,
    readonly mode: Mode,
  ) {}

  /** Each event gets a copy of the caller's context, so that an `enterWith` in one job reaches no other. */
  dispatch(event: WorkerEvent): void {
    this.#origin.runInAsyncScope(() => new AsyncResource("FelixJob").runInAsyncScope(this.#dispatch, this, event));
  }

  async end(): Promise<void> {
    for (const attempt of this.#attempts.values()) attempt.cancel(false);
    await new Promise((resolve) => {
      const timer = setTimeout(resolve, HOOK_PATIENCE_MS);
      void Promise.all(this.#hooks).then(() => resolve(clearTimeout(timer)));
    });
  }

  #dispatch([kind, id, detail]: WorkerEvent): void {
    if (kind === "job") this.#start(id, ...detail);
    else if (kind === "stopping") this.#attempts.get(id)?.stopping.abort();
    else if (kind === "cancel") this.#cancel(id, detail);
    else if (kind === "failed") this.#report(id, detail);
    else void this.#log(detail);
  }

  #cancel(id: number, isTimeout: boolean): void {
    this.#attempts.get(id)?.cancel(isTimeout);
    // Only an attempt whose time is up is reported as failed.
    if (!isTimeout) this.#attempts.delete(id);
  }

  #start(id: number, index: number, row: JobRow, idInQueue: string | null, group: string): void {
    const route = this.routes[index] as Route;
    const job = idInQueue === null ? new Job(row) : new QueueJob(row, idInQueue, this.connection, route.where);
    const attempt = new Attempt(id, route, job, group);
    this.#attempts.set(id, attempt);
    const onError = (error: unknown): void => void this.#log("tracing failed", { error });
    const run = (): void => void processing(attempt, { newTrace: this.options.newTrace, onError }, () => this.#attempt(attempt));
    // In a turn of its own, a handler that blocks the event loop does not hold back the outcomes of earlier ones.
    if (this.mode.hasTimeLimit) setImmediate(run);
    else run();
  }

  async #attempt(attempt: Attempt): Promise<void> {
    const { id, job } = attempt;
    const { beforeAttempt, afterAttempt } = this.options;
    if (beforeAttempt) await this.#callHook("beforeAttempt", () => beforeAttempt(job));
    const keeps_slot = Boolean(afterAttempt);
    try {
      const result = await this.#handle(attempt);
      this.#attempts.delete(id);
      this.handle.tell("done", { id, keeps_slot, ...result });
    } catch (error) {
      attempt.thrown = { error };
      this.handle.tell("done", { id, keeps_slot, ...answerFor(error) });
    }
    if (!afterAttempt) return;
    await this.#callHook("afterAttempt", () => afterAttempt(job));
    this.handle.tell("free", { id });
  }

  /** Resolves with the result to store. */
  async #handle(attempt: Attempt): Promise<Args> {
    if (attempt.isCancelled) attempt.cancelled.signal.throwIfAborted();
    if (this.mode.hasTimeLimit) this.handle.tellNow("start", { id: attempt.id });
    const { handler, where } = attempt.route;
    return resultOf(where, await handler(attempt.job, attempt.context()));
  }

  #report(id: number, { message, stream, group, record, reason, isTimeout, fate, retryIn }: Failed): void {
    const attempt = this.#attempts.get(id);
    this.#attempts.delete(id);
    let error: unknown;
    if (isTimeout) {
      attempt?.cancel(true);
      error = Object.assign(new Error(reason), { name: "TimeoutError", stack: `TimeoutError: ${reason}` });
    } else {
      error = attempt?.thrown ? attempt.thrown.error : new FelixError("not_acknowledged", reason);
    }
    if (this.mode.raiseErrors && fate !== "released" && !(fate === "retry" && error instanceof RetryJob)) {
      this.thrown ??= { error };
      this.handle.tell("stop");
    }
    void this.#log(message, { error });
    const retryInMs = retryIn === null ? null : Math.round(retryIn * 1000);
    const failure = withJson({ stream, group, job: attempt?.job ?? new Job(record), error, fate, retryInMs });
    const hook = this.#callHook("onFailure", () => this.options.onFailure?.(failure));
    this.#hooks.add(hook);
    void hook.then(() => this.#hooks.delete(hook));
  }

  async #callHook(name: string, call: () => unknown): Promise<void> {
    try {
      refuseReturnedGenerator(await call(), name);
    } catch (error) {
      void this.#log(`${name} failed`, { error });
    }
  }

  async #log(message: string, thrown?: { readonly error: unknown }): Promise<void> {
    try {
      await (this.options.logger ?? console).warn(`felix: ${message}${thrown ? `\n${inspect(thrown.error)}` : ""}`);
    } catch {
      // The logger failed, or the error cannot be printed.
      process.emitWarning(`felix: ${message}`);
    }
  }
}
