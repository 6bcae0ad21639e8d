import { get } from "../api.js";
import { meter } from "../charts.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h } from "../dom.js";
import { bytes, count, plural } from "../format.js";
import { countOf, health, HEALTH, isDown, isRemoved, outages } from "../health.js";
import { empty } from "../overlay.js";
import { badge, card, heading, poll, skeleton, stat, table } from "../parts.js";
import { path } from "../router.js";
import { state } from "../state.js";
const TONES = ["bad", "bad", "warn", "warn", "accent", "good"];
const SHARDS_SHOWN = 200;
const DISK_LOW = 0.1;
const MIB = 2 ** 20;
export const cluster = () => ({ title: "Cluster", show });
async function show({ root, signal }) {
    const top = h("div", { class: "view" }, skeleton(6));
    const list = h("div", {});
    let shards = [];
    const drawShards = () => fill(list, shardTable(shards.filter((shard) => [fullName(shard), shard.leader, ...shard.replicas].some((name) => name.includes(filter.value.trim())))));
    const filter = h("input", { type: "search", placeholder: "Filter by name or broker  ( / )", "data-search": true, "aria-label": "Filter by name or broker", oninput: drawShards });
    const shardCard = card("Shards", h("div", { class: "row center" }, filter), list);
    shardCard.classList.add("hidden");
    root.append(heading("All namespaces", "Cluster"), top, shardCard, commandLine(() => felixctl(null, "broker", "ls")));
    await poll(signal, 3000, root, async () => {
        const now = await get(["cluster"], {}, signal).catch((error) => {
            fill(top);
            shardCard.classList.add("hidden");
            throw error;
        });
        const brokers = now.brokers.filter((broker) => !isRemoved(broker));
        shards = now.shards.sort((a, b) => HEALTH.indexOf(health(a)) - HEALTH.indexOf(health(b)) || Number(isOwn(b)) - Number(isOwn(a)));
        shardCard.classList.toggle("hidden", brokers.length === 0);
        if (brokers.length === 0)
            return fill(top, empty("This is a standalone broker", ["It has no replicas. To try a cluster, run ", h("code", {}, "felixctl dev --nodes 3"), "."]));
        fill(top, verdict(brokers, shards), numbers(brokers, shards), card("Brokers", brokerTable(brokers)), moves(now));
        drawShards();
    });
}
function isFilling({ node }) {
    const { disk } = node.status;
    return !!disk && disk.free_bytes < disk.total_bytes * DISK_LOW;
}
function verdict(brokers, shards) {
    const reported = shards.filter((shard) => health(shard) === "needs attention");
    const problems = [
        ...outages(brokers, shards),
        reported.length > 0 && `There is a problem with ${plural(reported.length, "shard")}: ${reported[0]?.health?.problem?.reason}. felixctl doctor says what to do.`,
        brokers.some(({ placement }) => placement.reasons.includes("waiting_for_data")) && "The cluster is waiting for the standalone broker that holds the existing data. Start it as a member.",
    ].filter((problem) => problem !== false);
    const filling = brokers.filter(isFilling).map(({ node }) => node.node_id);
    const disks = filling.length > 0 && `Little disk space is left on ${filling.join(", ")}. Add space, shorten retention or move shards away.`;
    if (problems.length === 0)
        return h("p", { class: disks ? "notice" : "notice good" }, "All brokers are up, and every shard has a leader. ", disks);
    return h("div", { class: "problem" }, problems.map((problem) => h("p", {}, problem)), disks && h("p", {}, disks));
}
function numbers(brokers, shards) {
    const zones = new Set(brokers.flatMap(({ node }) => node.spec.zone ?? []));
    const lags = shards.flatMap(({ followers }) => followers ?? []).map(({ lag }) => lag ?? 0);
    return h("div", { class: "stats" }, stat("Brokers up", `${brokers.filter((broker) => !isDown(broker)).length} of ${brokers.length}`, zones.size === 0 ? "no zones set" : `in ${plural(zones.size, "zone")}`), stat("Shards", count(shards.length), `${count(countOf(shards, "moving"))} moving`), stat("Without a leader", count(countOf(shards, "leader down"))), stat("Missing a copy", count(countOf(shards, "no majority", "replica down"))), stat("Largest replica lag", lags.length === 0 ? "–" : count(lags.reduce((a, b) => Math.max(a, b))), "records"));
}
function size(mib) {
    return mib === undefined ? "–" : mib === 0 ? "small" : `about ${bytes(mib * MIB)}`;
}
function freeSpace(broker) {
    const { disk } = broker.node.status;
    if (!disk)
        return "–";
    const text = `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)}`;
    return isFilling(broker) ? badge(text, "warn") : text;
}
function brokerTable(brokers) {
    const most = Math.max(1, ...brokers.map(({ placement }) => placement.load.leaders));
    const status = (broker) => {
        const { lifecycle } = broker.node.status;
        const left = lifecycle === "draining" ? broker.placement.moves_left : undefined;
        return [badge(lifecycle, isDown(broker) ? "bad" : lifecycle === "live" ? "good" : "warn"), left !== undefined && ` ${plural(left, "move")} left`];
    };
    return table([
        { name: "Broker", cell: ({ node }) => h("b", {}, node.node_id) },
        { name: "State", cell: status },
        { name: "Zone", cell: ({ node }) => node.spec.zone ?? "–" },
        { name: "Address", cell: ({ node }) => h("code", {}, node.spec.client_addr) },
        { name: "Leads", kind: "num", cell: ({ placement }) => count(placement.load.leaders) },
        { name: "", kind: "pic", cell: ({ node, placement }) => meter(placement.load.leaders / most, undefined, `shards that ${node.node_id} leads`) },
        { name: "Replicas", kind: "num", cell: ({ placement }) => count(placement.load.replicas) },
        { name: "Data on disk", kind: "num", cell: ({ placement }) => size(placement.load.mib) },
        { name: "Free disk space", kind: "num", cell: freeSpace },
    ], brokers);
}
function moves({ moves: all }) {
    if (all === null || (all.items.length === 0 && !all.paused))
        return null;
    const rows = table([
        { name: "Stream or cache", kind: "wide", cell: name },
        { name: "Shard", kind: "num", cell: (move) => move.shard },
        { name: "To", cell: (move) => move.destination },
        { name: "Reason", cell: (move) => move.reason },
        { name: "Step", cell: (move) => move.step },
        { name: "Copied", kind: "num", cell: (move) => (typeof move.copied_percent === "number" ? `${move.copied_percent}%` : "–") },
    ], all.items.slice(0, SHARDS_SHOWN));
    return card(["Moves", all.paused && badge("paused", "warn")], rows);
}
function isOwn(key) {
    return key.tenant_id === state.me?.tenant;
}
function fullName(key) {
    return `${isOwn(key) ? "" : `${key.tenant_id}/`}${key.namespace}/${key.stream}`;
}
function name(key) {
    return [isOwn(key) ? h("a", { href: path(key.namespace, `${key.kind}s`, key.stream, "settings") }, fullName(key)) : fullName(key), " ", key.kind === "cache" && badge("cache")];
}
function followers(shard) {
    const names = [...new Set([...shard.replicas, ...shard.joining])].filter((one) => one !== shard.leader);
    if (names.length === 0)
        return "–";
    return names.map((one) => {
        const seen = shard.followers?.find(({ node_id }) => node_id === one);
        const label = shard.replicas.includes(one) ? one : `${one} (joining)`;
        if (shard.unavailable.includes(one) || seen?.state === "stalled")
            return [badge(`${label}: unreachable`, "bad"), " "];
        return [seen?.lag === undefined ? badge(label) : badge(`${label}: ${seen.lag === 0 ? "in sync" : `${count(seen.lag)} behind`}`, seen.lag === 0 ? "good" : ""), " "];
    });
}
function shardTable(shards) {
    const rows = table([
        { name: "Stream or cache", kind: "wide", cell: name },
        { name: "Shard", kind: "num", cell: (shard) => shard.shard },
        { name: "State", cell: (shard) => badge(health(shard), TONES[HEALTH.indexOf(health(shard))]) },
        { name: "Leader", cell: (shard) => shard.leader },
        { name: "Followers", cell: followers },
        { name: "Size", kind: "num", cell: (shard) => size(shard.mib) },
    ], shards.slice(0, SHARDS_SHOWN));
    return [rows, shards.length > SHARDS_SHOWN && h("p", { class: "muted" }, `Showing ${SHARDS_SHOWN} of ${count(shards.length)} shards, problems first. Use the filter to find others.`)];
}
