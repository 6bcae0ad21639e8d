/** The jobs of a queue, as their handlers and their adders see them. */

import { Handle, seconds } from "./calls.js";
import type { Args } from "./codec.js";
import { decoded, encoded, encodedData } from "./json.js";
import type { JobOptions } from "./queue.js";
import { type CallOptions, Job, type JobRow } from "./records.js";
import { traced } from "./tracing.js";

/**
 * The stage that a job has reached.
 *
 * A job is `scheduled` until it is due, `waiting` until its first attempt, and then `running`, or `retrying` between
 * attempts. It ends as `done`, `dead`, `cancelled`, or `expired` if it did not start in time. It is `unknown` if it
 * never existed, or the queue has forgotten it.
 */
export type JobState = "scheduled" | "waiting" | "running" | "retrying" | "done" | "dead" | "cancelled" | "expired" | "unknown";

/** The state and progress of a job, as returned by `JobHandle.status`. */
export interface JobStatus {
  /** The stage that the job has reached, such as `running` or `done`. */
  readonly state: JobState;
  /** The attempts so far, including a running one. Null if the queue does not know. */
  readonly attempts: number | null;
  /** The value that the latest attempt last passed to `QueueJob.progress`, or null. */
  readonly progress: unknown;
  /** The last error of an unfinished job, or the reason of a dead letter. */
  readonly error: string | null;
  /** When a scheduled or retrying job is due, in Unix milliseconds. */
  readonly dueMs: number | null;
}

/** A job with its status, as listed by `Queue.jobs`. It has its progress only while it runs. */
export interface ListedJob extends JobStatus {
  /** The job's id. `Queue.job` finds the job by it. */
  readonly id: string;
  /** What the handler of a job that is done returned, or null. If that could not be stored, `error` says why. */
  readonly result: unknown;
}

/** Some of a queue's jobs, as returned by `Queue.jobs`. */
export interface JobPage {
  /** The jobs. */
  readonly jobs: ListedJob[];
  /** Pass it as `after` to get the next page. It is null on the last. */
  readonly next: string | null;
}

type NativeStatus = JobStatus & { readonly progress: Uint8Array | null };

/** @internal */
export type NativePage = [jobs: [id: string, status: NativeStatus, result: Uint8Array | null][], next: string | null];

/** @internal */
export function jobArgs(data: unknown, { id, key, headers, delayMs, at, expiresMs }: JobOptions, name = "data"): Args {
  const payload = ArrayBuffer.isView(data) || data instanceof ArrayBuffer ? data : encodedData(data, name);
  return { payload, id, key, headers: traced(headers), delay: seconds(delayMs), at: seconds(at), expires: seconds(expiresMs) };
}

function statusOf(status: NativeStatus): JobStatus {
  return { ...status, progress: decoded(status.progress) };
}

/** @internal */
export function pageOf([rows, next]: NativePage): JobPage {
  return { jobs: rows.map(([id, status, result]) => ({ id, ...statusOf(status), result: decoded(result) })), next };
}

/** A job as a queue's handler receives it. `json()` returns the data that was passed to `Queue.add`. */
export class QueueJob extends Job {
  /** The job's id. `Queue.job` finds the job by it. */
  readonly id: string;
  readonly #connection: Handle;
  readonly #where: Args;

  /** @internal */
  constructor(row: JobRow, id: string, connection: Handle, where: Args) {
    super(row);
    this.id = id;
    this.#connection = connection;
    this.#where = where;
  }

  /**
   * Reports this attempt's progress, as any JSON value. Other programs see it in the job's status.
   *
   * You need not await it. A failure is then ignored.
   */
  progress(progress: unknown, options?: CallOptions): Promise<void> {
    const reporting = this.#report(progress, options);
    // An unhandled rejection, as after a cancellation, would end the process with all its other jobs.
    reporting.catch(() => {});
    return reporting;
  }

  async #report(progress: unknown, options?: CallOptions): Promise<void> {
    const args = { ...this.#where, ...this.claim, progress: encoded(progress, "progress") };
    await this.#connection.call("queue.progress", args, options?.signal);
  }
}

/** Follows a job that was added to a queue. Store its `id` to find the job again with `Queue.job`. */
export class JobHandle {
  /** The job's id. `Queue.job` finds the job by it. */
  readonly id: string;
  /** Whether `Queue.add` added this job, and did not find it there. Null for a handle from anywhere else. */
  readonly added: boolean | null;
  readonly #connection: Handle;
  readonly #args: Args;

  /** @internal */
  constructor(connection: Handle, where: Args, id: string, added: boolean | null) {
    this.id = id;
    this.added = added;
    this.#connection = connection;
    this.#args = { ...where, id };
  }

  /** @internal The arguments that name this job. */
  get args(): Args {
    return this.#args;
  }

  /** Fetches the job's current state, progress and last error. */
  async status(options?: CallOptions): Promise<JobStatus> {
    return statusOf(await this.#connection.call<NativeStatus>("queue.status", this.#args, options?.signal));
  }

  /**
   * Waits until the job is done, and resolves with what its handler returned, or with null if it returned nothing.
   *
   * A bigint comes back as a bigint, and so does another language's integer that a number cannot hold. It throws
   * `JobFailedError` if the job will never have a result. To limit the wait, pass a `signal`.
   */
  async result(options?: CallOptions): Promise<unknown> {
    const [wait, args] = [new Handle(), { ...this.#args, connection: this.#connection.id }];
    const [result] = await wait.open<[Uint8Array | null]>("result", args, options?.signal);
    wait.release();
    return decoded(result);
  }

  /**
   * Cancels the job, and resolves with whether it is now cancelled.
   *
   * The `signal` of a handler that is running it aborts within a second, and its result is refused.
   */
  cancel(options?: CallOptions): Promise<boolean> {
    return this.#connection.call("queue.cancel", this.#args, options?.signal);
  }

  /** Runs a scheduled, retrying or dead job now. Resolves with false for a job in any other state. */
  retry(options?: CallOptions): Promise<boolean> {
    return this.#connection.call("queue.retry", this.#args, options?.signal);
  }
}
