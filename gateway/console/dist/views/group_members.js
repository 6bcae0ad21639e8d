import { get } from "../api.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h } from "../dom.js";
import { duration } from "../format.js";
import { empty } from "../overlay.js";
import { poll, skeleton, table } from "../parts.js";
const COLUMNS = [
    { name: "Member", kind: "wide", cell: (member) => member.name },
    { name: "Shards", kind: "wide", cell: (member) => member.shards.join(", ") || "none (standing by)" },
    { name: "Last heartbeat", kind: "num", cell: (member) => `${duration(member.last_seen_ms)} ago` },
];
export async function members({ root, space, stream, group, signal }) {
    const list = h("div", {}, skeleton(3));
    root.append(list, commandLine(() => felixctl(space, "group", "members", stream, group)));
    await poll(signal, 2000, root, async () => {
        const { items } = await get(["ns", space, "groups", stream, group, "members"], {}, signal);
        fill(list, items.length === 0 ? empty("No members", "No worker has joined this group. Clients that poll a shard without joining are not listed.") : table(COLUMNS, items));
    });
}
