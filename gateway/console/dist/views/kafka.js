import { get } from "../api.js";
import { isBannerShown } from "../banner.js";
import { commandLine, quote } from "../command.js";
import { fill, h } from "../dom.js";
import { count } from "../format.js";
import { empty } from "../overlay.js";
import { badge, card, heading, poll, skeleton, table } from "../parts.js";
export const kafka = (params) => ({
    title: "Kafka groups",
    show: (context) => show(params["group"] ?? "", context),
});
async function show(only, { root, signal }) {
    const list = h("div", { class: "view" }, skeleton(4));
    root.append(heading("Kafka protocol", only === "" ? "Groups" : only), list, commandLine(() => `kafka-consumer-groups.sh --bootstrap-server HOST:9092 ${only === "" ? "--all-groups" : `--group ${quote(only)}`} --describe`));
    await poll(signal, 4000, root, async () => {
        const page = await get(["kafka", "groups"], {}, signal);
        const shown = page.items.filter((group) => only === "" || group.group === only);
        if (isBannerShown())
            fill(list, h("p", { class: "notice" }, "Groups may be missing here while a server is down."), shown.map(one));
        else
            fill(list, shown.length === 0 ? empty("No Kafka groups", "A group appears here when a Kafka consumer joins it.") : shown.map(one));
    });
}
function one(group) {
    const behind = (row) => (row.end === null ? "–" : count(Math.max(0, row.end - row.offset)));
    return card([group.group, badge(group.state, group.state === "Stable" ? "good" : ""), badge(group.kind)], h("p", { class: "muted" }, group.members.length === 0 ? "no members" : group.members.map((member) => `${member.client} at ${member.host}`).join(", ")), group.offsets.length === 0
        ? h("p", { class: "muted" }, "no committed offsets")
        : table([
            { name: "Stream", kind: "wide", cell: (row) => `${row.namespace}/${row.stream}` },
            { name: "Shard", kind: "num", cell: (row) => String(row.shard) },
            { name: "Committed", kind: "num", cell: (row) => count(row.offset) },
            { name: "End", kind: "num", cell: (row) => (row.end === null ? "–" : count(row.end)) },
            { name: "Lag", kind: "num", cell: behind },
        ], group.offsets));
}
