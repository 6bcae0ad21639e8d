import { Refused } from "./api.js";
import { h } from "./dom.js";
export const SHARDS_AT_ONCE = 4;
export function writeOffsets(offsets) {
    return [...offsets].map((pair) => pair.join(":")).join();
}
export function startOf(from, shard) {
    if (!/^\d+:\d+(,\d+:\d+)*$/.test(from))
        return from;
    return new Map(from.split(",").map((pair) => pair.split(":"))).get(String(shard)) ?? "earliest";
}
export async function fromNearest(from, read) {
    try {
        return await read(from);
    }
    catch (error) {
        const nearest = error instanceof Refused && error.code.startsWith("offset_") ? error.body.number : undefined;
        if (nearest === undefined)
            throw error;
        return read(nearest);
    }
}
export async function eachShard(shards, failed, read) {
    const results = [];
    const one = (shard) => read(shard).then((result) => [result], (error) => {
        if (!(error instanceof Refused) || error.body.retry === "never" || error.code === "offline")
            throw error;
        failed.set(shard, error.message);
        return [];
    });
    for (let at = 0; at < shards.length; at += SHARDS_AT_ONCE) {
        results.push(...(await Promise.all(shards.slice(at, at + SHARDS_AT_ONCE).map(one))).flat());
    }
    return results;
}
export function missingShards(failed) {
    return [...failed].map(([shard, why]) => h("p", { class: "notice", role: "alert" }, `Shard ${shard} could not be read, so its records are missing here: ${why}`));
}
export function ifServed(shards, figure) {
    return shards.some((shard) => shard.error !== null) ? "–" : figure;
}
const RECORDS_MAX = 2 ** 48;
export function recordCount(shards, show) {
    const offsets = shards.reduce((sum, shard) => sum + shard.end - shard.start, 0);
    return offsets > RECORDS_MAX ? "–" : ifServed(shards, show(offsets));
}
