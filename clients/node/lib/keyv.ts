/**
 * A store for Keyv 5 and 6. It imports nothing from Keyv.
 *
 * @module @felix/node/keyv
 */

import { EventEmitter } from "node:events";

import { CLIENT_OPTIONS, type ClientOptions } from "./client.js";
import { type Cache, connect, FelixClient } from "./index.js";
import { DURATION_MS_MAX, TEXT } from "./kinds.js";
import { textOf } from "./printing.js";

/** How many deletes `clear` keeps in flight. */
const CLEAR_BATCH = 256;

/** Keeps Keyv's entries in a cache: `new Keyv(new KeyvFelix("sessions"))`. Each Keyv needs a store of its own. */
export class KeyvFelix extends EventEmitter {
  /** A prefix for the keys, which Keyv sets. It is not a namespace of Felix. */
  namespace: string | undefined = undefined;
  /** Read by Keyv 5, which offers `iterator` only for the dialects that it knows. */
  readonly opts = { dialect: "redis" };
  readonly #cacheName: string;
  readonly #source: FelixClient | ClientOptions;
  #ownClient: Promise<FelixClient> | undefined;
  #isKeyv5 = true;

  /** Takes a client to share, or the options with which it connects at the first call. */
  constructor(cache: string, client: FelixClient | ClientOptions = {}) {
    super();
    TEXT(cache, "cache", "KeyvFelix");
    if (!(client instanceof FelixClient)) CLIENT_OPTIONS(client, "client", "KeyvFelix");
    this.#cacheName = cache;
    this.#source = client;
  }

  /** Read by Keyv 6. With none declared, it passes lifetimes as Keyv 5 does, so a wrong local clock does no harm. */
  get capabilities(): undefined {
    this.#isKeyv5 = false;
    return undefined;
  }

  /** Resolves with a key's value, or with undefined if the key does not exist. */
  async get(key: string): Promise<string | undefined> {
    try {
      return (await (await this.#cache()).getText(this.#prefix() + key)) ?? undefined;
    } catch (error) {
      // Keyv 5 takes a failed read for a miss, and would tell no listener.
      if (this.#isKeyv5 && this.listenerCount("error") > 0) this.emit("error", error);
      throw error;
    }
  }

  /** Like `get`, for several keys. */
  async getMany(keys: readonly string[]): Promise<(string | undefined)[]> {
    return Promise.all(keys.map((key) => this.get(key)));
  }

  /** Resolves with whether a key exists. */
  async has(key: string): Promise<boolean> {
    return (await this.get(key)) !== undefined;
  }

  /** Like `has`, for several keys. */
  async hasMany(keys: readonly string[]): Promise<boolean[]> {
    return Promise.all(keys.map((key) => this.has(key)));
  }

  /** Sets a key. With `ttl`, it expires after that many milliseconds. If that fails, it deletes the key and rejects. */
  async set(key: string, value: string, ttl?: number): Promise<boolean> {
    const cache = await this.#cache();
    const ttlMs = ttl === undefined || ttl > DURATION_MS_MAX ? undefined : Math.ceil(ttl);
    const isExpired = ttlMs !== undefined && ttlMs <= 0;
    let isStored = false;
    try {
      TEXT(value, "the value from Keyv's serializer", "KeyvFelix.set");
      if (!isExpired) await cache.put(this.#prefix() + key, value, { ttlMs });
      isStored = !isExpired;
    } finally {
      // Keyv hides a failure from its caller, who would go on reading the older value.
      if (!isStored) await cache.delete(this.#prefix() + key);
    }
    return true;
  }

  /** Like `set`, for several keys. It is not atomic. */
  async setMany(entries: readonly { key: string; value: string; ttl?: number | undefined }[]): Promise<boolean[]> {
    const sets = entries.map(({ key, value, ttl }) => this.set(key, value, ttl));
    // Report a failure only once no key has its older value.
    await Promise.allSettled(sets);
    return Promise.all(sets);
  }

  /** Deletes a key, and resolves with whether it existed. */
  async delete(key: string): Promise<boolean> {
    return (await (await this.#cache()).delete(this.#prefix() + key)) !== null;
  }

  /** Deletes several keys. For Keyv 5 it resolves with whether all existed, and for Keyv 6 with an answer for each. */
  async deleteMany(keys: readonly string[]): Promise<boolean | boolean[]> {
    const deleted = await Promise.all(keys.map((key) => this.delete(key)));
    return this.#isKeyv5 ? deleted.every(Boolean) : deleted;
  }

  /** Deletes the entries of this namespace, and nothing else in the cache. It is not atomic. */
  async clear(): Promise<void> {
    const cache = await this.#cache();
    const keys: string[] = [];
    const deleteKeys = (): Promise<unknown> => Promise.all(keys.splice(0).map((key) => cache.delete(key)));
    for await (const { key } of cache.list(this.#prefix())) {
      if (keys.push(key) === CLEAR_BATCH) await deleteKeys();
    }
    await deleteKeys();
  }

  /** Yields each key and value under this store's `namespace`. */
  async *iterator(): AsyncGenerator<[string, string], void, undefined> {
    const prefix = this.#prefix();
    for await (const { key, bytes } of (await this.#cache()).list(prefix)) yield [key.slice(prefix.length), textOf(bytes)];
  }

  /** Closes the store's own client, but not a shared one. The next call connects again. */
  async disconnect(): Promise<void> {
    const connecting = this.#ownClient;
    this.#ownClient = undefined;
    // The call that began to connect reports the failure.
    await (await connecting?.catch(() => undefined))?.close();
  }

  /** The namespace is escaped, so that no prefix begins with another. */
  #prefix(): string {
    return `${encodeURIComponent(this.namespace ?? "")}::`;
  }

  async #cache(): Promise<Cache> {
    if (this.#source instanceof FelixClient) return this.#source.cache(this.#cacheName);
    this.#ownClient ??= connect(this.#source);
    const connecting = this.#ownClient;
    try {
      return (await connecting).cache(this.#cacheName);
    } catch (error) {
      if (this.#ownClient === connecting) this.#ownClient = undefined;
      throw error;
    }
  }
}
