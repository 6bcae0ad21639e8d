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
export declare class FakeStream {
    #private;
    readonly spec: StreamSpec;
    private readonly clock;
    /** The records that are kept; the first has the offset `oldest`. */
    readonly records: LogRecord[];
    oldest: number;
    next: number;
    readonly readers: Set<(record: LogRecord) => void>;
    /** Called when the log is truncated or recreated. */
    readonly interrupted: Set<() => void>;
    /** This stream, which is shard 0, and its further shards. */
    readonly shards: FakeStream[];
    /** Called when a shard is added. */
    readonly widened: Set<() => void>;
    constructor(spec: StreamSpec, clock: StoreClock);
    addShard(): FakeStream;
    get durable(): boolean;
    /** Appends and delivers; the offset, or `null` without a log. */
    append(payload: Uint8Array): number | null;
    /** Forgets what is below `oldest`. */
    trim(oldest: number): void;
    get log(): string;
    /** Loses the records from `end` on, as a power cut may. At the end of the log this is a failover that loses nothing. */
    truncate(end: number): void;
    /** Deletes the stream and creates it again. */
    recreate(): void;
    /** Why a position is no longer in the log, or `null` if it is. */
    check(log: string, offset: number): {
        cause: string;
        at: number;
    } | null;
    from(offset: number): readonly LogRecord[];
}
export interface Stored {
    readonly payload: Uint8Array;
    readonly version: number;
    readonly expiresAt: number | null;
}
export declare class FakeCache {
    #private;
    readonly spec: CacheSpec;
    private readonly clock;
    readonly entries: Map<string, Stored>;
    readonly watchers: Set<(key: string, stored: Stored | null) => void>;
    constructor(spec: CacheSpec, clock: StoreClock);
    put(key: string, payload: Uint8Array): number;
    delete(key: string): void;
    expiresInMs(stored: Stored): number | null;
}
/** The sums of one counter alias. */
export declare class FakeCounter extends Map<string, number> {
    #private;
    readonly spec: CounterSpec;
    private readonly clock;
    constructor(spec: CounterSpec, clock: StoreClock);
    /** Makes a key expire unless it has an expiry already. Returns the milliseconds left. */
    expire(key: string, ttlMs: number): number;
    delete(key: string): boolean;
}
/** Everything that one scope value has. */
export declare class FakeRoom {
    readonly streams: Map<string, FakeStream>;
    readonly caches: Map<string, FakeCache>;
    readonly counters: Map<string, FakeCounter>;
    constructor(streams: readonly StreamSpec[], caches: readonly CacheSpec[], counters: readonly CounterSpec[], clock: StoreClock);
}
