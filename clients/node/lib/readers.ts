/** Subscriptions and watches. At most one batch is buffered, and an aborted `next` leaves its read for the following one. */

import { refuseReturnedGenerator, requireFunction } from "./callbacks.js";
import { abortable, Handle, onAbort } from "./calls.js";
import type { Args } from "./codec.js";
import { errorOf, type Failure, FelixError } from "./errors.js";
import { withJson } from "./printing.js";
import { type CallOptions, Event, type EventRow, type From, startOf } from "./records.js";

/** Tells `onNotice` of a reconnect, a gap or a similar change. The subscription or watch continues by itself. */
export interface Notice {
  /**
   * What happened.
   *
   * - `resumed`: the connection was lost, and reading has resumed.
   * - `moved`: another broker now serves the shard.
   * - `lagged`: reading was too slow, and `missed` says how many records were lost.
   * - `reset`: the log was truncated or recreated, so offsets may repeat with other records.
   * - `deleted`: the stream was deleted, and nothing more comes from it.
   * - `caught_up`: a watch has delivered all current values, and only changes follow.
   * - `resnapshot`: a watch sends the shard's current values again.
   */
  readonly kind: "resumed" | "moved" | "lagged" | "reset" | "deleted" | "caught_up" | "resnapshot" | "other";
  /** The shard that is affected, or null if the notice is about all shards. */
  readonly shard: number | null;
  /** The offset at which reading continues. */
  readonly at?: bigint | null;
  /** How many records were deleted before they were read. */
  readonly missed?: number;
  /** Why the log was reset: `truncated` or `recreated`. */
  readonly cause?: string;
  /** The stream that is affected, if the subscription is from `subscribePattern`. */
  readonly stream?: string;
}

/** The options that subscriptions and watches share. */
export interface ReaderOptions {
  /** Aborting it stops reading. The loop then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
  /** Called after a reconnect, a gap or a similar change. Without it, a gap is reported as a process warning. */
  readonly onNotice?: ((notice: Notice) => void) | undefined;
}

/** The options of `FelixClient.subscribe`. */
export interface SubscribeOptions extends ReaderOptions {
  /**
   * Where to begin. The default, `live`, delivers only new records.
   *
   * On a stream of several shards, an offset above 0 needs `shard`.
   */
  readonly from?: From | undefined;
  /** The `position` of an earlier subscription, to resume where it stopped. It overrides `from`. */
  readonly position?: string | null | undefined;
  /** The one shard to read. By default, all shards are read. */
  readonly shard?: number | undefined;
}

/** The options of `Cache.watch`. */
export interface WatchOptions extends ReaderOptions {
  /** The one key to watch. */
  readonly key?: string | undefined;
  /** Watches all keys that begin with this text. Without `key` or `prefix`, the whole cache is watched. */
  readonly prefix?: string | undefined;
  /** Whether the current values come first; true by default. */
  readonly retained?: boolean | undefined;
}

/** A change to one key of a cache, which a watch delivers. */
export interface CacheChange {
  /** The cache's name. */
  readonly cache: string;
  /** The key that changed. */
  readonly key: string;
  /** The new value, or null if the key was deleted or has expired. */
  readonly bytes: Uint8Array | null;
  /** The version of the value. */
  readonly version: bigint;
  /** When the value expires, in Unix milliseconds, or null if it never does. */
  readonly expiresAtMs: number | null;
  /** Whether the value was there before the watch began. */
  readonly retained: boolean;
}

/** @internal */
export type Signal =
  | ["events", number, string | null, bigint | null, number, EventRow[]]
  | ["change", number, string, Uint8Array | null, bigint, number | null, boolean]
  | ["notice", number | null, Omit<Notice, "shard"> & { log?: string | null }]
  | ["failed", number | null, Failure]
  | ["stream", null, string]
  | ["end", null];

/** A reader opens in the background, where an error gets no frame of the caller. */
function raiseHere(error: unknown): never {
  if (error instanceof FelixError) Error.captureStackTrace(error, raiseHere);
  throw error;
}

/** The base class of subscriptions and watches. It is an async iterator, for `for await`. */
export abstract class Reader<T> implements AsyncIterableIterator<T, undefined>, AsyncDisposable {
  readonly #handle = new Handle();
  readonly #options: ReaderOptions;
  readonly #opened: Promise<void>;
  readonly #forgetSignal: () => void;
  #reading: Promise<void> | undefined;
  /** Both are in reverse order, so that the next one is cheap to take. */
  #signals: Signal[] = [];
  #items: T[] = [];
  #ended = false;

  /** @internal */
  constructor(kind: string, args: Args, options: ReaderOptions) {
    if (options.onNotice) requireFunction(options.onNotice, "onNotice");
    this.#options = options;
    this.#forgetSignal = onAbort(options.signal, () => this.close());
    this.#opened = this.#handle.open(kind, args, options.signal).then((start) => this.begin(start));
    // `started` and `next` report the error.
    this.#opened.catch(this.#forgetSignal);
  }

  /** Resolves once the broker has confirmed that reading has begun. Everything written after that is delivered. */
  started(): Promise<void> {
    return this.#opened.catch(raiseHere);
  }

  /** Waits for the next item. Aborting the `signal` ends only this wait: no item is lost, and reading continues. */
  next(options?: CallOptions): Promise<IteratorResult<T, undefined>> {
    if (this.#items.length > 0 && !this.#ended && !options?.signal?.aborted) {
      return Promise.resolve({ done: false, value: this.#items.pop() as T });
    }
    return this.#wait(options?.signal);
  }

  /** Stops reading. Leaving a `for await` loop does the same. */
  close(): void {
    this.#ended = true;
    this.#forgetSignal();
    this.#handle.release();
  }

  /** Stops reading. JavaScript calls it when you leave a `for await` loop early. */
  async return(): Promise<IteratorResult<T, undefined>> {
    this.close();
    return { done: true, value: undefined };
  }

  /** Returns this object, so that it works with `for await`. */
  [Symbol.asyncIterator](): this {
    return this;
  }

  /** Stops reading at the end of an `await using` block. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.close();
  }

  /** @internal */
  protected begin(_start: unknown): void {}

  /** @internal The items in a signal. */
  protected abstract itemsOf(signal: Signal): T[];

  /** @internal */
  protected peek(): T | undefined {
    return this.#items.at(-1);
  }

  /** @internal */
  protected notify(notice: Notice): void {
    if (this.#options.onNotice) refuseReturnedGenerator(this.#options.onNotice(notice), "onNotice");
    else if (notice.missed || notice.kind === "reset" || notice.kind === "resnapshot") {
      process.emitWarning(`reading shard ${notice.shard} continues after a gap (${notice.kind})`, "FelixWarning");
    }
  }

  async #wait(signal: AbortSignal | undefined): Promise<IteratorResult<T, undefined>> {
    for (;;) {
      signal?.throwIfAborted();
      this.#options.signal?.throwIfAborted();
      if (this.#ended) return { done: true, value: undefined };
      if (this.#items.length > 0) return { done: false, value: this.#items.pop() as T };
      const next = this.#signals.pop();
      if (next) this.#accept(next);
      else await abortable(signal, () => (this.#reading ??= this.#read()));
    }
  }

  async #read(): Promise<void> {
    try {
      await this.started();
      this.#signals = (await this.#handle.call<Signal[]>("read", {})).reverse();
    } catch (error) {
      if (!this.#ended) throw error;
    } finally {
      this.#reading = undefined;
    }
  }

  #accept(signal: Signal): void {
    if (signal[0] === "failed" || signal[0] === "end") this.close();
    if (signal[0] === "failed") throw errorOf(signal[2]);
    this.#items = this.itemsOf(signal).reverse();
    if (signal[0] === "notice") this.notify(withJson({ ...signal[2], shard: signal[1] }));
    if (signal[0] === "events" && signal[4] > 0) this.notify({ kind: "lagged", shard: signal[1], missed: signal[4] });
  }
}

/** @internal The log and the next offset of each shard of a stream, after the buffered events. */
export class Positions {
  readonly #shards = new Map<number, [string | null, bigint | null]>();

  begin(start: unknown): void {
    for (const [shard, log, at] of start as [number, string | null, bigint | null][]) {
      this.#shards.set(shard, [log, at]);
    }
  }

  follow(signal: Signal): void {
    if (signal[0] === "events") this.#shards.set(signal[1], [signal[2], signal[3]]);
    if (signal[0] === "notice" && signal[2].kind === "reset" && signal[1] !== null) {
      this.#shards.set(signal[1], [signal[2].log ?? null, signal[2].at ?? null]);
    }
  }

  /** The position before the first buffered event, as text. */
  before(unread: Event | undefined): string {
    const entries = [...this.#shards].map(([shard, [log, next]]) => {
      const at = unread?.shard === shard ? unread.offset : next;
      return log === null || at === null ? [] : [`${shard}=${at}@${log}`];
    });
    return entries.flat().join(",");
  }
}

/** Reads a stream, from `FelixClient.subscribe`. Iterate with `for await` to get each `Event`. */
export class Subscription extends Reader<Event> {
  /** The stream that is read. */
  readonly stream: string;
  readonly #positions = new Positions();

  /** @internal */
  constructor(connection: Handle, stream: string, options: SubscribeOptions) {
    const { from, position, shard } = options;
    super("subscription", { connection: connection.id, stream, start: startOf(from), position, shard }, options);
    this.stream = stream;
  }

  /** Marks the place after the events returned so far. Store it, and pass it to `subscribe` to resume. */
  get position(): string {
    return this.#positions.before(this.peek());
  }

  /** @internal */
  protected override begin(start: unknown): void {
    this.#positions.begin(start);
  }

  /** @internal */
  protected itemsOf(signal: Signal): Event[] {
    this.#positions.follow(signal);
    if (signal[0] !== "events") return [];
    const [, shard, , , , rows] = signal;
    return rows.map((row) => new Event(this.stream, shard, row));
  }
}

/** Follows the changes to a cache, from `Cache.watch`. Iterate with `for await` to get each `CacheChange`. */
export class Watch extends Reader<CacheChange> {
  readonly #cache: string;

  /** @internal */
  constructor(connection: Handle, cache: string, options: WatchOptions) {
    const { key, prefix, retained = true } = options;
    super("watch", { connection: connection.id, cache, key, prefix, retained }, options);
    this.#cache = cache;
  }

  /** @internal */
  protected itemsOf(signal: Signal): CacheChange[] {
    if (signal[0] !== "change") return [];
    const [, , key, bytes, version, expiresAtMs, retained] = signal;
    return [withJson({ cache: this.#cache, key, bytes: bytes && withJson(bytes), version, expiresAtMs, retained })];
  }
}
