import { get } from "../api.js";
import { fill, h } from "../dom.js";
import { plural } from "../format.js";
import { empty } from "../overlay.js";
import { setQuery } from "../router.js";
import { eachShard, fromNearest, missingShards, startOf, writeOffsets } from "../shards.js";
import { downloadButton, records } from "./record_table.js";
export async function mergedPage(part, look, place, before = look.from === "newest" ? "end" : null) {
    const { space, stream, signal } = part;
    const failed = new Map();
    const pages = await eachShard(stream.shards.map(({ shard }) => shard), failed, (shard) => fromNearest(startOf(before ?? look.from, shard), (at) => get(["ns", space, "streams", stream.stream, "records"], { shard, count: look.count, [before === null ? "from" : "before"]: at }, signal)));
    signal.throwIfAborted();
    const rows = merge(pages, look.count, before === null ? 1 : -1);
    const ranges = pages.map((page) => range(page, rows, before === null ? 1 : -1));
    const kept = [...failed.keys()].map((shard) => [shard, startOf(before ?? look.from, shard)]).filter(([, at]) => /^\d+$/.test(at));
    const offsets = (edge) => writeOffsets([...ranges.map((one) => [one.shard, one[edge]]), ...kept]);
    look.shown = ranges.filter(({ count }) => count > 0);
    if (before !== null && before !== "end") {
        look.from = offsets("from");
        setQuery({ from: look.from, order: look.newestFirst ? "newest" : null });
    }
    place.moved(true);
    const older = () => signal.aborted || void place.load((current) => mergedPage(current, look, place, offsets("from")));
    const newer = () => void place.reload({ from: offsets("until") });
    fill(place.say, h("b", {}, plural(rows.length, "record")), h("span", { class: "muted" }, `from ${plural(pages.length, "shard")}, ${look.newestFirst ? "newest" : "oldest"} first`), h("span", { class: "grow" }), downloadButton(part, rows), h("button", { type: "button", class: "small", "data-page": "back", disabled: failed.size > 0 || !ranges.some((one) => one.older), onclick: older }, "← Older"), h("button", { type: "button", class: "small", "data-page": "next", disabled: !ranges.some((one) => one.newer), onclick: newer }, "Newer →"));
    fill(place.list, missingShards(failed), rows.length === 0 ? empty("No records here", "Start earlier, or publish a record on the Publish tab.") : records(part, rows, look));
}
function merge(pages, count, direction) {
    const queues = pages.map((page) => (direction === 1 ? [...page.records] : [...page.records].reverse()));
    if (direction === -1)
        queues.reverse();
    const rank = ([head]) => (head === undefined ? Infinity : direction * (head.timestamp_ms ?? 0));
    const rows = [];
    while (rows.length < count) {
        const next = queues.reduce((best, queue) => (rank(queue) < rank(best) ? queue : best), []).shift();
        if (next === undefined)
            break;
        rows.push(next);
    }
    return direction === 1 ? rows : rows.reverse();
}
function range(page, rows, direction) {
    const count = rows.filter(({ shard }) => shard === page.shard).length;
    const end = page.next ?? page.end;
    const offsetAt = (index) => page.records[index]?.offset ?? end;
    const skipped = page.records.length - count;
    const [from, until] = direction === 1 ? [page.from, offsetAt(count)] : [skipped === 0 ? page.from : offsetAt(skipped), end];
    return { shard: page.shard, from, until, count, older: from > page.start, newer: until < page.end };
}
