import { get } from "../api.js";
import { bars, chart, spark } from "../charts.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h } from "../dom.js";
import { bytes, count, plural, rate, short } from "../format.js";
import { badge, card, poll, skeleton, stat } from "../parts.js";
import { link, path } from "../router.js";
import { ifServed, recordCount } from "../shards.js";
import { lagSeries, rates } from "../state.js";
const EVERY_MS = 2000;
const SHOWN = 8;
export const overview = (params) => {
    const space = params["ns"] ?? "default";
    return { title: `Overview of ${space}`, show: (context) => show(space, context) };
};
async function show(space, { root, signal }) {
    const numbers = h("div", { class: "stats" }, skeleton(2));
    const throughput = h("div", {}, skeleton());
    const busiest = h("div", {}, skeleton());
    const sizes = h("div", {}, skeleton());
    const lag = h("div", {}, skeleton());
    const brokers = h("div", {}, skeleton(2));
    const health = h("div", { class: "hidden" });
    import("./cluster_health.js").then(({ watchHealth }) => watchHealth(health, space, signal), () => { });
    root.append(h("header", { class: "heading" }, h("div", { class: "kind" }, "Namespace"), h("h1", {}, space)), health, numbers, h("div", { class: "grid wide-first" }, card("Records per second", throughput), h("div", { class: "view" }, card("Brokers", brokers, h("a", { href: path(space, "cluster") }, "Cluster health")), card("Group lag", lag))), h("div", { class: "grid" }, card("Busiest streams", busiest), card("Bytes by stream", sizes)), commandLine(() => felixctl(space, "stream", "ls")));
    let caches = null;
    let groups = null;
    let storage = [];
    let turn = 0;
    await poll(signal, EVERY_MS, root, async () => {
        const slow = turn % 3 === 0;
        turn += 1;
        const [streams, more] = await Promise.all([
            get(["ns", space, "streams"], { limit: 200 }, signal),
            slow ? rest(space, signal) : null,
        ]);
        if (more !== null) {
            [caches, groups, storage] = [more.caches, more.groups, more.storage];
            drawBrokers(brokers, more.brokers);
            drawLag(lag, space, groups);
        }
        rates.take(space, streams.items, Date.now());
        drawNumbers(numbers, space, streams, caches, groups);
        numbers.append(...storage.filter((one) => one.scope === "namespace" || one.limit_bytes !== null).map(storageStat));
        fill(throughput, chart(rates.total(space), `records a second in ${space}`, "records/s"));
        drawBusiest(busiest, space, streams.items);
        drawSizes(sizes, space, streams.items);
    });
}
async function rest(space, signal) {
    const [caches, groups, storage, brokers] = await Promise.all([
        get(["ns", space, "caches"], { limit: 200 }, signal).catch(() => null),
        get(["ns", space, "groups"], {}, signal).catch(() => null),
        get(["ns", space, "storage"], {}, signal).catch(() => null),
        get(["brokers"], {}, signal),
    ]);
    return { caches: caches?.items ?? null, groups: groups?.items ?? null, storage: storage?.items ?? [], brokers: brokers.items };
}
function storageStat({ scope, bytes: used, limit_bytes: limit }) {
    const name = scope === "tenant" ? "Tenant's storage" : "Storage";
    if (limit === null)
        return stat(name, bytes(used), "in all copies");
    return stat(name, bytes(used), used < limit ? `of ${bytes(limit)}` : badge(`quota of ${bytes(limit)} used up`, "warn"));
}
function drawNumbers(where, space, streams, caches, groups) {
    const all = streams.items.flatMap((stream) => stream.shards);
    const size = all.reduce((sum, shard) => sum + shard.bytes, 0);
    const progress = groups?.flatMap((group) => group.shards);
    const behind = progress?.reduce((sum, shard) => sum + shard.lag, 0);
    const letters = progress?.reduce((sum, shard) => sum + shard.dead_letters, 0);
    const total = rates.total(space);
    fill(where, stat("Streams", h("a", { href: path(space, "streams") }, `${count(streams.items.length)}${streams.next === null ? "" : "+"}`), plural(all.length, "shard")), stat("Throughput", ifServed(all, rate(total.last)), "records published"), stat("Stored", recordCount(all, short), `records, ${ifServed(all, bytes(size))}`), stat("Caches", h("a", { href: path(space, "caches") }, caches === null ? "–" : count(caches.length))), stat("Groups", h("a", { href: path(space, "groups") }, groups === null ? "–" : count(groups.length)), `${behind === undefined ? "–" : short(behind)} records behind`), letters === undefined ? stat("Dead letters", "–") : stat("Dead letters", h("span", {}, count(letters)), letters === 0 ? "none" : h("a", { href: path(space, "groups") }, badge("review", "warn"))));
}
function drawBusiest(where, space, streams) {
    const ranked = streams
        .map((stream) => ({ stream, series: rates.of(space, stream.stream) }))
        .sort((a, b) => mean(b.series.points) - mean(a.series.points))
        .slice(0, SHOWN);
    fill(where, ranked.length === 0
        ? h("p", { class: "muted" }, "No streams.")
        : h("table", { class: "plain" }, h("tbody", {}, ranked.map(({ stream, series }) => h("tr", {}, h("td", { class: "wide" }, h("a", { href: path(space, "streams", stream.stream) }, stream.stream)), h("td", { class: "pic" }, spark(series, `rate of ${stream.stream}`)), h("td", { class: "num" }, ifServed(stream.shards, rate(series.last))))))));
}
function mean(points) {
    const last = points.slice(-10);
    return last.length === 0 ? 0 : last.reduce((sum, point) => sum + point.value, 0) / last.length;
}
function drawSizes(where, space, streams) {
    const rows = streams
        .map((stream) => ({ name: stream.stream, shards: stream.shards, value: stream.shards.reduce((sum, shard) => sum + shard.bytes, 0) }))
        .sort((a, b) => b.value - a.value)
        .slice(0, SHOWN)
        .map(({ shards, ...row }) => ({ ...row, text: ifServed(shards, bytes(row.value)), href: path(space, "streams", row.name, "settings") }));
    fill(where, rows.length === 0 ? h("p", { class: "muted" }, "No data yet.") : bars(rows, "bytes by stream"));
}
function drawLag(where, space, groups) {
    if (groups === null) {
        fill(where, h("p", { class: "muted" }, "Unknown, because the groups could not be read."));
        return;
    }
    const rows = groups
        .map((group) => {
        const behind = group.shards.reduce((sum, shard) => sum + shard.lag, 0);
        lagSeries(`${space}/${group.stream}/${group.group}`).push(Date.now(), behind);
        return { name: `${group.group} of ${group.stream}`, value: behind, text: short(behind), group };
    })
        .sort((a, b) => b.value - a.value)
        .slice(0, SHOWN)
        .map(({ group, ...row }) => ({ ...row, tone: row.value === 0 ? "good" : row.value > 10_000 ? "bad" : "warn", href: link([space, "groups", group.stream, group.group], {}) }));
    fill(where, rows.length === 0 ? h("p", { class: "muted" }, "No groups yet. Start one with ", h("code", {}, "felixctl group consume STREAM GROUP")) : bars(rows, "lag of groups"));
}
function drawBrokers(where, brokers) {
    fill(where, h("ul", { class: "broker-list" }, brokers.map((broker) => h("li", {}, h("span", { class: broker.ok ? "live-dot live" : "live-dot lost" }), " ", h("code", {}, broker.address), " ", broker.entry ? badge("connected", "accent") : null, broker.ok ? badge("up", "good") : badge(broker.detail ?? "does not answer", "bad")))));
}
