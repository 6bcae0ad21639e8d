/** Reads several shards of a stream at once. */

import { Refused } from "./api.js";
import { h } from "./dom.js";
import type { Shard } from "./types.js";

/** The gateway allows a user 16 requests at a time, over all tabs. */
export const SHARDS_AT_ONCE = 4;

/** Offsets by shard, written as `0:58,1:13`. */
export function writeOffsets(offsets: Iterable<readonly [number, number | string]>): string {
  return [...offsets].map((pair) => pair.join(":")).join();
}

/** Where a shard starts. `from` is a list of offsets by shard, or one position for all. */
export function startOf(from: string, shard: number): string {
  if (!/^\d+:\d+(,\d+:\d+)*$/.test(from)) return from;
  return new Map(from.split(",").map((pair) => pair.split(":") as [string, string])).get(String(shard)) ?? "earliest";
}

/** Reads from an offset, or from the nearest one that the shard holds. */
export async function fromNearest<T>(from: string | number, read: (from: string | number) => Promise<T>): Promise<T> {
  try {
    return await read(from);
  } catch (error) {
    const nearest = error instanceof Refused && error.code.startsWith("offset_") ? error.body.number : undefined;
    if (nearest === undefined) throw error;
    return read(nearest);
  }
}

/** Reads each shard. An unavailable shard is added to `failed` and does not hide the others. */
export async function eachShard<T>(shards: readonly number[], failed: Map<number, string>, read: (shard: number) => Promise<T>): Promise<T[]> {
  const results: T[] = [];
  const one = (shard: number) => read(shard).then((result) => [result], (error: unknown) => {
    if (!(error instanceof Refused) || error.body.retry === "never" || error.code === "offline") throw error;
    failed.set(shard, error.message);
    return [];
  });
  for (let at = 0; at < shards.length; at += SHARDS_AT_ONCE) {
    results.push(...(await Promise.all(shards.slice(at, at + SHARDS_AT_ONCE).map(one))).flat());
  }
  return results;
}

export function missingShards(failed: ReadonlyMap<number, string>): HTMLElement[] {
  return [...failed].map(([shard, why]) => h("p", { class: "notice", role: "alert" }, `Shard ${shard} could not be read, so its records are missing here: ${why}`));
}

/** A figure of these shards, or a dash while one of them is not served. */
export function ifServed(shards: readonly Shard[], figure: string): string {
  return shards.some((shard) => shard.error !== null) ? "–" : figure;
}

/** No shard holds this many records. Offsets that lie further apart include the gap that a restore leaves. */
const RECORDS_MAX = 2 ** 48;

/** How many records these shards hold, or a dash if their offsets do not tell. */
export function recordCount(shards: readonly Shard[], show: (count: number) => string): string {
  const offsets = shards.reduce((sum, shard) => sum + shard.end - shard.start, 0);
  return offsets > RECORDS_MAX ? "–" : ifServed(shards, show(offsets));
}
