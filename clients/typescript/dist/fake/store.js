/** What the fake gateway keeps: the streams, caches and counters of each scope. */
export class FakeStream {
    spec;
    clock;
    /** The records that are kept; the first has the offset `oldest`. */
    records = [];
    oldest = 0;
    next = 0;
    readers = new Set();
    /** Called when the log is truncated or recreated. */
    interrupted = new Set();
    /** This stream, which is shard 0, and its further shards. */
    shards = [this];
    /** Called when a shard is added. */
    widened = new Set();
    #incarnation = 1;
    /** The offset at which each generation but the first began. */
    #cuts = [];
    constructor(spec, clock) {
        this.spec = spec;
        this.clock = clock;
        while (this.shards.length < (spec.shards ?? 1))
            this.addShard();
    }
    addShard() {
        const shard = new FakeStream({ ...this.spec, shards: 1 }, this.clock);
        this.shards.push(shard);
        for (const tell of [...this.widened])
            tell();
        return shard;
    }
    get durable() {
        return this.spec.durable ?? true;
    }
    /** Appends and delivers; the offset, or `null` without a log. */
    append(payload) {
        const offset = this.durable ? this.next++ : null;
        const record = { offset, timeMs: this.clock.wallClock(), payload };
        if (offset !== null)
            this.records.push(record);
        for (const reader of [...this.readers])
            reader(record);
        return offset;
    }
    /** Forgets what is below `oldest`. */
    trim(oldest) {
        this.records.splice(0, Math.max(0, oldest - this.oldest));
        this.oldest = Math.max(this.oldest, oldest);
        this.next = Math.max(this.next, oldest);
    }
    get log() {
        return `${this.#incarnation}.${this.#cuts.length}`;
    }
    /** Loses the records from `end` on, as a power cut may. At the end of the log this is a failover that loses nothing. */
    truncate(end) {
        this.next = Math.max(this.oldest, Math.min(end, this.next));
        this.records.splice(this.next - this.oldest);
        this.#cuts.push(this.next);
        for (const interrupt of [...this.interrupted])
            interrupt();
    }
    /** Deletes the stream and creates it again. */
    recreate() {
        this.#incarnation += 1;
        this.#cuts = [];
        this.oldest = 0;
        this.truncate(0);
    }
    /** Why a position is no longer in the log, or `null` if it is. */
    check(log, offset) {
        const [incarnation, generation] = log.split(".").map(Number);
        if (incarnation !== this.#incarnation)
            return { cause: "recreated", at: this.oldest };
        const at = Math.min(...this.#cuts.slice(generation));
        return at < offset ? { cause: "truncated", at } : null;
    }
    from(offset) {
        return this.records.slice(Math.max(0, offset - this.oldest));
    }
}
export class FakeCache {
    spec;
    clock;
    entries = new Map();
    watchers = new Set();
    #expiries = new Map();
    #version = 0;
    constructor(spec, clock) {
        this.spec = spec;
        this.clock = clock;
    }
    put(key, payload) {
        const ttl = this.spec.ttlS === undefined ? null : this.spec.ttlS * 1000;
        const stored = { payload, version: ++this.#version, expiresAt: ttl === null ? null : this.clock.now() + ttl };
        this.#expiries.get(key)?.();
        if (ttl !== null)
            this.#expiries.set(key, this.clock.after(ttl, () => this.delete(key)));
        this.entries.set(key, stored);
        for (const watcher of [...this.watchers])
            watcher(key, stored);
        return stored.version;
    }
    delete(key) {
        this.#expiries.get(key)?.();
        this.#expiries.delete(key);
        if (!this.entries.delete(key))
            return;
        for (const watcher of [...this.watchers])
            watcher(key, null);
    }
    expiresInMs(stored) {
        return stored.expiresAt === null ? null : Math.max(0, Math.ceil(stored.expiresAt - this.clock.now()));
    }
}
/** The sums of one counter alias. */
export class FakeCounter extends Map {
    spec;
    clock;
    #expiries = new Map();
    constructor(spec, clock) {
        super();
        this.spec = spec;
        this.clock = clock;
    }
    /** Makes a key expire unless it has an expiry already. Returns the milliseconds left. */
    expire(key, ttlMs) {
        const expiry = this.#expiries.get(key) ?? { at: this.clock.now() + ttlMs, cancel: this.clock.after(ttlMs, () => this.delete(key)) };
        this.#expiries.set(key, expiry);
        return Math.max(0, Math.ceil(expiry.at - this.clock.now()));
    }
    delete(key) {
        this.#expiries.get(key)?.cancel();
        this.#expiries.delete(key);
        return super.delete(key);
    }
}
/** Everything that one scope value has. */
export class FakeRoom {
    streams = new Map();
    caches = new Map();
    counters = new Map();
    constructor(streams, caches, counters, clock) {
        for (const spec of streams)
            this.streams.set(spec.alias, new FakeStream(spec, clock));
        for (const spec of caches)
            this.caches.set(spec.alias, new FakeCache(spec, clock));
        for (const spec of counters)
            this.counters.set(spec.alias, new FakeCounter(spec, clock));
    }
}
