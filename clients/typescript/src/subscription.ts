/** One subscription: follows every shard, survives reconnects, delivers each offset once, and keeps a bounded queue for a reader that is slow. */
import { json, text } from "./bytes.js";
import { asyncDispose } from "./dispose.js";
import { ClosedError, UsageError, abortReason, guarded, onAbort } from "./errors.js";
import { begin, judge, subscribed, trimmed, wanted } from "./position.js";
import type { Position, Resynced } from "./position.js";
import type { From } from "./protocol.js";

/** A record as it arrived. `offset` is `null` without a log, `timeMs` when the connection does not carry times. */
export interface Event {
  readonly stream: string;
  /** Each shard has its own offsets. */
  readonly shard: number;
  readonly offset: number | null;
  readonly timeMs: number | null;
  readonly bytes: Uint8Array;
  /** Where to resume after this record, on every shard: store it, and pass it to `subscribe`. Undefined on an in-memory stream. */
  readonly position?: string | undefined;
  /** The payload as UTF-8; throws on other bytes. */
  text(): string;
  /** The payload as JSON that nobody checked yet; throws on other bytes. */
  json(): unknown;
}

class ReceivedEvent implements Event {
  constructor(
    readonly stream: string,
    readonly shard: number,
    readonly offset: number | null,
    readonly timeMs: number | null,
    readonly bytes: Uint8Array,
    readonly position: string | undefined,
  ) {}

  text(): string {
    return text(this.bytes);
  }

  json(): unknown {
    return json(this.bytes);
  }
}

/** Records were lost (in memory), or come later because the reader is slow (durable; `missed` is 0). */
export interface Lagged {
  readonly stream: string;
  readonly shard: number;
  readonly from: number | null;
  readonly missed: number;
}

/** Retention was faster than we: everything below `oldest` is gone. Reading goes on at `oldest`. */
export interface Trimmed {
  readonly stream: string;
  readonly shard: number;
  readonly from: number | null;
  readonly oldest: number;
}

/** Records that were delivered are no longer in the log. Reading continues at `at`, so offsets repeat with other records. */
export interface Reset {
  readonly stream: string;
  /** The shard whose records are gone. Each shard has its own reset. */
  readonly shard: number;
  /** `truncated`: the records from `at` on are gone. `recreated`: all are. */
  readonly cause: string;
  readonly from: number | null;
  readonly at: number;
}

/** The events that are still in the log after a reset. */
export function surviving(events: readonly Event[], { cause, at, shard }: Pick<Reset, "cause" | "at" | "shard">): Event[] {
  return events.filter((event) => event.shard !== shard || (cause === "truncated" && event.offset !== null && event.offset < at));
}

/** The state of one shard of a subscription. */
class Cursor {
  position: Position;
  /** Requests whose `subscribed` is still to come; events before it belong to the one replaced. */
  asked = 0;
  failures = 0;
  /** Records were left upstream because the reader is slow. */
  behind = false;
  live: number | null = null;

  constructor(from: From | "earliest", public log: string | null = null) {
    this.position = begin(from);
  }

  /** Reads one shard's part of an event's `position`. */
  static parse(part: string): Cursor {
    if (part === "live" || part === "earliest") return new Cursor(part);
    const [, offset, log = null] = /^(\d+)(?:@(\d+\.\d+))?$/.exec(part) ?? [];
    if (Number.isSafeInteger(Number(offset))) return new Cursor(Number(offset), log);
    throw new UsageError("`position` must be the `position` of an event, such as \"1000@7.2\"");
  }

  toString(): string {
    const { next, from } = this.position;
    if (next === null) return from === "earliest" ? from : "live";
    return this.log === null ? `${next}` : `${next}@${this.log}`;
  }
}

export type StreamResynced = Resynced & { readonly stream: string; readonly shard: number };

/** What a subscription needs of its client. */
export interface Upstream {
  /** Asks the gateway for `stream` from where it stands, when there is a connection. */
  subscribe(subscription: Subscription, shard?: number): void;
  /** The same after `ms`. */
  subscribeLater(subscription: Subscription, failures: number, shard?: number): void;
  lagged(event: Lagged): void;
  trimmed(event: Trimmed): void;
  reset?(event: Reset): void;
  resynced(event: StreamResynced): void;
  closed(subscription: Subscription): void;
}

/** Events and bytes that wait for a slow reader. */
const QUEUE_MAX = 4_096;
const QUEUE_BYTES_MAX = 8 * 1024 * 1024;
/** Bounds what a shard count can make the client ask for. A gateway refuses far fewer, which ends the subscription. */
const SHARDS_MAX = 4_096;

interface Waiter {
  resolve(result: IteratorResult<Event, undefined>): void;
  reject(error: unknown): void;
}

export interface SubscribeOptions {
  /** Where to begin: what is new (default), the oldest record there is, or the first offset wanted of a single shard. */
  readonly from?: From | "earliest";
  /** Resumes at the stored `position` of an event, instead of `from`. Unlike an offset, it lets the broker detect a reset. */
  readonly position?: string | null | undefined;
  /** Reads only this shard, instead of all. */
  readonly shard?: number;
  readonly signal?: AbortSignal;
  /** Called for each record at once, in order; the subscription is then not to be iterated. */
  readonly onEvent?: (event: Event) => void;
}

export class Subscription implements AsyncIterableIterator<Event, undefined> {
  /** By shard, in ascending order. */
  readonly #cursors = new Map<number, Cursor>();
  readonly #first: Cursor;
  /** Whether the gateway has said how many shards there are, or never will. */
  #counted: boolean;
  #queue: Event[] = [];
  #queueBytes = 0;
  #waiters: Waiter[] = [];
  #end: { readonly error: unknown } | "done" | null = null;
  #started = false;
  #ready: (() => void)[] = [];
  readonly #unlisten: () => void;

  constructor(
    readonly stream: string,
    private readonly options: SubscribeOptions,
    private readonly upstream: Upstream,
  ) {
    const { signal, shard = null } = options;
    const stored = options.position?.split(",").map(Cursor.parse) ?? [];
    if (shard !== null && stored.length > 1) throw new UsageError("this `position` covers several shards; leave out `shard`");
    this.#counted = shard !== null;
    this.#first = stored[0] ?? new Cursor(options.from ?? "live");
    this.#cursors.set(shard ?? 0, this.#first);
    for (const [other, cursor] of stored.entries()) if (other > 0) this.#cursors.set(other, cursor);
    this.#unlisten = onAbort(signal, (reason) => this.fail(reason));
    if (signal?.aborted === true) this.fail(abortReason(signal));
  }

  /** First offset not yet delivered, of the first shard that is read; `null` while unknown or without a log. */
  get nextOffset(): number | null {
    return this.#first.position.next;
  }

  /** The log that `nextOffset` belongs to; `null` while unknown. */
  get log(): string | null {
    return this.#first.log;
  }

  /** The end of that log when the gateway last said `subscribed`; `null` without a log. */
  get liveOffset(): number | null {
    return this.#first.live;
  }

  /** The shards that are read. */
  get shards(): number[] {
    return [...this.#cursors.keys()];
  }

  /** Resolves when the gateway has confirmed every shard for the first time; rejects when the subscription ends before. */
  async started(): Promise<void> {
    if (!this.#started && this.#end === null) await new Promise<void>((resolve) => this.#ready.push(resolve));
    if (this.#end !== null && this.#end !== "done") throw this.#end.error;
    if (!this.#started) throw new ClosedError("the subscription ended before it began");
  }

  /** Ends it; a reader sees the end after what is queued. */
  close(): void {
    this.#finish("done");
  }

  async next(): Promise<IteratorResult<Event, undefined>> {
    const event = this.#queue.shift();
    if (event !== undefined) {
      this.#queueBytes -= event.bytes.length;
      if (this.#queue.length === 0) this.#catchUp();
      return { done: false, value: event };
    }
    if (this.#end === "done") return { done: true, value: undefined };
    if (this.#end !== null) throw this.#end.error;
    return new Promise((resolve, reject) => this.#waiters.push({ resolve, reject }));
  }

  /** What `break` in a loop over this does. */
  async return(): Promise<IteratorResult<Event, undefined>> {
    this.close();
    return { done: true, value: undefined };
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  async [asyncDispose](): Promise<void> {
    this.close();
  }

  // ---- what the client tells

  /** What to ask for now; counts as asked. */
  ask(shard = 0): From {
    const cursor = this.#cursors.get(shard) ?? this.#first;
    cursor.asked += 1;
    cursor.behind = false;
    return wanted(cursor.position);
  }

  /** The log that a shard's position belongs to. */
  logOf(shard: number): string | null {
    return this.#cursors.get(shard)?.log ?? null;
  }

  /** Nothing that was asked on the connection before will be answered. */
  cut(): void {
    for (const cursor of this.#cursors.values()) {
      cursor.asked = 0;
      cursor.behind = false;
    }
  }

  /** The stream has this many shards now; `null` if the gateway does not say. */
  counted(shards: number | null): void {
    if ((this.options.shard ?? null) !== null || this.#end !== null) return;
    // A shard that is newer than the subscription, or than its stored position, is read from its start.
    const from = this.#counted || typeof this.options.position === "string" ? "earliest" : (this.options.from ?? "live");
    this.#counted = true;
    if (shards === null) return this.#checkStarted();
    if (shards > 1 && typeof from === "number" && from > 0) {
      return this.fail(new UsageError(`\`${this.stream}\` has ${shards} shards, each with its own offsets; give \`position\` instead of an offset, or a \`shard\``));
    }
    // Only a stream that was recreated has fewer shards.
    for (const [shard, { position }] of [...this.#cursors].slice(Math.max(1, shards))) {
      this.#cursors.delete(shard);
      this.#discard({ stream: this.stream, shard, cause: "recreated", from: position.next, at: 0 });
    }
    for (let shard = this.#cursors.size; shard < Math.min(shards, SHARDS_MAX) && this.#end === null; shard += 1) {
      this.#cursors.set(shard, new Cursor(from));
      this.upstream.subscribe(this, shard);
    }
    this.#checkStarted();
  }

  began(startOffset: number | null, liveOffset: number | null, log: string | null = null, shard = 0): void {
    const cursor = this.#answered(shard);
    if (cursor === null) return;
    cursor.failures = 0;
    cursor.live = liveOffset;
    cursor.log = log;
    const { position, resynced } = subscribed(cursor.position, startOffset, liveOffset);
    cursor.position = position;
    this.#checkStarted();
    if (resynced !== null) this.upstream.resynced({ ...resynced, stream: this.stream, shard });
  }

  /** The log has a new generation, and nothing was lost. */
  logChanged(log: string, shard = 0): void {
    const cursor = this.#cursors.get(shard);
    if (cursor?.asked === 0) cursor.log = log;
  }

  /** The gateway answered that the position is no longer in the log. */
  reset(reset: Pick<Reset, "cause" | "at">, shard = 0): void {
    const cursor = this.#answered(shard);
    if (cursor === null) return;
    const from = cursor.position.next;
    cursor.position = trimmed(cursor.position, reset.at);
    cursor.log = null;
    this.#discard({ ...reset, stream: this.stream, shard, from });
    // The listener may have closed the subscription.
    if (this.#end === null) this.upstream.subscribe(this, shard);
  }

  receive(offset: number | null, skippedBefore: number, timeMs: number | null, bytes: Uint8Array, shard = 0): void {
    const cursor = this.#cursors.get(shard);
    if (this.#end !== null || cursor?.asked !== 0) return;
    if (cursor.behind && offset !== null) return;
    const judged = judge(cursor.position, offset, skippedBefore);
    if (judged.kind === "duplicate") return;
    if (judged.kind === "again") {
      cursor.position = judged.position;
      return this.upstream.subscribe(this, shard);
    }
    const { stream } = this;
    const from = cursor.position.next;
    if (!this.#fits(bytes.length) && offset !== null) {
      cursor.behind = true;
      return this.upstream.lagged({ stream, shard, from, missed: 0 });
    }
    cursor.position = judged.position;
    const lost = judged.lost + this.#makeRoom(bytes.length);
    if (lost > 0) this.upstream.lagged({ stream, shard, from, missed: lost });
    const position = offset === null ? undefined : [...this.#cursors.values()].join();
    this.#deliver(new ReceivedEvent(stream, shard, offset, timeMs, bytes, position));
  }

  /** The gateway's refusal to subscribe, or the end of what was subscribed. */
  refused(code: string, oldest: number | null, error: Error, shard = 0): void {
    const cursor = this.#answered(shard, code === "subscription_ended" ? 0 : 1);
    if (cursor === null) return;
    if (code === "trimmed" && oldest !== null) return this.#trimmed(cursor, shard, oldest);
    if (code === "bad_request" || code === "past_end" || code === "unsupported" || code === "forbidden") return this.fail(error);
    cursor.failures += 1;
    this.upstream.subscribeLater(this, cursor.failures, shard);
  }

  /** Ends it with an error that the reader gets after what is queued. */
  fail(error: unknown): void {
    this.#finish({ error });
  }

  /** Ends it with an error at once, and drops what is queued. */
  abandon(error: unknown): void {
    this.#queue = [];
    this.fail(error);
  }

  // ---- inside

  /** Counts an answer. Returns the shard's cursor, unless a newer request has an answer of its own coming. */
  #answered(shard: number, answers = 1): Cursor | null {
    const cursor = this.#cursors.get(shard);
    if (cursor === undefined || this.#end !== null) return null;
    cursor.asked = Math.max(0, cursor.asked - answers);
    return cursor.asked === 0 ? cursor : null;
  }

  #checkStarted(): void {
    this.#started ||= this.#counted && [...this.#cursors.values()].every(({ position }) => position.begun);
    if (this.#started) for (const ready of this.#ready.splice(0)) ready();
  }

  #discard(reset: Reset): void {
    this.#queue = surviving(this.#queue, reset);
    this.#queueBytes = this.#queue.reduce((sum, event) => sum + event.bytes.length, 0);
    this.upstream.reset?.(reset);
    // Only a reader that empties the queue restarts the shards that are behind, and this may have emptied it.
    if (this.#queue.length === 0) this.#catchUp(reset.shard);
  }

  #trimmed(cursor: Cursor, shard: number, oldest: number): void {
    const from = cursor.position.next;
    const silent = cursor.position.from === "earliest" && !cursor.position.begun;
    cursor.position = trimmed(cursor.position, oldest);
    if (!silent) this.upstream.trimmed({ stream: this.stream, shard, from, oldest });
    this.upstream.subscribe(this, shard);
  }

  #fits(bytes: number): boolean {
    return this.#queue.length < QUEUE_MAX && this.#queueBytes + bytes <= QUEUE_BYTES_MAX;
  }

  /** Drops the oldest of what waits (there is no log to get it from again); the number dropped. */
  #makeRoom(bytes: number): number {
    let dropped = 0;
    while (this.#queue.length > 0 && !this.#fits(bytes)) {
      this.#queueBytes -= this.#queue.shift()?.bytes.length ?? 0;
      dropped += 1;
    }
    return dropped;
  }

  #deliver(event: Event): void {
    const { onEvent } = this.options;
    if (onEvent !== undefined) return guarded(() => onEvent(event));
    const waiter = this.#waiters.shift();
    if (waiter !== undefined) return waiter.resolve({ done: false, value: event });
    this.#queue.push(event);
    this.#queueBytes += event.bytes.length;
  }

  #catchUp(except?: number): void {
    for (const [shard, cursor] of this.#cursors) {
      if (!cursor.behind || shard === except || this.#end !== null) continue;
      cursor.behind = false;
      this.upstream.subscribe(this, shard);
    }
  }

  #finish(end: { readonly error: unknown } | "done"): void {
    if (this.#end !== null) return;
    this.#end = end;
    this.#unlisten();
    for (const ready of this.#ready.splice(0)) ready();
    for (const waiter of this.#waiters.splice(0)) {
      if (end === "done") waiter.resolve({ done: true, value: undefined });
      else waiter.reject(end.error);
    }
    this.upstream.closed(this);
  }
}
