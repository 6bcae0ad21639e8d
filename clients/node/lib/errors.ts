/** The error classes. They have the names and the `retry` words of the browser client. */

import { fieldsAsJson } from "./printing.js";

/**
 * Whether a failed call can be repeated.
 *
 * With `later`, a later call may succeed, and with `no` it will not. With `ask_first`, the write may have been applied,
 * so check before you repeat it.
 */
export type Retry = "no" | "later" | "ask_first";

/** @internal How the native library describes an error. */
export interface Failure {
  readonly kind: string;
  readonly code: string;
  readonly message: string;
  readonly retry: string;
  readonly detail: object;
}

/** The base class of all errors from Felix. A wrong argument throws `TypeError` or `RangeError` instead. */
export class FelixError extends Error {
  /** A more specific cause than `code`, such as `tenant_quota`. */
  declare readonly reason?: string;

  constructor(
    /** Identifies the error, as in `not_found`. Test this instead of the message, whose wording may change. */
    readonly code: string,
    message: string,
    /** Whether the call can be repeated. */
    readonly retry: Retry = "no",
  ) {
    super(message);
    this.name = new.target.name;
  }

  /** Returns the error's fields and message, for `JSON.stringify`. */
  toJSON(): Record<string, unknown> {
    return { ...fieldsAsJson(this), message: this.message };
  }
}

/** No broker was reached. Nothing was changed. */
export class ConnectionError extends FelixError {}

/** The broker's answer did not arrive, so the write may or may not have been applied. */
export class OutcomeUnknownError extends FelixError {}

/** The client is closed. */
export class ClosedError extends FelixError {}

/** The token is missing, was refused, or lacks the permission for this call. */
export class UnauthorizedError extends FelixError {}

/** The request was refused. Nothing was changed. */
export class RefusedError extends FelixError {}

/** A quota or a queue is full. */
export class RateLimitedError extends RefusedError {
  /** How long to wait before trying again. */
  readonly retryAfterMs: number = 0;
}

/** The offset to read from is before the oldest record that the stream still keeps. */
export class TrimmedError extends RefusedError {
  /** The offset of the oldest record that is kept. */
  declare readonly oldest: bigint;
}

/** The condition of a write did not hold, or a transaction conflicted with another write. Nothing was changed. */
export class ConflictError extends RefusedError {
  /** The key's current version, or null if the key does not exist. */
  readonly currentVersion: bigint | null = null;
  /** The offset that the shard's next record will get, if the condition was `atOffset`. */
  readonly nextOffset: bigint | null = null;
}

/** A transaction would have taken a counter below `min` or above `max`. */
export class OutOfBoundsError extends RefusedError {
  /** The counter's cache. */
  declare readonly cache: string;
  /** The counter's key. */
  declare readonly key: string;
}

/** The lock was still held by another client when `waitMs` ran out. */
export class LockBusyError extends RefusedError {}

/** The lock was lost before it was released, so another holder may have worked at the same time. */
export class LockLostError extends FelixError {}

/**
 * A job will never have a result.
 *
 * The code is `job_dead`, `job_cancelled`, `job_expired` or `job_unknown`. For a job that is done, it is `result_missing`,
 * or `result_unusable` if what the handler returned could not be stored.
 */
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
