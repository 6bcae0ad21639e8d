/** What the fake gateway keeps: the streams, caches and counters of each scope. */

export interface StreamSpec {
  readonly alias: string;
  readonly actions?: readonly ("publish" | "subscribe")[];
  /** Whether it has a log (default true). */
  readonly durable?: boolean;
  readonly stampSender?: boolean;
  /** 1 by default. Pages publish to shard 0; a test appends to the others. */
  readonly shards?: number;
}

export interface CacheSpec {
  readonly alias: string;
  readonly actions?: readonly ("read" | "write" | "watch")[];
  readonly ttlS?: number;
}

export interface CounterSpec {
  readonly alias: string;
  /** Only `add` by default. */
  readonly actions?: readonly ("add" | "list" | "delete")[];
  readonly ttlS?: number;
}

export interface LogRecord {
  readonly offset: number | null;
  readonly timeMs: number;
  readonly payload: Uint8Array;
}

/** Where time comes from. */
export interface StoreClock {
  wallClock(): number;
  now(): number;
  after(ms: number, callback: () => void): () => void;
}

export class FakeStream {
  /** The records that are kept; the first has the offset `oldest`. */
  readonly records: LogRecord[] = [];
  oldest = 0;
  next = 0;
  readonly readers = new Set<(record: LogRecord) => void>();
  /** Called when the log is truncated or recreated. */
  readonly interrupted = new Set<() => void>();
  /** This stream, which is shard 0, and its further shards. */
  readonly shards: FakeStream[] = [this];
  /** Called when a shard is added. */
  readonly widened = new Set<() => void>();
  #incarnation = 1;
  /** The offset at which each generation but the first began. */
  #cuts: number[] = [];

  constructor(
    readonly spec: StreamSpec,
    private readonly clock: StoreClock,
  ) {
    while (this.shards.length < (spec.shards ?? 1)) this.addShard();
  }

  addShard(): FakeStream {
    const shard = new FakeStream({ ...this.spec, shards: 1 }, this.clock);
    this.shards.push(shard);
    for (const tell of [...this.widened]) tell();
    return shard;
  }

  get durable(): boolean {
    return this.spec.durable ?? true;
  }

  /** Appends and delivers; the offset, or `null` without a log. */
  append(payload: Uint8Array): number | null {
    const offset = this.durable ? this.next++ : null;
    const record = { offset, timeMs: this.clock.wallClock(), payload };
    if (offset !== null) this.records.push(record);
    for (const reader of [...this.readers]) reader(record);
    return offset;
  }

  /** Forgets what is below `oldest`. */
  trim(oldest: number): void {
    this.records.splice(0, Math.max(0, oldest - this.oldest));
    this.oldest = Math.max(this.oldest, oldest);
    this.next = Math.max(this.next, oldest);
  }

  get log(): string {
    return `${this.#incarnation}.${this.#cuts.length}`;
  }

  /** Loses the records from `end` on, as a power cut may. At the end of the log this is a failover that loses nothing. */
  truncate(end: number): void {
    this.next = Math.max(this.oldest, Math.min(end, this.next));
    this.records.splice(this.next - this.oldest);
    this.#cuts.push(this.next);
    for (const interrupt of [...this.interrupted]) interrupt();
  }

  /** Deletes the stream and creates it again. */
  recreate(): void {
    this.#incarnation += 1;
    this.#cuts = [];
    this.oldest = 0;
    this.truncate(0);
  }

  /** Why a position is no longer in the log, or `null` if it is. */
  check(log: string, offset: number): { cause: string; at: number } | null {
    const [incarnation, generation] = log.split(".").map(Number);
    if (incarnation !== this.#incarnation) return { cause: "recreated", at: this.oldest };
    const at = Math.min(...this.#cuts.slice(generation));
    return at < offset ? { cause: "truncated", at } : null;
  }

  from(offset: number): readonly LogRecord[] {
    return this.records.slice(Math.max(0, offset - this.oldest));
  }
}

export interface Stored {
  readonly payload: Uint8Array;
  readonly version: number;
  readonly expiresAt: number | null;
}

export class FakeCache {
  readonly entries = new Map<string, Stored>();
  readonly watchers = new Set<(key: string, stored: Stored | null) => void>();
  readonly #expiries = new Map<string, () => void>();
  #version = 0;

  constructor(
    readonly spec: CacheSpec,
    private readonly clock: StoreClock,
  ) {}

  put(key: string, payload: Uint8Array): number {
    const ttl = this.spec.ttlS === undefined ? null : this.spec.ttlS * 1000;
    const stored = { payload, version: ++this.#version, expiresAt: ttl === null ? null : this.clock.now() + ttl };
    this.#expiries.get(key)?.();
    if (ttl !== null) this.#expiries.set(key, this.clock.after(ttl, () => this.delete(key)));
    this.entries.set(key, stored);
    for (const watcher of [...this.watchers]) watcher(key, stored);
    return stored.version;
  }

  delete(key: string): void {
    this.#expiries.get(key)?.();
    this.#expiries.delete(key);
    if (!this.entries.delete(key)) return;
    for (const watcher of [...this.watchers]) watcher(key, null);
  }

  expiresInMs(stored: Stored): number | null {
    return stored.expiresAt === null ? null : Math.max(0, Math.ceil(stored.expiresAt - this.clock.now()));
  }
}

/** The sums of one counter alias. */
export class FakeCounter extends Map<string, number> {
  readonly #expiries = new Map<string, { at: number; cancel: () => void }>();

  constructor(
    readonly spec: CounterSpec,
    private readonly clock: StoreClock,
  ) {
    super();
  }

  /** Makes a key expire unless it has an expiry already. Returns the milliseconds left. */
  expire(key: string, ttlMs: number): number {
    const expiry = this.#expiries.get(key) ?? { at: this.clock.now() + ttlMs, cancel: this.clock.after(ttlMs, () => this.delete(key)) };
    this.#expiries.set(key, expiry);
    return Math.max(0, Math.ceil(expiry.at - this.clock.now()));
  }

  override delete(key: string): boolean {
    this.#expiries.get(key)?.cancel();
    this.#expiries.delete(key);
    return super.delete(key);
  }
}

/** Everything that one scope value has. */
export class FakeRoom {
  readonly streams = new Map<string, FakeStream>();
  readonly caches = new Map<string, FakeCache>();
  readonly counters = new Map<string, FakeCounter>();

  constructor(streams: readonly StreamSpec[], caches: readonly CacheSpec[], counters: readonly CounterSpec[], clock: StoreClock) {
    for (const spec of streams) this.streams.set(spec.alias, new FakeStream(spec, clock));
    for (const spec of caches) this.caches.set(spec.alias, new FakeCache(spec, clock));
    for (const spec of counters) this.counters.set(spec.alias, new FakeCounter(spec, clock));
  }
}
