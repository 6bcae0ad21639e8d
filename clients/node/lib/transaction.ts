/** Transactions. The Rust client collects the writes, commits them, and decides whether to run the body again. */

import { randomUUID } from "node:crypto";
import { refuseReturnedGenerator, requireFunction } from "./callbacks.js";
import { Handle, seconds } from "./calls.js";
import type { Args } from "./codec.js";
import { RefusedError } from "./errors.js";
import type { Group } from "./group.js";
import { jobArgs, type JobHandle } from "./jobs.js";
import { decoded, encoded } from "./json.js";
import type { Condition } from "./keyed.js";
import type { JobOptions, Queue } from "./queue.js";
import type { CallOptions, Integer, Job, Payload, RecordOptions } from "./records.js";
import { traced } from "./tracing.js";

/** The options of `FelixClient.transaction`. */
export interface TransactionOptions {
  /**
   * The transactional id, the name to which permissions for transactions refer. A trailing `*` stands for a random
   * suffix; the default is `felix-client-*`.
   */
  readonly id?: string | undefined;
  /** How long the transaction may wait for Felix in all; by default, the connection's `requestTimeoutMs`. */
  readonly timeoutMs?: number | undefined;
}

/** The options of `FelixClient.transact`. */
export interface TransactOptions extends TransactionOptions {
  /** The most times that the body is called; 20 by default. */
  readonly attempts?: number | undefined;
}

/** The options with which `FelixClient.transact` runs only once for a key. */
export interface OnceOptions {
  /**
   * A key, such as a request's idempotency key. Only the first call with it that commits has an effect. A repeat resolves
   * with that call's result, which must be convertible to JSON.
   */
  readonly once?: string | undefined;
  /** The cache that keeps the result. The default is `felix.once`, which is created on first use. */
  readonly onceCache?: string | undefined;
  /** How long the result is kept; a day by default. */
  readonly onceKeepMs?: number | undefined;
}

/** The options of `Transaction.add`. */
export interface TransactionAddOptions {
  /** If the counter has no expiry yet, it expires this long after the commit. */
  readonly ttlMs?: number | undefined;
  /** The commit throws `OutOfBoundsError` if the new sum would be lower. */
  readonly min?: Integer | undefined;
  /** The commit throws `OutOfBoundsError` if the new sum would be higher. */
  readonly max?: Integer | undefined;
}

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Collects writes to streams, caches and queues that take effect together, or not at all.
 *
 * Get one from `FelixClient.transact`. Writes are not awaited; if one is invalid, the commit fails.
 */
export class Transaction {
  #handle: Handle | undefined;
  readonly #isBorrowed: boolean;

  /** @internal */
  constructor(handle: Handle, isBorrowed = false) {
    this.#handle = handle;
    this.#isBorrowed = isBorrowed;
  }

  /** Appends a record to a stream when the transaction commits. */
  publish(
    stream: string,
    payload: Payload,
    { key, headers, shard }: Omit<RecordOptions, "signal"> & { readonly shard?: number | undefined } = {},
  ): void {
    this.write("publish", { stream, payload, key, headers: traced(headers), shard });
  }

  /** Deletes a key from a compacted stream when the transaction commits. */
  publishTombstone(stream: string, key: Payload): void {
    this.write("publish", { stream, key, tombstone: true });
  }

  /** Schedules a record when the transaction commits, as `Schedule.add` does. Returns the record's id. */
  schedule(
    stream: string,
    at: Date,
    payload: Payload,
    { id = randomUUID(), key, headers }: Omit<RecordOptions, "signal"> & { readonly id?: string | undefined } = {},
  ): string {
    this.write("schedule", { stream, at: seconds(at), payload, id, key, headers: traced(headers) });
    return id;
  }

  /** Adds a job when the transaction commits, as `Queue.add` does. Until then, its status is `unknown`. */
  addJob(queue: Queue, data: unknown, options: Omit<JobOptions, "signal"> = {}): JobHandle {
    const randomId = randomUUID();
    this.write("add_job", { ...queue.where, ...jobArgs(data, options), random_id: randomId });
    return queue.job(options.id ?? randomId);
  }

  /** Cancels a job when the transaction commits, unless it has ended by then. */
  cancel(job: JobHandle): void {
    this.write("cancel_job", job.args);
  }

  /**
   * Marks a job of `group` as done when the transaction commits.
   *
   * If the claim on the job has ended by then, the commit fails with the code `claim_lost`.
   */
  ack(group: Group, job: Job): void {
    this.write("ack", { ...group.where, ...job.claim });
  }

  /**
   * Resolves with a key's value, including this transaction's own writes, or with null if the key does not exist.
   *
   * If another client changes the key before the commit, the commit throws `ConflictError`.
   */
  async get(cache: string, key: string, options?: CallOptions): Promise<Uint8Array | null> {
    return this.#open().call("get", { cache, key }, options?.signal);
  }

  /** Like `get`, but decodes the value as UTF-8. */
  async getText(cache: string, key: string, options?: CallOptions): Promise<string | null> {
    const bytes = await this.get(cache, key, options);
    return bytes && utf8.decode(bytes);
  }

  /** Sets a key of a cache when the transaction commits. With `ttlMs`, it expires after that time. */
  put(cache: string, key: string, value: Payload, options?: { readonly ttlMs?: number | undefined }): void {
    this.write("put", { cache, key, value, ttl: seconds(options?.ttlMs) });
  }

  /** Deletes a key of a cache when the transaction commits. */
  delete(cache: string, key: string): void {
    this.write("delete", { cache, key });
  }

  /** Makes the commit throw `ConflictError` unless the key meets the condition. */
  check(cache: string, key: string, condition: Condition): void {
    const version = condition === "absent" ? null : condition?.version;
    if (version === undefined) throw new TypeError('condition must be "absent" or { version }');
    this.write("check", { cache, key, version });
  }

  /** Adds `delta` to a counter when the transaction commits. */
  add(cache: string, key: string, delta: Integer = 1, options?: TransactionAddOptions): void {
    this.write("add", { cache, key, delta, ttl: seconds(options?.ttlMs), min: options?.min, max: options?.max });
  }

  /**
   * Resolves with a counter's sum, including this transaction's own adds.
   *
   * If another client changes the counter before the commit, the commit throws `ConflictError`.
   */
  async counter(cache: string, key: string, options?: CallOptions): Promise<bigint> {
    return this.#open().call("counter", { cache, key }, options?.signal);
  }

  /**
   * Applies all writes atomically. Do not call it inside `transact`, which commits for you.
   *
   * If it throws anything other than `OutcomeUnknownError`, no write was applied.
   */
  async commit(): Promise<void> {
    if (this.#isBorrowed) throw new TypeError("transact commits this transaction; do not commit it yourself");
    const handle = this.end();
    await handle.call("commit", {}).finally(() => handle.release());
  }

  /** Discards all writes. It has no effect once `commit` has started. */
  abort(): void {
    if (!this.#isBorrowed) this.#handle?.release();
    this.#handle = undefined;
  }

  /** @internal Runs `body` and stores its result, unless a result is stored already. */
  async once<T>({ once, onceCache, onceKeepMs }: OnceOptions, body: () => T | Promise<T>): Promise<T> {
    if ((once ?? null) === null) {
      if ((onceCache ?? onceKeepMs ?? null) === null) return body();
      throw new TypeError("onceCache and onceKeepMs have no effect without once; pass the request's key");
    }
    if (onceKeepMs === 0) throw new RangeError("onceKeepMs must be more than 0");
    const args = { once, once_cache: onceCache, once_keep: seconds(onceKeepMs) };
    const first = await this.#open().call<Uint8Array | null>("once", args);
    if (first !== null) return (first.length === 0 ? undefined : decoded(first)) as T;
    const result = await body();
    const json = result === undefined ? "" : encoded(result, "the result of a transaction with once");
    this.write("remember", { ...args, result: json });
    return result;
  }

  /** @internal Refuses all further calls. */
  end(): Handle {
    const handle = this.#open();
    this.#handle = undefined;
    return handle;
  }

  #open(): Handle {
    if (this.#handle) return this.#handle;
    throw new RefusedError("transaction_ended", "the transaction has already ended; begin a new one");
  }

  /** @internal */
  write(name: string, args: Args): void {
    this.#open().tell(name, args);
  }
}

/** @internal */
export async function begin(connection: Handle, { id, timeoutMs, attempts }: TransactOptions): Promise<Handle> {
  const handle = new Handle();
  await handle.open("transaction", { connection: connection.id, id, timeout: seconds(timeoutMs), attempts });
  return handle;
}

/** @internal */
export async function transact<T>(
  connection: Handle,
  options: TransactOptions,
  body: (txn: Transaction) => T | Promise<T>,
): Promise<T> {
  requireFunction(body, "the body of a transaction");
  const handle = await begin(connection, options);
  try {
    for (;;) {
      const txn = new Transaction(handle, true);
      let result: T;
      // `fail` and `commit` resolve with false if the next attempt must run.
      try {
        result = await body(txn);
        refuseReturnedGenerator(result, "the body of a transaction");
        txn.end();
      } catch (error) {
        txn.abort();
        const stands = await handle.call<boolean>("fail", {}).catch((failure: Error) => {
          failure.cause = error;
          throw failure;
        });
        if (stands) throw error;
        continue;
      }
      if (await handle.call<boolean>("commit", {})) return result;
    }
  } finally {
    handle.release();
  }
}
