/** Creates and lists streams and caches. */

import { type Handle, seconds } from "./calls.js";
import type { CallOptions } from "./records.js";

/**
 * When a broker flushes writes to disk.
 *
 * `on_commit` flushes before it acknowledges a write, so a power cut loses nothing. `periodic` flushes four times a
 * second, and `none` leaves it to the operating system.
 */
export type SyncMode = "on_commit" | "periodic" | "none";

interface Settings extends CallOptions {
  /** The number of shards; 1 by default. */
  readonly shards?: number | undefined;
  /** How many brokers keep a copy of each shard; 3 by default, if it is durable and the cluster can hold them. */
  readonly replication?: number | undefined;
  /** Whether it is kept on disk; true by default. */
  readonly durable?: boolean | undefined;
  /** When brokers flush its writes to disk. The default is the cluster's, normally `on_commit`. */
  readonly sync?: SyncMode | undefined;
  /** The largest record, key included; 1 MiB by default. */
  readonly maxRecordBytes?: number | undefined;
}

/** The settings of a new stream, for `FelixClient.createStream`. */
export interface StreamSettings extends Settings {
  /** How long records are kept. It is rounded up to whole seconds. */
  readonly retentionMs?: number | undefined;
  /** The most bytes that each shard keeps. */
  readonly retentionBytes?: number | undefined;
  /** Whether compaction keeps only the latest record of each key. */
  readonly compact?: boolean | undefined;
  /** Whether records without a key use every shard. By default they go to shard 0, and keep their order. */
  readonly spreadKeyless?: boolean | undefined;
}

/** The settings of a new cache, for `FelixClient.createCache`. */
export interface CacheSettings extends Settings {
  /** The most bytes that each shard of an in-memory cache holds before it evicts entries. */
  readonly memoryBytes?: number | undefined;
}

interface Description {
  /** The name of the stream or cache. */
  readonly name: string;
  /** The number of shards. */
  readonly shards: number;
  /** How many brokers keep a copy of each shard. */
  readonly replication: number;
  /** True if it is kept on disk, and false if it is only in memory. */
  readonly durable: boolean;
  /** When brokers flush its writes to disk. */
  readonly sync: SyncMode;
  /** The size limit of one record, including its key. */
  readonly maxRecordBytes: number;
}

/** The settings that make a stream a job queue. */
export interface QueueDescription {
  /** The group that runs the jobs. */
  readonly group: string;
  /** How long a job is known after its end. */
  readonly keepMs: number;
  /** Whether the records of finished jobs are removed after `keepMs`. */
  readonly removesFinished: boolean;
}

/** A stream and its main settings, as returned by `FelixClient.listStreams`. */
export interface StreamDescription extends Description {
  /** How long records are kept, or null for no limit. */
  readonly retentionMs: number | null;
  /** The most bytes that each shard keeps, or null if the stream sets no limit. A quota may still set one. */
  readonly retentionBytes: number | null;
  /** Whether the stream is compacted, which keeps only the latest record of each key. */
  readonly compact: boolean;
  /** Whether records without a key use every shard. Otherwise they go to shard 0, and keep their order. */
  readonly spreadKeyless: boolean;
  /** The queue's settings, or null for an ordinary stream. */
  readonly queue: QueueDescription | null;
}

/** A cache and its main settings, as returned by `FelixClient.listCaches`. */
export interface CacheDescription extends Description {
  /** The most bytes that each shard of an in-memory cache holds before it evicts entries. */
  readonly memoryBytes: number;
}

function sharedArgs(name: string, { shards, replication, durable, sync, maxRecordBytes }: Settings): object {
  return { name, shards, replication, durable, sync, max_record_bytes: maxRecordBytes };
}

/** @internal */
export async function createStream(connection: Handle, name: string, settings: StreamSettings): Promise<boolean> {
  const args = {
    ...sharedArgs(name, settings),
    retention: seconds(settings.retentionMs),
    retention_bytes: settings.retentionBytes,
    compact: settings.compact,
    spread_keyless: settings.spreadKeyless,
  };
  return connection.call("catalogue.create_stream", args, settings.signal);
}

/** @internal */
export async function createCache(connection: Handle, name: string, settings: CacheSettings): Promise<boolean> {
  const args = { ...sharedArgs(name, settings), memory_bytes: settings.memoryBytes };
  return connection.call("catalogue.create_cache", args, settings.signal);
}

/** @internal */
export async function listStreams(connection: Handle, signal: AbortSignal | undefined): Promise<StreamDescription[]> {
  type Native = Omit<StreamDescription, "retentionMs"> & { readonly retention: number | null };
  const streams = await connection.call<Native[]>("catalogue.list_streams", {}, signal);
  return streams.map(({ retention, ...rest }) => ({ ...rest, retentionMs: retention && retention * 1000 }));
}
