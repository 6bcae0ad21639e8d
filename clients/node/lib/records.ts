/** The records that subscriptions and groups deliver, and the options that calls share. */

import { fieldsAsJson, textOf } from "./printing.js";

/** A payload, key or value. A string is sent as UTF-8. */
export type Payload = string | Uint8Array | ArrayBuffer;

/** An offset, a version or a sum. A `number` must be a safe integer. Results are always `bigint`. */
export type Integer = bigint | number;

/** Where reading begins: with new records, the oldest one, an offset or a time. */
export type From = "live" | "earliest" | Integer | Date;

/** The options that most calls take. */
export interface CallOptions {
  /** Aborting it stops the wait, so `AbortSignal.timeout(500)` is a time limit. A write may still take effect. */
  readonly signal?: AbortSignal | undefined;
}

/** The options of a call that publishes a record. */
export interface RecordOptions extends CallOptions {
  /** The record's key. Records with the same key go to the same shard, and keep their order. */
  readonly key?: Payload | undefined;
  /** Named values that are stored with the record, beside its payload. */
  readonly headers?: Readonly<Record<string, Payload | null>> | undefined;
}

/**
 * A record with its own key and headers, for `publishBatch`.
 *
 * Its key replaces the batch's key, and its headers are added after the batch's headers.
 */
export interface BatchRecord extends Omit<RecordOptions, "signal"> {
  /** The record's content. */
  readonly payload: Payload;
}

/** @internal Whatever is not a list is passed on, to be rejected. */
export function itemsOf(payloads: readonly (Payload | BatchRecord)[]): unknown {
  if (!Array.isArray(payloads)) return payloads;
  return payloads.map((item: Payload | BatchRecord) => {
    if (typeof item !== "object" || item === null || !("payload" in item)) return item;
    return { payload: item.payload, key: item.key, headers: pairs(item.headers) };
  });
}

/** @internal */
export function startOf(from: From | undefined): unknown {
  if (from instanceof Date) return { time: from.getTime() / 1000 };
  return from === "live" ? "latest" : from;
}

/** @internal Whatever is not a plain object, a `Map` or `Headers` is passed on, to be rejected. */
export function pairs(fields: object | undefined): unknown {
  if (Symbol.iterator in Object(fields) && typeof fields === "object") return [...(fields as Iterable<unknown>)];
  return typeof fields === "object" && fields !== null ? Object.entries(fields) : fields;
}

type Bytes = Uint8Array;
type HeaderList = [string, Bytes | null][] | null;

/** @internal */
export type EventRow = [bigint | null, Bytes, Bytes | null, HeaderList, number | null, number, boolean];

/** @internal */
export type JobRow = [number, bigint, number, Bytes, Bytes | null, HeaderList, number, number, number, bigint];

/** What events and jobs have in common. */
export class StoredRecord {
  readonly #headers: HeaderList;

  /** @internal */
  constructor(shard: number, bytes: Bytes, key: Bytes | null, headers: HeaderList, timeMs: number | null) {
    this.shard = shard;
    this.bytes = bytes;
    this.key = key;
    this.#headers = headers;
    this.timeMs = timeMs;
  }

  /** The shard that holds the record. */
  declare readonly shard: number;
  /** The payload. It shares memory with the records that arrived with it, so copy it with `slice()` to keep it. */
  declare readonly bytes: Uint8Array;
  /** The key that the record was published with, or null. */
  declare readonly key: Uint8Array | null;
  /** When the record was stored, in Unix milliseconds. */
  declare readonly timeMs: number | null;

  /** The record's headers. If a name occurs more than once, this has its last value. */
  get headers(): Record<string, Uint8Array | null> {
    return Object.fromEntries(this.#headers ?? []);
  }

  /** Returns the payload decoded as UTF-8. It throws if the payload is not valid UTF-8. */
  text(): string {
    return textOf(this.bytes);
  }

  /** Returns the payload parsed as JSON. */
  json(): unknown {
    return JSON.parse(this.text());
  }

  /** Converts the record for `JSON.stringify`. Offsets become strings, and bytes become text or `{ base64 }`. */
  toJSON(): Record<string, unknown> {
    return { ...fieldsAsJson(this), headers: fieldsAsJson(this.headers) };
  }
}

/** A record that a subscription delivers. */
export class Event extends StoredRecord {
  /** The stream that holds the record. */
  declare readonly stream: string;
  /** The record's number in its shard, or null on an in-memory stream. */
  declare readonly offset: bigint | null;
  /** Whether it deletes its key from a compacted stream. */
  declare readonly isTombstone: boolean;

  /** @internal */
  constructor(stream: string, shard: number, row: EventRow) {
    super(shard, row[1], row[2], row[3], row[4]);
    this.stream = stream;
    this.offset = row[0];
    this.isTombstone = row[6];
  }
}

/** A record that a consumer group has delivered to a handler or to `poll`. */
export class Job extends StoredRecord {
  /** The record's number in its shard. */
  declare readonly offset: bigint;
  /** The number of this attempt, starting at 1. */
  declare readonly attempts: number;
  readonly #origin: [number, bigint];

  /** @internal */
  constructor(row: JobRow) {
    super(row[0], row[3], row[4], row[5], row[6]);
    this.offset = row[1];
    this.attempts = row[2];
    this.#origin = [row[8], row[9]];
  }

  /** @internal */
  get origin(): [number, bigint] {
    return this.#origin;
  }

  /** @internal The arguments that name this delivery. */
  get claim(): object {
    return { origin: this.#origin, shard: this.shard, claim: [this.offset, this.attempts] };
  }
}
