/** Consumer groups. */

import { abortable, type Handle, seconds } from "./calls.js";
import type { Args } from "./codec.js";
import { type CallOptions, type From, Job, type JobRow, startOf } from "./records.js";
import type { TransactOptions } from "./transaction.js";
import { type TransactionalHandler, transactional } from "./transactional.js";
import { type Handler, type Route, Worker, type WorkerOptions } from "./worker.js";

/** The options of `Group.poll`. */
export interface PollOptions extends CallOptions {
  /** The most records to claim; 32 by default. */
  readonly maxRecords?: number | undefined;
  /** How long to wait for the first record. By default the call does not wait. */
  readonly waitMs?: number | undefined;
  /** How long you have to `ack` each record before it is delivered again; normally 30 s. */
  readonly visibilityMs?: number | undefined;
}

/** A record that a group has given up on, because it was rejected or ran out of attempts. */
export interface DeadLetter {
  /** The shard that the record came from. */
  readonly shard: number;
  /** The record's number in its shard. */
  readonly offset: bigint;
  /** How many times the record was delivered. */
  readonly attempts: number;
  /** Why the group gave up, such as the handler's last error. */
  readonly reason: string;
  /** The record's key, or null. */
  readonly key: Uint8Array | null;
  /** The record's content. */
  readonly payload: Uint8Array;
}

/** A group's position and backlog on one shard, as returned by `Group.describe`. */
export interface ShardProgress {
  /** The shard's number. */
  readonly shard: number;
  /** All records before this offset are finished. It is null until the group has a position. */
  readonly committed: bigint | null;
  /** The offset that the shard's next record will get. */
  readonly tail: bigint;
  /** How many records have never been delivered. */
  readonly lag: number;
  /** How many records workers have claimed right now. */
  readonly inFlight: number;
  /** How many records are waiting to be delivered again. */
  readonly owed: number;
  /** How many records the group has given up on. */
  readonly deadLetters: number;
}

/** How a group distributes and limits its jobs, for `Group.configure`. A limit of 0 jobs removes that limit. */
export interface GroupSettings {
  /** If true, every worker takes jobs from every shard. Otherwise each shard has one worker. */
  readonly shared?: boolean;
  /** The most jobs that run at once, across all workers. */
  readonly maxRunning?: number;
  /** Lets at most `jobs` jobs start in any period of `perMs`, across all workers. Retries count too. */
  readonly rate?: { readonly jobs: number; readonly perMs: number };
}

/** How a group retries failed jobs, for `Group.setRetryPolicy`. */
export interface RetryPolicy {
  /** How many times a job is tried before it becomes a dead letter; 5 by default. */
  readonly attempts?: number;
  /** The delay before the first retry; 5 s by default. */
  readonly backoffMs?: number;
  /** The longest delay; 10 minutes by default. */
  readonly backoffMaxMs?: number;
  /** Each delay is this many times the one before; 4 by default. */
  readonly multiplier?: number;
  /** Each delay is shortened at random by up to this percentage; 20 by default. */
  readonly jitterPercent?: number;
}

/** A consumer group, which gives each record of a stream to one of its workers. Get one from `FelixClient.group`. */
export class Group {
  readonly #handle: Handle;
  /** @internal */
  readonly where: Route["where"];

  /** @internal If `where` describes a queue, each call opens that first, and a worker stores results. */
  constructor(handle: Handle, where: Route["where"]) {
    this.#handle = handle;
    this.where = where;
  }

  /** @internal */
  belongsTo(connection: Handle): boolean {
    return this.#handle === connection;
  }

  /** Returns a worker that calls `handler` for each job. Call its `run` to start it. */
  worker(handler: Handler, options: WorkerOptions = {}): Worker {
    return new Worker(this.#handle, [{ where: this.where, handler }], options);
  }

  /**
   * Like `worker`, but the handler also gets a transaction, which commits its writes and the job's `ack` together.
   *
   * `timeoutMs` applies to the transaction, as in `FelixClient.transact`. A job's time limit is `jobTimeoutMs`.
   */
  transactionalWorker(
    handler: TransactionalHandler<Job>,
    options: WorkerOptions & TransactOptions & { readonly jobTimeoutMs?: number | undefined } = {},
  ): Worker {
    const { id, timeoutMs, attempts, jobTimeoutMs } = options;
    const route = { where: this.where, handler: transactional(handler, { id, timeoutMs, attempts }) };
    return new Worker(this.#handle, [route], { ...options, timeoutMs: jobTimeoutMs });
  }

  /**
   * Claims some records of one shard. Call `ack` for each, or it is delivered again.
   *
   * Most programs should use `worker`, which also renews claims and runs the jobs of one key in order.
   */
  poll(shard: number, options: PollOptions = {}): Promise<Job[]> {
    const { maxRecords, waitMs, visibilityMs, signal } = options;
    const args = { shard, max_records: maxRecords, wait: seconds(waitMs), visibility: seconds(visibilityMs) };
    return abortable(signal, async () => {
      const rows = await this.#call<JobRow[]>("poll", args);
      if (signal?.aborted && rows.length > 0) {
        await this.#call("release", { shard, claims: rows.map((row) => row.slice(1, 3)) });
      }
      return rows.map((row) => new Job(row));
    });
  }

  /** Marks a claimed job as done, so that it is not delivered again. */
  ack(job: Job, options?: CallOptions): Promise<void> {
    return this.#settle("ack", job, {}, options);
  }

  /**
   * Gives a claimed job back, to be delivered again after `delayMs`.
   *
   * The attempt counts as failed. If it was the last one allowed, the job becomes a dead letter.
   */
  nack(job: Job, delayMs = 0, options?: CallOptions): Promise<void> {
    return this.#settle("nack", job, { delay: seconds(delayMs) }, options);
  }

  /** Keeps the claim on a job for `visibilityMs` from now. A worker does this by itself. */
  extend(job: Job, visibilityMs: number, options?: CallOptions): Promise<void> {
    return this.#settle("extend", job, { visibility: seconds(visibilityMs) }, options);
  }

  /** Gives up on a claimed job, and keeps it as a dead letter with this `reason`. */
  setAside(job: Job, reason: string, options?: CallOptions): Promise<void> {
    return this.#settle("set_aside", job, { reason }, options);
  }

  /** Lists up to `limit` dead letters, the records that the group has given up on. */
  deadLetters(limit = 1000, options?: CallOptions): Promise<DeadLetter[]> {
    return this.#call("dead_letters", { limit }, options);
  }

  /** Delivers a dead letter again, from its first attempt. Without `letter`, all of them. Resolves with how many. */
  redrive(letter?: DeadLetter, options?: CallOptions): Promise<number> {
    return this.#move("redrive", letter, options);
  }

  /** Deletes a dead letter. Without `letter`, it deletes all of them. Resolves with how many. */
  discard(letter?: DeadLetter, options?: CallOptions): Promise<number> {
    return this.#move("discard", letter, options);
  }

  /** Resolves with the group's position and backlog on each shard. */
  describe(options?: CallOptions): Promise<ShardProgress[]> {
    return this.#call("describe", {}, options);
  }

  /**
   * Moves the group to another place, to replay or skip records, on one `shard` or on all. Current claims end.
   *
   * On a stream of several shards, an offset above 0 needs `shard`.
   */
  async seek(to: From, options?: CallOptions & { readonly shard?: number }): Promise<void> {
    await this.#call("seek", { start: startOf(to), shard: options?.shard }, options);
  }

  /**
   * Deletes the group with its position, dead letters and retry policy. The stream's records stay.
   *
   * A group that has workers is deleted only with `force`. They then stop with an error.
   */
  async delete(options?: CallOptions & { readonly force?: boolean }): Promise<void> {
    await this.#call("delete", { force: options?.force }, options);
  }

  /** Stops delivering jobs to all workers until `resume` is called. Running jobs can still finish. */
  async pause(options?: CallOptions): Promise<void> {
    await this.#call("pause", {}, options);
  }

  /** Starts delivering jobs again after `pause`. */
  async resume(options?: CallOptions): Promise<void> {
    await this.#call("resume", {}, options);
  }

  /** Changes the settings that you pass, and keeps the others. */
  async configure({ shared, maxRunning, rate }: GroupSettings, options?: CallOptions): Promise<void> {
    await this.#call("configure", { shared, max_running: maxRunning, rate: rate && [rate.jobs, seconds(rate.perMs)] }, options);
  }

  /** Sets how failed jobs are retried. A field that you leave out returns to its default. */
  async setRetryPolicy(policy: RetryPolicy, options?: CallOptions): Promise<void> {
    const { attempts, backoffMs, backoffMaxMs, multiplier, jitterPercent } = policy;
    const delays = { backoff: seconds(backoffMs), backoff_max: seconds(backoffMaxMs), multiplier };
    await this.#call("set_retry_policy", { attempts, jitter_percent: jitterPercent, ...delays }, options);
  }

  async #settle(name: string, job: Job, args: Args, options: CallOptions | undefined): Promise<void> {
    const claims = [[job.offset, job.attempts]];
    await this.#call(name, { origin: job.origin, shard: job.shard, claims, ...args }, options);
  }

  async #move(name: string, letter: DeadLetter | undefined, options: CallOptions | undefined): Promise<number> {
    const chosen = letter === undefined ? {} : { shard: letter.shard, offsets: [letter.offset] };
    const counts = await this.#call<number[]>(name, chosen, options);
    return counts.reduce((sum, count) => sum + count, 0);
  }

  #call<T>(name: string, args: Args, options?: CallOptions): Promise<T> {
    return this.#handle.call(`group.${name}`, { ...this.where, ...args }, options?.signal);
  }
}
