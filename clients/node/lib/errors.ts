/** The error classes. They have the names and the `retry` words of the browser client. */

import { fieldsAsJson } from "./printing.js";

/** Whether the same call can succeed later, never, or only after finding out what became of this one. */
export type Retry = "no" | "later" | "ask_first";

/** @internal How the native library describes an error. */
export interface Failure {
  readonly kind: string;
  readonly code: string;
  readonly message: string;
  readonly retry: string;
  readonly detail: object;
}

/** The base of all errors from Felix. */
export class FelixError extends Error {
  /** A finer word under the code, such as `tenant_quota`. */
  declare readonly reason?: string;

  constructor(
    /** A stable word, such as `not_found`. */
    readonly code: string,
    message: string,
    readonly retry: Retry = "no",
  ) {
    super(message);
    this.name = new.target.name;
  }

  toJSON(): Record<string, unknown> {
    return { ...fieldsAsJson(this), message: this.message };
  }
}

/** No broker was reached. Nothing was changed. */
export class ConnectionError extends FelixError {}

/** The answer was lost, so the change may or may not have been made. */
export class OutcomeUnknownError extends FelixError {}

/** The client is closed. */
export class ClosedError extends FelixError {}

/** The token is missing or refused, or lacks the permission. */
export class UnauthorizedError extends FelixError {}

/** The request was refused. Nothing was changed. */
export class RefusedError extends FelixError {}

/** A quota or a queue is full. */
export class RateLimitedError extends RefusedError {
  readonly retryAfterMs: number = 0;
}

/** The offset is below the oldest record that is kept. */
export class TrimmedError extends RefusedError {
  declare readonly oldest: bigint;
}

/** The condition of a commit or a publish did not hold, or a transaction met another. */
export class ConflictError extends RefusedError {
  /** The version that the key has, or null if it holds nothing. */
  readonly currentVersion: bigint | null = null;
  /** Where the shard ends, if the condition was an offset. */
  readonly nextOffset: bigint | null = null;
}

/** A transaction would have taken a counter below `min` or above `max`. */
export class OutOfBoundsError extends RefusedError {}

/** Another holder had the lock when the wait ended. */
export class LockBusyError extends RefusedError {}

/** The lock was not held until its release, so another holder may have worked at the same time. */
export class LockLostError extends FelixError {}

/** A job has no result. The code is `job_dead`, `job_cancelled`, `job_unknown` or `result_missing`. */
export class JobFailedError extends FelixError {}

const CLASSES: Readonly<Record<string, typeof FelixError>> = {
  connection: ConnectionError,
  outcome_unknown: OutcomeUnknownError,
  closed: ClosedError,
  auth: UnauthorizedError,
  overloaded: RateLimitedError,
  conflict: ConflictError,
  out_of_bounds: OutOfBoundsError,
  lock_busy: LockBusyError,
  lock_lost: LockLostError,
  job_failed: JobFailedError,
};

/** @internal */
export function errorOf({ kind, code, message, retry, detail }: Failure): Error {
  if (kind === "type") return new TypeError(message);
  if (kind === "value") return new RangeError(message);
  const type = code === "too_old" ? TrimmedError : (CLASSES[kind] ?? RefusedError);
  const advice = retry === "fatal" ? "no" : retry === "outcome_unknown" ? "ask_first" : "later";
  return Object.assign(new type(code, message, advice), detail);
}
