/** Makes calls into the native library, and settles their promises. */

import { type Args, Decoder, Writer } from "./codec.js";
import { errorOf, type Failure } from "./errors.js";
import { isOutside, outsideSandbox } from "./isolation.js";
import { addonPath } from "./platform.js";

interface Native {
  send(calls: Uint8Array): void;
  take(): Buffer;
}

interface Pending {
  resolve(value: unknown): void;
  keepsAlive: boolean;
}

/** Calls are sent at the end of the tick, or earlier once they fill this many bytes. */
const FLUSH_BYTES = 32 * 1024;

class Bridge {
  readonly #native: Native;
  readonly #writer = new Writer();
  readonly #pending = new Map<number, Pending>();
  /** Keeps the process alive, but only while it waits for an answer. */
  readonly #timer = setInterval(() => {}, 2 ** 30).unref();
  #waiting = 0;
  #lastId = 0;

  constructor() {
    const addon = require(addonPath());
    this.#native = new addon.Bridge(() => this.#deliver());
  }

  newId(): number {
    return ++this.#lastId;
  }

  start(handle: number, name: string, args: Args, pending?: Pending): void {
    const id = pending ? this.newId() : 0;
    const first = this.#writer.length === 0;
    this.#writer.call(id, handle, name, args);
    if (pending) this.#pending.set(id, pending);
    if (pending?.keepsAlive && this.#waiting++ === 0) this.#timer.ref();
    if (this.#writer.length >= FLUSH_BYTES) this.flush();
    else if (first) process.nextTick(this.flush);
  }

  /** The process may end without this call's answer. */
  stopWaitingFor(pending: Pending): void {
    if (pending.keepsAlive && --this.#waiting === 0) this.#timer.unref();
    pending.keepsAlive = false;
  }

  readonly flush = (): void => {
    if (this.#writer.length > 0) this.#native.send(this.#writer.take());
  };

  #deliver(): void {
    const answers = new Decoder(this.#native.take());
    while (!answers.done) {
      const [id, ok, value] = [answers.value() as number, answers.value(), answers.result()];
      const pending = this.#pending.get(id) as Pending;
      this.#pending.delete(id);
      this.stopWaitingFor(pending);
      pending.resolve(ok ? value : raise(value as Failure));
    }
  }
}

/**
 * Makes the error in a promise that the caller awaits, so that V8 gives it the caller's frames. Recording them at each
 * call instead would slow the calls that succeed.
 */
async function raise(failure: Failure): Promise<never> {
  // The caller's promise begins to follow this one between these two microtasks.
  await undefined;
  await undefined;
  throw errorOf(failure);
}

let started: Bridge | undefined;

function bridge(): Bridge {
  started ??= new Bridge();
  return started;
}

const forgotten = new FinalizationRegistry<number>((id) => bridge().start(id, "release", {}));

/** An object in the native library. It is released when it is collected, at the latest. */
export class Handle {
  readonly id = bridge().newId();

  constructor() {
    forgotten.register(this, this.id);
  }

  /** An abort rejects the promise, but the call may still take effect. */
  call<T>(name: string, args: Args, signal?: AbortSignal): Promise<T> {
    if (name !== "close" && (isOutside(this.id) || isOutside(args.connection))) return Promise.reject(outsideSandbox());
    if (!signal) return this.#start(name, args, true);
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const pending: Pending = {
        keepsAlive: true,
        resolve(value) {
          forget();
          // After an abort nothing else awaits a failure, which would end the process as unhandled.
          if (signal.aborted) Promise.resolve(value).catch(() => {});
          else resolve(value as T);
        },
      };
      bridge().start(this.id, name, args, pending);
      const forget = onAbort(signal, () => {
        bridge().stopWaitingFor(pending);
        reject(signal.reason);
      });
    });
  }

  /** A call that does not keep the process alive. */
  callInBackground<T>(name: string, args: Args): Promise<T> {
    return this.#start(name, args, false);
  }

  /** Makes the object. If that fails or is aborted, the handle is released. */
  async open<T>(kind: string, args: Args, signal?: AbortSignal): Promise<T> {
    try {
      return await this.call<T>(`open.${kind}`, args, signal);
    } catch (error) {
      this.release();
      throw error;
    }
  }

  /** Starts a call and ignores its answer. */
  tell(name: string, args: Args = {}): void {
    bridge().start(this.id, name, args);
  }

  /** Like `tell`, but does not wait for the end of the tick, which the caller may block. */
  tellNow(name: string, args: Args): void {
    this.tell(name, args);
    bridge().flush();
  }

  release(): void {
    this.tell("release");
  }

  #start<T>(name: string, args: Args, keepsAlive: boolean): Promise<T> {
    return new Promise((resolve) => bridge().start(this.id, name, args, { resolve, keepsAlive }));
  }
}

/** Starts `work` unless the signal has aborted, and stops waiting for it when the signal aborts. */
export function abortable<T>(signal: AbortSignal | undefined, work: () => Promise<T>): Promise<T> {
  if (!signal) return work();
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const forget = onAbort(signal, () => reject(signal.reason));
    work().then(resolve, reject).finally(forget);
  });
}

const listeners = new WeakMap<AbortSignal, Set<() => void>>();

function tellListeners({ target }: Event): void {
  for (const listener of listeners.get(target as AbortSignal) ?? []) listener();
}

/** Calls `listener` at the abort, unless the result was called. All share one event listener, because Node.js warns of eleven. */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (!signal) return () => {};
  const waiting = listeners.get(signal) ?? new Set();
  if (waiting.size === 0) signal.addEventListener("abort", tellListeners, { once: true });
  listeners.set(signal, waiting.add(listener));
  return () => {
    if (waiting.delete(listener) && waiting.size === 0) signal.removeEventListener("abort", tellListeners);
  };
}

/** The native library counts in seconds. It rejects whatever is not a number. */
export function seconds(time: number | bigint | Date | undefined): unknown {
  return typeof time === "number" || typeof time === "bigint" || time instanceof Date ? Number(time) / 1000 : time;
}
