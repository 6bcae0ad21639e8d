/** Connects to Felix, and publishes and subscribes. */

import { requireFunction } from "./callbacks.js";
import { abortable, Handle, onAbort, seconds } from "./calls.js";
import { kind, optionsOf } from "./checks.js";
import * as catalogue from "./catalogue.js";
import { Group } from "./group.js";
import { withSandbox } from "./isolation.js";
import { Cache, Counter, Schedule } from "./keyed.js";
import { HeldLock, type LockOptions } from "./lock.js";
import { type PatternOptions, PatternSubscription } from "./pattern.js";
import { DURATION, FLAG, SIGNAL, TEXT } from "./kinds.js";
import { withJson } from "./printing.js";
import { type Handlers, Queue, type QueueHandler, type QueueOptions, routesOf } from "./queue.js";
import { type SubscribeOptions, Subscription } from "./readers.js";
import { type BatchRecord, type CallOptions, type Integer, itemsOf, type Payload, pairs, type RecordOptions } from "./records.js";
import { traced } from "./tracing.js";
import { begin, type OnceOptions, Transaction, type TransactionOptions, type TransactOptions, transact } from "./transaction.js";
import { type Handler, type PriorityOptions, Worker } from "./worker.js";

/** An access token, or a function that returns one. The function is called again before each token expires. */
export type TokenSource = string | (() => string | Promise<string>);

/**
 * The options of `connect`.
 *
 * A setting that you leave out comes from the `FELIX_…` environment variables, and then from `felixctl`'s current
 * context.
 */
export interface ClientOptions {
  /** The path of a file with the cluster's addresses and an account's key. By default, `FELIX_CREDENTIALS` names it. */
  readonly credentials?: string | undefined;
  /** The name of the `felixctl` context, a saved set of connection settings, to use instead of the current one. */
  readonly context?: string | undefined;
  /** The `host:port` addresses of one or more brokers, as an array or separated by commas. */
  readonly brokers?: string | readonly string[] | undefined;
  /** The tenant to sign in to. */
  readonly tenant?: string | undefined;
  /** The namespace in which stream and cache names are looked up. */
  readonly namespace?: string | undefined;
  /** The access token, or a function that returns a fresh one. */
  readonly token?: TokenSource | undefined;
  /** The path of a PEM file with the certificate authorities to trust. */
  readonly caFile?: string | undefined;
  /** The name that the brokers' certificates must have, if it differs from their address. */
  readonly serverName?: string | undefined;
  /** The path of a PEM certificate to show to brokers that require one. It needs `clientKeyFile`. */
  readonly clientCertFile?: string | undefined;
  /** The path of that certificate's private key. */
  readonly clientKeyFile?: string | undefined;
  /** How long connecting and signing in to one broker may take; 10 s by default. */
  readonly connectTimeoutMs?: number | undefined;
  /** How long a call keeps trying before it fails; 30 s by default. */
  readonly requestTimeoutMs?: number | undefined;
  /** If true, no setting comes from the environment variables or the current context. */
  readonly ignoreEnvironment?: boolean | undefined;
  /** Aborting it cancels the attempt to connect, or closes the client if it is already connected. */
  readonly signal?: AbortSignal | undefined;
}

/** @internal */
export const CLIENT_OPTIONS = optionsOf<ClientOptions>({
  credentials: TEXT,
  context: TEXT,
  brokers: kind('"host:port", or an array of them', (value) => typeof value === "string" || Array.isArray(value)),
  tenant: TEXT,
  namespace: TEXT,
  token: kind("a string or a function", (value) => typeof value === "string" || typeof value === "function"),
  caFile: TEXT,
  serverName: TEXT,
  clientCertFile: TEXT,
  clientKeyFile: TEXT,
  connectTimeoutMs: DURATION,
  requestTimeoutMs: DURATION,
  ignoreEnvironment: FLAG,
  signal: SIGNAL,
});

/** The options of `FelixClient.publish`. */
export interface PublishOptions extends RecordOptions {
  /** Whether to wait until the broker has stored the record; true by default. */
  readonly ack?: boolean | undefined;
  /** The shard, in place of the one that the key picks. */
  readonly shard?: number | undefined;
}

/** The options of `FelixClient.publishBatch`. */
export interface BatchOptions extends RecordOptions {
  /** Makes the call throw `ConflictError` unless the first record gets exactly this offset. */
  readonly atOffset?: Integer | undefined;
  /** The shard to publish to. Records with different keys need it, unless `atOffset` is set and they share a shard. */
  readonly shard?: number | undefined;
}

/** The options of `FelixClient.commit`. */
export interface CommitOptions extends CallOptions {
  /** The keys of the entity's state to set. Null deletes a key. */
  readonly state?: Readonly<Record<string, Payload | null>> | undefined;
  /** Makes the call throw `ConflictError` unless these keys have these versions. */
  readonly ifVersions?: Readonly<Record<string, Integer | null>> | undefined;
  /** An idempotency key: repeating a commit with the same one writes nothing new. */
  readonly once?: Payload | undefined;
}

/** One key of an entity's state, as returned by `FelixClient.stateOf`. */
export interface StateValue {
  /** The value, or null if the key is not set. */
  readonly bytes: Uint8Array | null;
  /** The offset of the commit that wrote the value. Pass it in `ifVersions`. */
  readonly version: bigint | null;
  /** The offset of the shard's latest commit. Subscribe from the next offset to see every later event. */
  readonly asOf: bigint | null;
}

/** Connects to a cluster. Without options, the settings come from the environment, as they do for `felixctl`. */
export async function connect(options: ClientOptions = {}): Promise<FelixClient> {
  CLIENT_OPTIONS(options, "options", "connect");
  return connectTo(withSandbox(options));
}

async function connectTo(options: ClientOptions): Promise<FelixClient> {
  const { context, brokers, tenant, namespace, token, signal } = options;
  const [handle, tokens] = [new Handle(), new Handle()];
  const args = {
    context,
    brokers: typeof brokers === "string" ? brokers.split(",").map((address) => address.trim()) : brokers,
    tenant,
    namespace,
    ...(typeof token === "function" ? { tokens: tokens.id } : { token }),
    credentials: options.credentials,
    ca_file: options.caFile,
    server_name: options.serverName,
    client_cert_file: options.clientCertFile,
    client_key_file: options.clientKeyFile,
    connect_timeout: seconds(options.connectTimeoutMs),
    request_timeout: seconds(options.requestTimeoutMs),
    ignore_environment: options.ignoreEnvironment,
  };
  const opened = handle.open("connection", args, signal);
  // If the client never opens, `opened` says why.
  if (typeof token === "function") serveTokens(tokens, token).catch(() => {});
  await opened;
  return new FelixClient(handle, signal);
}

async function serveTokens(tokens: Handle, provider: () => string | Promise<string>): Promise<void> {
  let answer = {};
  while (await tokens.callInBackground<boolean>("next", answer)) {
    try {
      const token = await provider();
      answer = typeof token === "string" ? { token } : {};
    } catch (error) {
      answer = { error: String(error) };
    }
  }
}

/** A connection to a cluster, from `connect`. It reconnects by itself when a broker fails. */
export class FelixClient implements AsyncDisposable {
  readonly #handle: Handle;
  readonly #forgetSignal: () => void;
  #closed: Promise<void> | undefined;

  /** @internal */
  constructor(handle: Handle, signal: AbortSignal | undefined) {
    this.#handle = handle;
    this.#forgetSignal = onAbort(signal, () => void this.close());
  }

  /**
   * Appends a record to a stream, and resolves with its offset once it is stored.
   *
   * The offset is null on an in-memory stream, and with `ack: false`. Within a shard, records are stored in the order
   * of the calls. To publish quickly, make many calls and await them afterwards.
   */
  publish(stream: string, payload: Payload, options: PublishOptions = {}): Promise<bigint | null> {
    const { key, headers, ack, shard, signal } = options;
    return this.#handle.call("publish", { stream, payload, key, headers: traced(headers), ack, shard }, signal);
  }

  /** Appends several records to one shard, either all or none, and resolves with the offset of the first. */
  publishBatch(
    stream: string,
    payloads: readonly (Payload | BatchRecord)[],
    options: BatchOptions = {},
  ): Promise<bigint | null> {
    const { key, headers, atOffset, shard, signal } = options;
    const args = { stream, payloads: itemsOf(payloads), key, headers: traced(headers), offset: atOffset, shard };
    return this.#handle.call(atOffset === undefined ? "publish" : "publish_if", args, signal);
  }

  /** Deletes a key from a compacted stream, by appending a record without a payload. Resolves with its offset. */
  publishTombstone(stream: string, key: Payload, options?: CallOptions): Promise<bigint | null> {
    return this.#handle.call("publish", { stream, key, tombstone: true }, options?.signal);
  }

  /** Opens a producer, which stores a series of records once each and in order, even when a broker fails. */
  async producer(stream: string, options?: CallOptions): Promise<Producer> {
    const handle = new Handle();
    await handle.open("producer", { connection: this.#handle.id, stream }, options?.signal);
    return new Producer(handle);
  }

  /** Starts reading a stream. Iterate over the result with `for await`. By default it delivers only new records. */
  subscribe(stream: string, options: SubscribeOptions = {}): Subscription {
    return new Subscription(this.#handle, stream, options);
  }

  /**
   * Starts reading all streams whose names match `pattern`, in which `*` stands for any text.
   *
   * Streams created later are read from their first record.
   */
  subscribePattern(pattern: string, options: PatternOptions = {}): PatternSubscription {
    return new PatternSubscription(this.#handle, pattern, options);
  }

  /**
   * Takes a lock that only one client can hold at a time. It is renewed until you release it.
   *
   * The call waits for the current holder, and throws `LockBusyError` after `waitMs`.
   */
  lock(name: string, options: LockOptions = {}): Promise<HeldLock> {
    return HeldLock.take(this.#handle, name, options);
  }

  /**
   * Creates a stream, and resolves once it can be used. The result is false if it already existed.
   *
   * It is safe to call at every start. If the stream exists and a setting that you pass differs, it throws
   * `ConflictError`.
   */
  createStream(name: string, settings: catalogue.StreamSettings = {}): Promise<boolean> {
    return catalogue.createStream(this.#handle, name, settings);
  }

  /** Creates a cache, in the same way as `createStream`. The result is false if it already existed. */
  createCache(name: string, settings: catalogue.CacheSettings = {}): Promise<boolean> {
    return catalogue.createCache(this.#handle, name, settings);
  }

  /** Lists the streams on which this client has any permission, sorted by name. */
  listStreams(options?: CallOptions): Promise<catalogue.StreamDescription[]> {
    return catalogue.listStreams(this.#handle, options?.signal);
  }

  /** Lists the caches on which this client has any permission, sorted by name. */
  listCaches(options?: CallOptions): Promise<catalogue.CacheDescription[]> {
    return this.#handle.call("catalogue.list_caches", {}, options?.signal);
  }

  /** Deletes a stream with its records and groups. Resolves with false if it did not exist. */
  deleteStream(name: string, options?: CallOptions): Promise<boolean> {
    return this.#handle.call("catalogue.delete_stream", { name }, options?.signal);
  }

  /** Deletes a cache with its values and counters. Resolves with false if it did not exist. */
  deleteCache(name: string, options?: CallOptions): Promise<boolean> {
    return this.#handle.call("catalogue.delete_cache", { name }, options?.signal);
  }

  /** Resolves with the number of shards that a stream has. */
  shards(stream: string, options?: CallOptions): Promise<number> {
    return this.#handle.call("shards", { stream }, options?.signal);
  }

  /** Finds the offset of a shard's first record written at or after a time, or null. Several shards need `shard`. */
  offsetForTime(stream: string, at: Date, options?: CallOptions & { readonly shard?: number }): Promise<bigint | null> {
    return this.#handle.call("offset_for_time", { stream, time: seconds(at), shard: options?.shard }, options?.signal);
  }

  /**
   * Publishes an event and updates an entity's state in one atomic write. Resolves with the event's offset.
   *
   * An entity is the thing that the event is about, such as one order, and it has its own keys and values.
   */
  commit(stream: string, entity: Payload, payload: Payload, options: CommitOptions = {}): Promise<bigint> {
    const { state, ifVersions, once, signal } = options;
    const args = { stream, entity, payload, state: pairs(state), if_versions: pairs(ifVersions), once };
    return this.#handle.call("entity.commit", args, signal);
  }

  /** Reads one key of the state that `commit` has stored for an entity. */
  async stateOf(stream: string, key: string, options: CallOptions & { readonly entity: Payload }): Promise<StateValue> {
    type Native = Omit<StateValue, "bytes"> & { readonly value: Uint8Array | null };
    const args = { stream, key, entity: options.entity };
    const { value, ...rest } = await this.#handle.call<Native>("entity.state", args, options.signal);
    return withJson({ bytes: value, ...rest });
  }

  /**
   * Calls `body` with a new transaction, commits it, and resolves with what `body` returned.
   *
   * After a conflict or a temporary failure it calls `body` again. If the `signal` aborts, nothing is written, unless
   * the commit had already begun.
   */
  async transact<T>(
    body: (txn: Transaction) => T | Promise<T>,
    options: TransactOptions & OnceOptions & CallOptions = {},
  ): Promise<T> {
    requireFunction(body, "the body of a transaction");
    const { signal } = options;
    const unlessAborted = async (txn: Transaction): Promise<T> => {
      signal?.throwIfAborted();
      const result = await txn.once(options, () => body(txn));
      signal?.throwIfAborted();
      return result;
    };
    return abortable(signal, () => transact(this.#handle, options, unlessAborted));
  }

  /** Begins a transaction that you commit yourself. Unlike `transact`, it is not retried after a conflict. */
  async transaction(options: TransactionOptions = {}): Promise<Transaction> {
    return new Transaction(await begin(this.#handle, { ...options, attempts: 1 }));
  }

  /** Returns an object that reads and writes the cache `name`. It does not create the cache; `createCache` does. */
  cache(name: string): Cache {
    return new Cache(this.#handle, name);
  }

  /** Returns an object that reads and changes the counters stored in `cache`. */
  counter(cache: string): Counter {
    return new Counter(this.#handle, cache);
  }

  /** Returns the consumer group `name` of a stream. The first poll or worker creates it, at the oldest record. */
  group(stream: string, name: string): Group {
    return new Group(this.#handle, { stream, group: name });
  }

  /** Returns the job queue `name`, without contacting a broker. Pass `create: true` to create it on first use. */
  queue(name: string, options: QueueOptions = {}): Queue {
    return new Queue(this.#handle, name, options);
  }

  /**
   * Returns a worker that serves several queues or groups, each with its own handler. Call its `run` to start it.
   *
   * It takes each job from the first queue or group that has one ready, unless you pass `weights`.
   */
  worker(handlers: Iterable<readonly [Queue, QueueHandler]>, options?: PriorityOptions): Worker;
  worker(handlers: Iterable<readonly [Group, Handler]>, options?: PriorityOptions): Worker;
  worker(handlers: Handlers, options?: PriorityOptions): Worker;
  worker(handlers: Handlers, options: PriorityOptions = {}): Worker {
    return new Worker(this.#handle, routesOf(this.#handle, handlers), options, { weights: options.weights });
  }

  /** Returns an object that publishes records to a stream at a later time, once or repeatedly. */
  schedule(stream: string): Schedule {
    return new Schedule(this.#handle, stream);
  }

  /** Closes the connection, after waiting up to 30 s for unfinished publishes. Its subscriptions and watches end. */
  close(): Promise<void> {
    this.#forgetSignal();
    this.#closed ??= this.#handle.call("close", {}).then(() => this.#handle.release());
    return this.#closed;
  }

  /** Calls `close` at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/**
 * Publishes a series of records to one stream, without duplicates or gaps. Get one from `FelixClient.producer`.
 *
 * It waits when a quota is used up, and stops at the first record that fails.
 */
export class Producer {
  readonly #handle: Handle;

  /** @internal */
  constructor(handle: Handle) {
    this.#handle = handle;
  }

  /** Appends a record, and resolves with its offset once it is stored. On an in-memory stream, that is null. */
  publish(payload: Payload, { key, headers, signal }: RecordOptions = {}): Promise<bigint | null> {
    return this.#handle.call("publish", { payload, key, headers: traced(headers) }, signal);
  }

  /** Appends all records or none, and resolves with the offset of the first. Their keys must belong to one shard. */
  publishBatch(payloads: readonly (Payload | BatchRecord)[], options: RecordOptions = {}): Promise<bigint | null> {
    const { key, headers, signal } = options;
    return this.#handle.call("publish", { payloads: itemsOf(payloads), key, headers: traced(headers) }, signal);
  }
}
