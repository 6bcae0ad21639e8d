/** One subscription: follows every shard, survives reconnects, delivers each offset once, and keeps a bounded queue for a reader that is slow. */
import { json, text } from "./bytes.js";
import { asyncDispose } from "./dispose.js";
import { ClosedError, UsageError, abortReason, guarded, onAbort } from "./errors.js";
import { begin, judge, subscribed, trimmed, wanted } from "./position.js";
class ReceivedEvent {
    stream;
    shard;
    offset;
    timeMs;
    bytes;
    position;
    constructor(stream, shard, offset, timeMs, bytes, position) {
        this.stream = stream;
        this.shard = shard;
        this.offset = offset;
        this.timeMs = timeMs;
        this.bytes = bytes;
        this.position = position;
    }
    text() {
        return text(this.bytes);
    }
    json() {
        return json(this.bytes);
    }
}
/** The events that are still in the log after a reset. */
export function surviving(events, { cause, at, shard }) {
    return events.filter((event) => event.shard !== shard || (cause === "truncated" && event.offset !== null && event.offset < at));
}
/** The state of one shard of a subscription. */
class Cursor {
    log;
    position;
    /** Requests whose `subscribed` is still to come; events before it belong to the one replaced. */
    asked = 0;
    failures = 0;
    /** Records were left upstream because the reader is slow. */
    behind = false;
    live = null;
    constructor(from, log = null) {
        this.log = log;
        this.position = begin(from);
    }
    /** Reads one shard's part of an event's `position`. */
    static parse(part) {
        if (part === "live" || part === "earliest")
            return new Cursor(part);
        const [, offset, log = null] = /^(\d+)(?:@(\d+\.\d+))?$/.exec(part) ?? [];
        if (Number.isSafeInteger(Number(offset)))
            return new Cursor(Number(offset), log);
        throw new UsageError("`position` must be the `position` of an event, such as \"1000@7.2\"");
    }
    toString() {
        const { next, from } = this.position;
        if (next === null)
            return from === "earliest" ? from : "live";
        return this.log === null ? `${next}` : `${next}@${this.log}`;
    }
}
/** Events and bytes that wait for a slow reader. */
const QUEUE_MAX = 4_096;
const QUEUE_BYTES_MAX = 8 * 1024 * 1024;
/** Bounds what a shard count can make the client ask for. A gateway refuses far fewer, which ends the subscription. */
const SHARDS_MAX = 4_096;
export class Subscription {
    stream;
    options;
    upstream;
    /** By shard, in ascending order. */
    #cursors = new Map();
    #first;
    /** Whether the gateway has said how many shards there are, or never will. */
    #counted;
    #queue = [];
    #queueBytes = 0;
    #waiters = [];
    #end = null;
    #started = false;
    #ready = [];
    #unlisten;
    constructor(stream, options, upstream) {
        this.stream = stream;
        this.options = options;
        this.upstream = upstream;
        const { signal, shard = null } = options;
        const stored = options.position?.split(",").map(Cursor.parse) ?? [];
        if (shard !== null && stored.length > 1)
            throw new UsageError("this `position` covers several shards; leave out `shard`");
        this.#counted = shard !== null;
        this.#first = stored[0] ?? new Cursor(options.from ?? "live");
        this.#cursors.set(shard ?? 0, this.#first);
        for (const [other, cursor] of stored.entries())
            if (other > 0)
                this.#cursors.set(other, cursor);
        this.#unlisten = onAbort(signal, (reason) => this.fail(reason));
        if (signal?.aborted === true)
            this.fail(abortReason(signal));
    }
    /** First offset not yet delivered, of the first shard that is read; `null` while unknown or without a log. */
    get nextOffset() {
        return this.#first.position.next;
    }
    /** The log that `nextOffset` belongs to; `null` while unknown. */
    get log() {
        return this.#first.log;
    }
    /** The end of that log when the gateway last said `subscribed`; `null` without a log. */
    get liveOffset() {
        return this.#first.live;
    }
    /** The shards that are read. */
    get shards() {
        return [...this.#cursors.keys()];
    }
    /** Resolves when the gateway has confirmed every shard for the first time; rejects when the subscription ends before. */
    async started() {
        if (!this.#started && this.#end === null)
            await new Promise((resolve) => this.#ready.push(resolve));
        if (this.#end !== null && this.#end !== "done")
            throw this.#end.error;
        if (!this.#started)
            throw new ClosedError("the subscription ended before it began");
    }
    /** Ends it; a reader sees the end after what is queued. */
    close() {
        this.#finish("done");
    }
    async next() {
        const event = this.#queue.shift();
        if (event !== undefined) {
            this.#queueBytes -= event.bytes.length;
            if (this.#queue.length === 0)
                this.#catchUp();
            return { done: false, value: event };
        }
        if (this.#end === "done")
            return { done: true, value: undefined };
        if (this.#end !== null)
            throw this.#end.error;
        return new Promise((resolve, reject) => this.#waiters.push({ resolve, reject }));
    }
    /** What `break` in a loop over this does. */
    async return() {
        this.close();
        return { done: true, value: undefined };
    }
    [Symbol.asyncIterator]() {
        return this;
    }
    async [asyncDispose]() {
        this.close();
    }
    // ---- what the client tells
    /** What to ask for now; counts as asked. */
    ask(shard = 0) {
        const cursor = this.#cursors.get(shard) ?? this.#first;
        cursor.asked += 1;
        cursor.behind = false;
        return wanted(cursor.position);
    }
    /** The log that a shard's position belongs to. */
    logOf(shard) {
        return this.#cursors.get(shard)?.log ?? null;
    }
    /** Nothing that was asked on the connection before will be answered. */
    cut() {
        for (const cursor of this.#cursors.values()) {
            cursor.asked = 0;
            cursor.behind = false;
        }
    }
    /** The stream has this many shards now; `null` if the gateway does not say. */
    counted(shards) {
        if ((this.options.shard ?? null) !== null || this.#end !== null)
            return;
        // A shard that is newer than the subscription, or than its stored position, is read from its start.
        const from = this.#counted || typeof this.options.position === "string" ? "earliest" : (this.options.from ?? "live");
        this.#counted = true;
        if (shards === null)
            return this.#checkStarted();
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
    began(startOffset, liveOffset, log = null, shard = 0) {
        const cursor = this.#answered(shard);
        if (cursor === null)
            return;
        cursor.failures = 0;
        cursor.live = liveOffset;
        cursor.log = log;
        const { position, resynced } = subscribed(cursor.position, startOffset, liveOffset);
        cursor.position = position;
        this.#checkStarted();
        if (resynced !== null)
            this.upstream.resynced({ ...resynced, stream: this.stream, shard });
    }
    /** The log has a new generation, and nothing was lost. */
    logChanged(log, shard = 0) {
        const cursor = this.#cursors.get(shard);
        if (cursor?.asked === 0)
            cursor.log = log;
    }
    /** The gateway answered that the position is no longer in the log. */
    reset(reset, shard = 0) {
        const cursor = this.#answered(shard);
        if (cursor === null)
            return;
        const from = cursor.position.next;
        cursor.position = trimmed(cursor.position, reset.at);
        cursor.log = null;
        this.#discard({ ...reset, stream: this.stream, shard, from });
        // The listener may have closed the subscription.
        if (this.#end === null)
            this.upstream.subscribe(this, shard);
    }
    receive(offset, skippedBefore, timeMs, bytes, shard = 0) {
        const cursor = this.#cursors.get(shard);
        if (this.#end !== null || cursor?.asked !== 0)
            return;
        if (cursor.behind && offset !== null)
            return;
        const judged = judge(cursor.position, offset, skippedBefore);
        if (judged.kind === "duplicate")
            return;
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
        if (lost > 0)
            this.upstream.lagged({ stream, shard, from, missed: lost });
        const position = offset === null ? undefined : [...this.#cursors.values()].join();
        this.#deliver(new ReceivedEvent(stream, shard, offset, timeMs, bytes, position));
    }
    /** The gateway's refusal to subscribe, or the end of what was subscribed. */
    refused(code, oldest, error, shard = 0) {
        const cursor = this.#answered(shard, code === "subscription_ended" ? 0 : 1);
        if (cursor === null)
            return;
        if (code === "trimmed" && oldest !== null)
            return this.#trimmed(cursor, shard, oldest);
        if (code === "bad_request" || code === "past_end" || code === "unsupported" || code === "forbidden")
            return this.fail(error);
        cursor.failures += 1;
        this.upstream.subscribeLater(this, cursor.failures, shard);
    }
    /** Ends it with an error that the reader gets after what is queued. */
    fail(error) {
        this.#finish({ error });
    }
    /** Ends it with an error at once, and drops what is queued. */
    abandon(error) {
        this.#queue = [];
        this.fail(error);
    }
    // ---- inside
    /** Counts an answer. Returns the shard's cursor, unless a newer request has an answer of its own coming. */
    #answered(shard, answers = 1) {
        const cursor = this.#cursors.get(shard);
        if (cursor === undefined || this.#end !== null)
            return null;
        cursor.asked = Math.max(0, cursor.asked - answers);
        return cursor.asked === 0 ? cursor : null;
    }
    #checkStarted() {
        this.#started ||= this.#counted && [...this.#cursors.values()].every(({ position }) => position.begun);
        if (this.#started)
            for (const ready of this.#ready.splice(0))
                ready();
    }
    #discard(reset) {
        this.#queue = surviving(this.#queue, reset);
        this.#queueBytes = this.#queue.reduce((sum, event) => sum + event.bytes.length, 0);
        this.upstream.reset?.(reset);
        // Only a reader that empties the queue restarts the shards that are behind, and this may have emptied it.
        if (this.#queue.length === 0)
            this.#catchUp(reset.shard);
    }
    #trimmed(cursor, shard, oldest) {
        const from = cursor.position.next;
        const silent = cursor.position.from === "earliest" && !cursor.position.begun;
        cursor.position = trimmed(cursor.position, oldest);
        if (!silent)
            this.upstream.trimmed({ stream: this.stream, shard, from, oldest });
        this.upstream.subscribe(this, shard);
    }
    #fits(bytes) {
        return this.#queue.length < QUEUE_MAX && this.#queueBytes + bytes <= QUEUE_BYTES_MAX;
    }
    /** Drops the oldest of what waits (there is no log to get it from again); the number dropped. */
    #makeRoom(bytes) {
        let dropped = 0;
        while (this.#queue.length > 0 && !this.#fits(bytes)) {
            this.#queueBytes -= this.#queue.shift()?.bytes.length ?? 0;
            dropped += 1;
        }
        return dropped;
    }
    #deliver(event) {
        const { onEvent } = this.options;
        if (onEvent !== undefined)
            return guarded(() => onEvent(event));
        const waiter = this.#waiters.shift();
        if (waiter !== undefined)
            return waiter.resolve({ done: false, value: event });
        this.#queue.push(event);
        this.#queueBytes += event.bytes.length;
    }
    #catchUp(except) {
        for (const [shard, cursor] of this.#cursors) {
            if (!cursor.behind || shard === except || this.#end !== null)
                continue;
            cursor.behind = false;
            this.upstream.subscribe(this, shard);
        }
    }
    #finish(end) {
        if (this.#end !== null)
            return;
        this.#end = end;
        this.#unlisten();
        for (const ready of this.#ready.splice(0))
            ready();
        for (const waiter of this.#waiters.splice(0)) {
            if (end === "done")
                waiter.resolve({ done: true, value: undefined });
            else
                waiter.reject(end.error);
        }
        this.upstream.closed(this);
    }
}
