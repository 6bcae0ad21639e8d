/** How a handler fails a job, and how the worker reports it. */

import { inspect } from "node:util";

import type { Args } from "./codec.js";
import type { Job } from "./records.js";

const DELAY_MS_MAX = 12 * 3_600_000;
/** More than fit into a dead letter. A chain of causes may be circular. */
const CAUSES_MAX = 20;

/** Throw it in a handler to give up on the job, which becomes a dead letter. The message is stored as the reason. */
export class RejectJob extends Error {
  /** The name of this class. */
  override name = "RejectJob";
}

/**
 * Throw it in a handler to run the job again after `afterMs`, instead of after the retry policy's delay.
 *
 * The attempt counts as failed. If it was the last one allowed, the job becomes a dead letter. But once the
 * handler's `stopping` signal has aborted, `afterMs: 0` gives the job back without counting the attempt.
 */
export class RetryJob extends Error {
  /** The name of this class. */
  override name = "RetryJob";
  /** The delay before the next attempt, at most 12 hours. Without it, the retry policy decides. */
  readonly afterMs: number | undefined;

  constructor(reason: string, options: { readonly afterMs?: number | undefined; readonly cause?: unknown } = {}) {
    if (typeof reason !== "string" || typeof options !== "object") {
      throw new TypeError('RetryJob takes a reason and options, such as new RetryJob("busy", { afterMs: 60_000 })');
    }
    const { afterMs, cause: _, ...others } = options;
    const [unknown] = Object.keys(others);
    if (unknown !== undefined) throw new TypeError(`RetryJob has no option ${unknown}; its delay is afterMs`);
    if (afterMs !== undefined && typeof afterMs !== "number") throw new TypeError("afterMs must be a number");
    if (afterMs !== undefined && !(afterMs >= 0 && afterMs <= DELAY_MS_MAX)) {
      throw new RangeError("afterMs must be between 0 and 12 hours; to wait longer, schedule a new job");
    }
    super(reason, options);
    this.afterMs = afterMs;
  }
}

/** Describes a failed attempt at a job. A worker passes it to its `onFailure` function. */
export interface FailedAttempt {
  /** The stream or queue that the job came from. */
  readonly stream: string;
  /** The consumer group that delivered the job. */
  readonly group: string;
  /** The job that failed. */
  readonly job: Job;
  /** What the handler threw, or an error named `TimeoutError` after the time limit. */
  readonly error: unknown;
  /**
   * What happens to the job now.
   *
   * - `retry`: it runs again after `retryInMs`.
   * - `dead`: it is a dead letter.
   * - `released`: it runs again, and this attempt does not count. Its transaction kept conflicting or met a quota, or
   *   its handler gave it back while the worker was stopping.
   * - `settled`: the handler had called `ack`, `nack` or `setAside` before it failed.
   * - `unknown`: the broker did not accept the outcome, so the job may run again.
   */
  readonly fate: "retry" | "dead" | "released" | "settled" | "unknown";
  /** The time until the next attempt, if the fate is `retry`. */
  readonly retryInMs: number | null;
}

/** @internal Describes what a handler threw to the native library. */
export function answerFor(error: unknown): Args {
  const errors: Args[] = [];
  try {
    let next = error;
    do {
      errors.push(described(next));
      next = next instanceof Error ? next.cause : undefined;
    } while (next !== undefined && errors.length < CAUSES_MAX);
  } catch {
    errors.push({ summary: "an error that cannot be printed" });
  }
  const afterMs = error instanceof RetryJob ? error.afterMs : undefined;
  return { errors, reject: error instanceof RejectJob, retry_after: afterMs === undefined ? null : afterMs / 1000 };
}

function described(error: unknown): Args {
  if (error instanceof RejectJob || error instanceof RetryJob) return { summary: String(error.message || error.name) };
  if (!(error instanceof Error)) return { summary: inspect(error) };
  const frames = String(error.stack)
    .split("\n")
    .filter((line) => /^\s+at /.test(line) && !line.includes(__dirname) && !line.includes("node:internal"))
    .map(withoutFolders);
  return { summary: String(error), frames };
}

/** Turns `    at send (/srv/app/mail.js:3:9)` into `send (mail.js:3:9)`. */
function withoutFolders(line: string): string {
  const frame = line.trim().slice("at ".length);
  const path = frame.indexOf("(") + 1;
  return frame.slice(0, path) + frame.slice(Math.max(path, frame.lastIndexOf("/") + 1));
}
