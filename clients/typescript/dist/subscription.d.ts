import { asyncDispose } from "./dispose.js";
import type { Resynced } from "./position.js";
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
export declare function surviving(events: readonly Event[], { cause, at, shard }: Pick<Reset, "cause" | "at" | "shard">): Event[];
export type StreamResynced = Resynced & {
    readonly stream: string;
    readonly shard: number;
};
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
export declare class Subscription implements AsyncIterableIterator<Event, undefined> {
    #private;
    readonly stream: string;
    private readonly options;
    private readonly upstream;
    constructor(stream: string, options: SubscribeOptions, upstream: Upstream);
    /** First offset not yet delivered, of the first shard that is read; `null` while unknown or without a log. */
    get nextOffset(): number | null;
    /** The log that `nextOffset` belongs to; `null` while unknown. */
    get log(): string | null;
    /** The end of that log when the gateway last said `subscribed`; `null` without a log. */
    get liveOffset(): number | null;
    /** The shards that are read. */
    get shards(): number[];
    /** Resolves when the gateway has confirmed every shard for the first time; rejects when the subscription ends before. */
    started(): Promise<void>;
    /** Ends it; a reader sees the end after what is queued. */
    close(): void;
    next(): Promise<IteratorResult<Event, undefined>>;
    /** What `break` in a loop over this does. */
    return(): Promise<IteratorResult<Event, undefined>>;
    [Symbol.asyncIterator](): this;
    [asyncDispose](): Promise<void>;
    /** What to ask for now; counts as asked. */
    ask(shard?: number): From;
    /** The log that a shard's position belongs to. */
    logOf(shard: number): string | null;
    /** Nothing that was asked on the connection before will be answered. */
    cut(): void;
    /** The stream has this many shards now; `null` if the gateway does not say. */
    counted(shards: number | null): void;
    began(startOffset: number | null, liveOffset: number | null, log?: string | null, shard?: number): void;
    /** The log has a new generation, and nothing was lost. */
    logChanged(log: string, shard?: number): void;
    /** The gateway answered that the position is no longer in the log. */
    reset(reset: Pick<Reset, "cause" | "at">, shard?: number): void;
    receive(offset: number | null, skippedBefore: number, timeMs: number | null, bytes: Uint8Array, shard?: number): void;
    /** The gateway's refusal to subscribe, or the end of what was subscribed. */
    refused(code: string, oldest: number | null, error: Error, shard?: number): void;
    /** Ends it with an error that the reader gets after what is queued. */
    fail(error: unknown): void;
    /** Ends it with an error at once, and drops what is queued. */
    abandon(error: unknown): void;
}
