/** The client: one scope over one connection that comes back by itself. */
import { encode, toBase64 } from "./bytes.js";
import { Cache, checkName, expect } from "./cache.js";
import { Connection } from "./connection.js";
import { Counter } from "./counter.js";
import { asyncDispose } from "./dispose.js";
import { Emitter } from "./emitter.js";
import { ClosedError, FelixError, UnauthorizedError, UsageError, abortReason, onAbort } from "./errors.js";
import { writePublish } from "./frame.js";
import { browserHost } from "./host.js";
import { TIMING } from "./machine.js";
import { ADDRESS, ANY, DATE, FLAG, FROM, FUNCTION, NUMBER, OBJECT, SIGNAL, TEXT, checkArgument, checkOptions, checkSignal } from "./options.js";
import { Presence } from "./presence.js";
import { FEATURES, PROTOCOL } from "./protocol.js";
import { Reads } from "./reads.js";
import { Requests, refusalError } from "./requests.js";
import { Subscription } from "./subscription.js";
import { Tokens } from "./token.js";
/** Above this many bytes in the socket nothing more is handed to it, and it is looked at again after `DRAIN_MS`. */
const BUFFERED_MAX = 1024 * 1024;
const DRAIN_MS = 20;
/** Upper bounds of the random delay before a subscription is asked for again. */
const RESUBSCRIBE_MS = 200;
const RESUBSCRIBE_MAX_MS = 10_000;
/** The most subscriptions that a gateway takes in one message. */
const RESUMED_MAX = 64;
/** The features with which a subscription follows every shard. */
const ALL_SHARDS = ["slots", "shards", "shard_counts"];
const TOKEN = { expected: "a string or a function", fits: (value) => TEXT.fits(value) || FUNCTION.fits(value) };
const HOST = { expected: "a Host; give the gateway's address as url", fits: OBJECT.fits };
function readingsOf(subscription) {
    return subscription.shards.map((shard) => [subscription, shard]);
}
export class FelixClient extends Emitter {
    scope;
    #host;
    #tokens;
    #connection;
    #requests;
    #reads;
    #url;
    #features;
    #signal;
    #hello = null;
    #subscriptions = new Map();
    #subs = new Map();
    /** The user whose subscriptions, values and writes the client holds. */
    #owner;
    /** Whether the application has set a token since the last `hello`, and so may expect another user. */
    #tokenWasSet = false;
    /** Whether the application last chose the gateway's cookie. `close` does not change it. */
    #byCookie;
    #caches = new Map();
    #presences = new Set();
    /** Cancels the retries of subscriptions, by stream and shard. */
    #later = new Map();
    #draining = null;
    #unlisten = null;
    constructor(options) {
        super();
        checkOptions("connect", options, {
            url: ADDRESS, scope: OBJECT, token: TOKEN, principal: TEXT, features: OBJECT, webSocket: FUNCTION, host: HOST, timing: OBJECT, signal: SIGNAL,
        });
        checkArgument(options.url, "url", ADDRESS);
        checkArgument(options.scope, "scope", OBJECT);
        checkName(options.scope.field, "scope field");
        checkName(options.scope.value, "scope value");
        this.scope = options.scope;
        this.#features = options.features ?? FEATURES;
        this.#url = socketUrl(options.url);
        this.#host = options.host ?? browserHost(options.webSocket);
        this.#tokens = new Tokens(this.#host, options.token);
        this.#owner = options.principal ?? null;
        this.#byCookie = options.token === undefined;
        this.#requests = new Requests({ ready: () => this.#ready(), send: (frame) => this.#connection.send(frame) });
        this.#reads = new Reads(this.#requests, (feature) => this.#connection.has(feature));
        this.#connection = new Connection(this.#host, this.#tokens, this.#url, (token) => this.#join(token), {
            objection: (hello) => this.#checkPrincipal(hello),
            ready: (hello) => this.#restore(hello),
            message: (message) => this.#message(message),
            binary: (event) => this.#event(event),
            cut: () => this.#cut(),
            forget: () => this.#forget(),
            state: (change) => this.emit("state", change),
            unauthorized: (error) => this.#unauthorized(error),
            goingAway: (afterMs) => this.emit("goingAway", { reconnectAfterMs: afterMs }),
            failed: (error) => this.emit("protocolError", error),
        }, { ...TIMING, ...options.timing });
        this.#signal = options.signal;
        if (this.#signal?.aborted === true)
            this.close();
    }
    // ---- the connection
    get state() {
        return this.#connection.state;
    }
    /** Who the gateway says we are (feature `principal`); `null` before the first connection. */
    get principal() {
        return this.#hello?.principal ?? null;
    }
    /** What the gateway granted last; `null` before the first connection. */
    get hello() {
        return this.#hello;
    }
    /**
     * Begins to connect; `connected` says when it stands. A client that waits for its next try makes it now; after `close`
     * and `unauthorized` this begins anew (but not with the text of a token that was refused).
     */
    connect() {
        if (this.#signal?.aborted === true)
            return;
        this.#requests.open();
        this.#unlisten ??= this.#listen();
        this.#connection.connect();
    }
    /** Resolves when the connection stands; rejects when it cannot without help: `UnauthorizedError`, `ClosedError`, the signal's reason. */
    connected(options = {}) {
        checkSignal("connected", options);
        const { signal } = options;
        if (this.state === "connected")
            return Promise.resolve();
        if (this.state === "closed")
            return Promise.reject(this.#signal?.aborted === true ? abortReason(this.#signal) : new ClosedError());
        if (this.state === "unauthorized")
            return Promise.reject(new UnauthorizedError("unauthorized", "set a token first"));
        if (signal?.aborted === true)
            return Promise.reject(abortReason(signal));
        return new Promise((resolve, reject) => {
            const ending = new AbortController();
            const done = (settle) => {
                ending.abort();
                settle();
            };
            const listening = { signal: ending.signal };
            this.on("hello", () => done(resolve), listening);
            this.on("unauthorized", (error) => done(() => reject(error)), listening);
            this.on("state", ({ to }) => { if (to === "closed")
                done(() => reject(signal?.aborted === true ? abortReason(signal) : new ClosedError())); }, listening);
            signal?.addEventListener("abort", () => done(() => reject(abortReason(signal))), listening);
        });
    }
    /** Another token, or another way to get them. After `unauthorized`, `connect` works again; a connection that stands is renewed. */
    setToken(token) {
        this.#tokenWasSet = true;
        this.#byCookie = token === undefined;
        this.#tokens.replace(token);
        this.#connection.tokenSet();
    }
    /** Tells the gateway to forget the session, then forgets it here: token, subscriptions, caches, what waits. A sign-in by cookie ends in every tab, even offline. */
    signOut() {
        for (const presence of [...this.#presences])
            void presence.leave();
        if (this.#connection.has("refresh"))
            this.#connection.send('{"type":"sign_out"}');
        if (this.#byCookie)
            this.#host.signOut?.(this.#route("/auth/session"));
        this.close();
    }
    /** Ends everything of this session. `setToken` and `connect` begin another, in which nothing of this one is left. */
    close() {
        this.#unlisten?.();
        this.#unlisten = null;
        // Already closed is no change of state, and a token that was set since is forgotten all the same.
        if (this.state === "closed")
            this.#forget();
        else
            this.#connection.close();
    }
    async [asyncDispose]() {
        await Promise.all([...this.#presences].map((presence) => presence.leave()));
        this.close();
    }
    // ---- streams
    /** Records of every shard of `stream`, each once, over any number of connections: iterate it, or pass `onEvent`. One at a time for each stream. */
    subscribe(stream, options = {}) {
        checkArgument(stream, "stream", TEXT);
        checkOptions("subscribe", options, { from: FROM, position: TEXT, shard: NUMBER, signal: SIGNAL, onEvent: FUNCTION });
        if (this.#subscriptions.has(stream))
            throw new UsageError(`\`${stream}\` is subscribed already; close that subscription first`);
        if (this.state === "closed")
            throw new ClosedError();
        const subscription = new Subscription(stream, options, {
            subscribe: (one, shard = 0) => this.#subscribe([[one, shard]]),
            subscribeLater: (one, failures, shard = 0) => this.#subscribeLater([one, shard], failures),
            lagged: (event) => this.emit("lagged", event),
            trimmed: (event) => this.emit("trimmed", event),
            reset: (event) => this.emit("reset", event),
            resynced: (event) => this.emit("resynced", event),
            closed: (one) => this.#closed(one),
        });
        if (options.signal?.aborted === true)
            return subscription;
        this.#subscriptions.set(stream, subscription);
        this.#subscribe(readingsOf(subscription));
        return subscription;
    }
    /**
     * Publishes one record; resolves with its offset (`null` without a log or without `ack`). Waits while there is no
     * connection and while too much is under way. A connection cut before the answer is `OutcomeUnknownError`.
     */
    async publish(stream, payload, options = {}) {
        checkArgument(stream, "stream", TEXT);
        checkOptions("publish", options, { ack: FLAG, signal: SIGNAL });
        const bytes = encode(payload);
        const ack = options.ack ?? true;
        return this.#requests.ask({
            name: `publish ${stream}`, bytes: 64 + bytes.length, read: false, answered: ack,
            frame: (id) => {
                const index = this.#connection.has("binary") ? (this.#hello?.streams.indexOf(stream) ?? -1) : -1;
                if (index >= 0)
                    return writePublish({ stream: index, id, ack, payload: bytes });
                return JSON.stringify({ type: "publish", stream, payload: toBase64(bytes), ack, id });
            },
            take: (answer) => (answer === null ? null : expect(answer, "ack").offset),
        }, options.signal);
    }
    /** Requests sent and not answered, and such that wait: what a page shows as "saving". */
    get pending() {
        return this.#requests.inFlight + this.#requests.waiting;
    }
    /** One page of a log (feature `read`). Throws `TrimmedError` when `from` is gone. */
    async read(stream, options) {
        checkArgument(stream, "stream", TEXT);
        checkOptions("read", options, { from: NUMBER, end: NUMBER, max: NUMBER, shard: NUMBER, signal: SIGNAL });
        return this.#reads.read(stream, options);
    }
    /** The state that commits wrote under `key` (feature `state`). */
    async stateOf(stream, key, options = {}) {
        checkArgument(stream, "stream", TEXT);
        checkArgument(key, "key", TEXT);
        checkOptions("stateOf", options, { entity: TEXT, signal: SIGNAL });
        return this.#reads.state(stream, key, options);
    }
    /** First offset written at `at` or later; `null` when there is none yet (feature `time`). A stream of several shards requires `shard`. */
    async offsetForTime(stream, at, options = {}) {
        checkArgument(stream, "stream", TEXT);
        checkArgument(at, "at", DATE);
        checkOptions("offsetForTime", options, { shard: NUMBER, signal: SIGNAL });
        return this.#reads.offsetForTime(stream, at, options);
    }
    // ---- caches, counters, presence
    cache(alias) {
        checkArgument(alias, "alias", TEXT);
        let cache = this.#caches.get(alias);
        if (cache === undefined) {
            const upstream = {
                requests: this.#requests,
                has: (feature) => this.#connection.has(feature),
                watch: (name) => this.#watch(name),
            };
            cache = new Cache(alias, upstream);
            this.#caches.set(alias, cache);
        }
        return cache;
    }
    counter(alias) {
        checkArgument(alias, "alias", TEXT);
        return new Counter(alias, this.#requests, (feature) => this.#connection.has(feature));
    }
    /** Enters the members of an expiring cache that this scope may read, write and watch. */
    presence(alias, options) {
        checkOptions("presence", options, { key: TEXT, data: ANY, signal: SIGNAL });
        const presence = new Presence(this.cache(alias), options, {
            host: this.#host,
            ttlMs: () => this.#hello?.cacheTtlMs[alias] ?? null,
            connected: () => this.#connection.sends,
            beacon: (key) => this.#beacon(alias, key),
            ended: (one) => void this.#presences.delete(one),
            refused: (error) => this.emit("writeFailed", { error, cache: alias, stream: null }),
        });
        if (options.signal?.aborted !== true)
            this.#presences.add(presence);
        return presence;
    }
    // ---- inside
    /** Ended by `close`, so that neither the page nor a signal that lives on holds a client that is over. */
    #listen() {
        const page = this.#host.listen((event) => {
            if (event === "leaving")
                for (const presence of this.#presences)
                    presence.leaving();
            if (event === "returned")
                for (const presence of this.#presences)
                    presence.enter();
        });
        const signal = onAbort(this.#signal, () => this.close());
        return () => {
            page();
            signal();
        };
    }
    #join(token) {
        return JSON.stringify({
            type: "join", protocol: PROTOCOL, features: this.#features, [this.scope.field]: this.scope.value,
            ...(token === null ? {} : { token }),
        });
    }
    #beacon(cache, key) {
        const token = this.#tokens.current;
        const body = { [this.scope.field]: this.scope.value, ...(token === null ? {} : { token }), cache, key };
        return this.#host.beacon(this.#route("/members/leave"), JSON.stringify(body));
    }
    #route(path) {
        return this.#url.replace(/^ws/, "http").replace(/\/ws$/, path);
    }
    /** Another tab can put another user's cookie in place. Nothing of one user may be sent as, or shown to, the next. */
    #checkPrincipal({ principal: to }) {
        const [from, expected] = [this.#owner, this.#tokenWasSet];
        this.#tokenWasSet = false;
        this.#owner = to;
        if (from === null || to === null || from === to)
            return null;
        const error = new UnauthorizedError("principal_changed", "another user has signed in");
        if (!expected)
            this.#owner = null;
        this.#requests.fail(error);
        for (const subscription of [...this.#subscriptions.values()])
            subscription.abandon(error);
        this.#dropHeld();
        this.emit("principalChanged", { from, to });
        return expected ? null : error;
    }
    #ready() {
        if (!this.#connection.sends)
            return false;
        if (this.#connection.buffered < BUFFERED_MAX)
            return true;
        this.#draining ??= this.#host.after(DRAIN_MS, () => {
            this.#draining = null;
            this.#requests.pump();
        });
        return false;
    }
    /** A connection stands: everything that was there before is asked for again, then what waits goes out. */
    #restore(hello) {
        this.#hello = hello;
        this.#subs = new Map();
        this.#subscribe([...this.#subscriptions.values()].flatMap(readingsOf));
        for (const cache of this.#caches.values())
            if (cache.watched)
                this.#watch(cache.alias);
        for (const presence of this.#presences)
            presence.enter();
        this.emit("hello", hello);
        this.#requests.pump();
    }
    #subscribe(readings) {
        if (this.state !== "connected")
            return;
        const positions = this.#connection.has("positions");
        const asked = readings.map(([one, shard]) => {
            this.#later.get(`${one.stream} ${shard}`)?.();
            if (!ALL_SHARDS.every((feature) => this.#connection.has(feature)))
                one.counted(null);
            const log = positions ? one.logOf(shard) : null;
            // Without a slot, the gateway encodes an event once for all browsers.
            return { stream: one.stream, from: one.ask(shard), ...(log === null ? {} : { log }), ...(shard === 0 ? {} : { shard, slot: `${shard}` }) };
        });
        while (asked.length > 1 && this.#connection.has("resume")) {
            this.#connection.send(JSON.stringify({ type: "subscribe", streams: asked.splice(0, RESUMED_MAX) }));
        }
        for (const one of asked)
            this.#connection.send(JSON.stringify({ type: "subscribe", ...one }));
    }
    #subscribeLater([subscription, shard], failures) {
        const name = `${subscription.stream} ${shard}`;
        const bound = Math.min(RESUBSCRIBE_MAX_MS, RESUBSCRIBE_MS * 2 ** Math.min(failures, 10));
        this.#later.get(name)?.();
        const cancel = this.#host.after(Math.round(bound * (0.5 + this.#host.random() / 2)), () => {
            this.#later.delete(name);
            if (subscription.shards.includes(shard))
                this.#subscribe([[subscription, shard]]);
        });
        this.#later.set(name, () => {
            this.#later.delete(name);
            cancel();
        });
    }
    #closed(subscription) {
        for (const shard of subscription.shards)
            this.#later.get(`${subscription.stream} ${shard}`)?.();
        if (this.#subscriptions.get(subscription.stream) === subscription)
            this.#subscriptions.delete(subscription.stream);
    }
    #watch(cache) {
        if (this.state === "connected")
            this.#connection.send(JSON.stringify({ type: "cache_watch", cache }));
    }
    #event(event) {
        const sub = this.#subs.get(event.sub);
        if (sub === undefined)
            return;
        this.#subscriptions.get(sub.stream)?.receive(event.offset, event.skippedBefore, event.timeMs, event.payload, sub.shard);
    }
    #message(message) {
        switch (message.type) {
            case "event":
                return this.#subscriptions.get(message.stream)?.receive(message.offset, message.skippedBefore, null, message.payload, message.shard);
            case "subscribed":
                if (message.sub !== null)
                    this.#subs.set(message.sub, { stream: message.stream, shard: message.shard ?? 0 });
                return this.#subscriptions.get(message.stream)?.began(message.startOffset, message.liveOffset, message.log, message.shard);
            case "log_changed":
                return this.#subscriptions.get(message.stream)?.logChanged(message.log, message.shard);
            case "shards":
                return this.#subscriptions.get(message.stream)?.counted(message.shards);
            case "cache_entries":
            case "cache_change":
                return this.#caches.get(message.cache)?.message(message);
            case "error":
                return this.#refused(message);
            case "hello":
            case "refreshed":
            case "going_away":
            case "unknown":
                return;
            default:
                return this.#requests.answer(message);
        }
    }
    #refused(refusal) {
        if (refusal.code === "unsupported" && refusal.id === null && refusal.stream === null && refusal.cache === null)
            return;
        if (this.#requests.refuse(refusal))
            return;
        const error = refusalError(refusal);
        const subscription = refusal.id === null && refusal.stream !== null ? this.#subscriptions.get(refusal.stream) : undefined;
        if (subscription !== undefined && refusal.reset !== undefined)
            return subscription.reset(refusal.reset, refusal.shard);
        if (subscription !== undefined)
            return subscription.refused(refusal.code, refusal.oldest, error, refusal.shard);
        if (refusal.code === "watch_failed" && refusal.cache !== null)
            return this.#watchLater(refusal.cache);
        this.emit("writeFailed", { error, cache: refusal.cache, stream: refusal.stream });
    }
    #watchLater(cache) {
        this.#host.after(Math.round(RESUBSCRIBE_MS * (1 + this.#host.random())), () => {
            if (this.#caches.get(cache)?.watched === true)
                this.#watch(cache);
        });
    }
    #cut() {
        for (const cancel of [...this.#later.values()])
            cancel();
        for (const subscription of this.#subscriptions.values())
            subscription.cut();
        this.#requests.cut();
    }
    #unauthorized(error) {
        this.#requests.fail(error);
        this.emit("unauthorized", error);
    }
    #forget() {
        this.#tokens.replace(undefined);
        this.#connection.tokenSet();
        this.#owner = null;
        this.#dropHeld();
        this.#draining?.();
        this.#draining = null;
        this.#requests.forget();
    }
    #dropHeld() {
        this.#hello = null;
        this.#subs = new Map();
        for (const presence of [...this.#presences])
            presence.end();
        for (const subscription of [...this.#subscriptions.values()])
            subscription.close();
        this.#subscriptions.clear();
        for (const cache of this.#caches.values())
            cache.forget();
        this.#caches.clear();
    }
}
/** A client that begins to connect at once; resolves when the connection stands. `signal` gives up, and later closes it. */
export async function connect(options) {
    const client = new FelixClient(options);
    client.connect();
    try {
        await client.connected(options.signal === undefined ? {} : { signal: options.signal });
    }
    catch (error) {
        client.close();
        throw error;
    }
    return client;
}
/** `http` becomes `ws`, a path becomes an address of this page. Tokens have no place in an address. */
function socketUrl(url) {
    const base = typeof location === "undefined" ? undefined : location.href;
    let parsed;
    try {
        parsed = new URL(url, base);
    }
    catch {
        throw new UsageError(`\`${url.slice(0, 200)}\` is not an address`);
    }
    if (parsed.username !== "" || parsed.password !== "" || parsed.search !== "" || parsed.hash !== "") {
        throw new UsageError("the gateway's address has no user, query or fragment");
    }
    parsed.protocol = parsed.protocol.replace(/^http/, "ws");
    if (parsed.protocol !== "ws:" && parsed.protocol !== "wss:")
        throw new UsageError(`\`${parsed.protocol}\` is not ws or wss`);
    return parsed.href;
}
