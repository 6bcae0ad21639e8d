/** Locks. The Rust client takes, renews and releases them on its own thread, so a busy event loop delays no renewal. */

import { Handle, seconds } from "./calls.js";
import { LockLostError } from "./errors.js";

/** The options of `FelixClient.lock`. */
export interface LockOptions {
  /** If the holder dies, the lock is free after at most this time; 30 s by default. */
  readonly ttlMs?: number | undefined;
  /**
   * How long to wait for the lock. The call ends at most a second later, even if no broker answers. By default there is
   * no limit, and with 0 there is one attempt.
   */
  readonly waitMs?: number | undefined;
  /**
   * The cache that stores the lock, which must be durable and have `sync: "on_commit"`. The default is `felix-locks`,
   * which is created on first use.
   */
  readonly cache?: string | undefined;
  /** Stops the wait. If the lock was taken meanwhile, it is released. */
  readonly signal?: AbortSignal | undefined;
}

/** A lock that this client holds. The client renews it until it is released or the connection is closed. */
export class HeldLock implements AsyncDisposable {
  /** The lock's name. */
  readonly name: string;
  /**
   * The fencing token, a number greater than that of every earlier holder. Send it with your writes to another system,
   * so that it can refuse those of an earlier holder.
   */
  readonly token: bigint;
  readonly #handle: Handle;
  readonly #lost = new AbortController();
  #released: Promise<void> | undefined;

  /** @internal */
  static async take(connection: Handle, name: string, options: LockOptions): Promise<HeldLock> {
    const { ttlMs, waitMs, cache, signal } = options;
    const handle = new Handle();
    const args = { connection: connection.id, name, ttl: seconds(ttlMs), wait: seconds(waitMs), cache };
    return new HeldLock(handle, name, await handle.open<bigint>("lock", args, signal));
  }

  private constructor(handle: Handle, name: string, token: bigint) {
    this.name = name;
    this.token = token;
    this.#handle = handle;
    // The pending call also keeps this object, so that the garbage collector does not release the lock.
    const ended = (): void => {
      if (!this.#released) this.#lose();
    };
    handle.callInBackground("ended", {}).then(ended, ended);
  }

  /** Aborts with a `LockLostError` when the lock may have been lost. Pass it to the work that the lock protects. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Throws `LockLostError` unless the lock is certain to be held now. It uses this machine's clock, not a broker. */
  async check(): Promise<void> {
    if (this.#released) throw new LockLostError("lock_lost", `the lock "${this.name}" was released`);
    if (!(await this.#handle.call<boolean>("is_held", {}))) this.#lose();
    this.signal.throwIfAborted();
  }

  /** Releases the lock. Throws `LockLostError` if it was lost in the meantime. */
  release(): Promise<void> {
    this.#released ??= this.#handle.call<void>("unlock", {}).finally(() => this.#handle.release());
    return this.#released;
  }

  /** Releases the lock at the end of an `await using` block. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.#released) await this.release();
  }

  #lose(): void {
    this.#lost.abort(new LockLostError("lock_lost", `the lock "${this.name}" was lost; stop the work that it protects`));
  }
}
