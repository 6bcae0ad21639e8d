import { get, post } from "../api.js";
import { bars, track } from "../charts.js";
import { commandLine, felixctl, option } from "../command.js";
import { fill, h } from "../dom.js";
import { count, withTimeZone } from "../format.js";
import { confirm, guarded, newest, toast } from "../overlay.js";
import { badge, card, field, select, skeleton, table } from "../parts.js";
import { setQuery } from "../router.js";
import { state } from "../state.js";
import { lastDay } from "./group_day.js";
export function offsets(part) {
    const { root, space, stream, group: name, signal } = part;
    const behind = h("div", {}, skeleton(3));
    const shards = h("div", {});
    const cards = h("div", { class: "grid wide-second" }, card("Lag by shard", behind));
    root.append(lastDay(part), cards, shards, commandLine(() => felixctl(space, "group", "describe", stream, name)));
    const draw = async (now) => {
        const log = await get(["ns", space, "streams", stream], {}, signal).catch(() => null);
        if (signal.aborted)
            return;
        if (cards.childElementCount === 1)
            cards.append(mover(part, now));
        fill(behind, bars(now.shards.map((shard) => ({ name: `shard ${shard.shard}`, value: shard.lag, text: count(shard.lag), tone: shard.lag === 0 ? "good" : "warn" })), "lag by shard"));
        fill(shards, standings(now.shards, log));
    };
    part.onProgress((now) => {
        if (now !== null)
            return void draw(now);
        fill(behind, h("p", { class: "muted" }, "Unknown, because the group could not be read."));
        fill(shards);
    });
}
function standings(rows, log) {
    const start = (shard) => log?.shards.find((one) => one.shard === shard.shard)?.start ?? 0;
    return table([
        { name: "Shard", cell: (shard) => String(shard.shard) },
        { name: "Oldest", kind: "num", cell: (shard) => count(start(shard)) },
        { name: "Committed", kind: "num", cell: (shard) => (shard.committed === null ? "–" : count(shard.committed)) },
        { name: "Next", kind: "num", cell: (shard) => count(shard.tail) },
        { name: "Progress", cell: (shard) => track(start(shard), shard.tail, shard.committed, null, `progress on shard ${shard.shard}`) },
        { name: "Lag", kind: "num", cell: (shard) => count(shard.lag) },
        { name: "In progress", kind: "num", cell: (shard) => count(shard.in_flight) },
        { name: "Awaiting retry", kind: "num", cell: (shard) => count(shard.owed) },
        { name: "Dead letters", kind: "num", cell: (shard) => count(shard.dead_letters) },
    ], rows);
}
function mover(part, first) {
    const { space, stream, group: name, signal, query } = part;
    const plan = h("div", { role: "status" });
    const at = h("input", { type: "text", value: query.get("at") ?? "", placeholder: "57", size: 22, spellcheck: "false", "aria-label": "Target" });
    const kind = select([["earliest", "oldest record"], ["latest", "end: skip everything"], ["offset", "offset"], ["time", "time"]], query.get("to") ?? "earliest", () => changed(), "Move to");
    const shard = select([["all", "all shards"], ...first.shards.map((one) => [String(one.shard), `shard ${one.shard}`])], "all", () => changed(), "Shards");
    const target = () => (kind.value === "offset" || kind.value === "time" ? withTimeZone(at.value.trim()) : kind.value);
    const line = () => felixctl(space, "group", "seek", stream, name, option("--to", target() || "earliest"), shard.value === "all" ? null : option("--shard", shard.value), option("--yes"));
    const shown = commandLine(line);
    const changed = () => {
        at.classList.toggle("hidden", kind.value !== "offset" && kind.value !== "time");
        at.placeholder = kind.value === "time" ? "-10m or 2026-11-30 09:15" : "57";
        setQuery({ to: kind.value === "earliest" ? null : kind.value, at: at.classList.contains("hidden") ? null : at.value });
        shown.refresh();
        void newest(plan, signal, async () => fill(plan));
    };
    at.addEventListener("input", changed);
    const dry = (event) => {
        event?.preventDefault();
        void newest(plan, signal, async (signal) => {
            const moves = (await get(["ns", space, "groups", stream, name, "plan"], { to: target(), shard: shard.value === "all" ? null : shard.value }, signal)).moves;
            const apply = h("button", { type: "button", class: "danger", disabled: !state.mayWrite, title: state.mayWrite ? "" : "Switch editing on at the top", onclick: () => void run(moves) }, "Apply");
            state.onEditing(() => (apply.disabled = !state.mayWrite), signal);
            fill(plan, h("p", {}, badge("dry run", "accent"), " Nothing has been changed. This would happen:"), moved(moves), h("div", { class: "row end" }, apply));
        });
    };
    const run = async (moves) => {
        const what = h("div", {}, h("p", {}, "Move group ", h("b", {}, name), " of stream ", h("b", {}, stream), ". Workers lose the records that they are working on."), moved(moves));
        if (!(await confirm({ title: "Move a group", what, button: "Move it", command: commandLine(line), typed: name, danger: true })))
            return;
        let attempts = 0;
        await guarded(plan, signal, async () => {
            if (attempts++ > 0)
                return dry();
            const offsets = moves.map((move) => ({ shard: move.shard, offset: move.target }));
            const done = (await post(["ns", space, "groups", stream, name, "seek"], { offsets })).moves;
            fill(plan, h("p", { class: "notice good" }, "The group was moved."), moved(done));
            toast("moved");
        });
    };
    const box = card("Set or reset offsets", h("form", { class: "view", onsubmit: dry }, h("div", { class: "row" }, field("Move to", kind), at, first.shards.length > 1 ? field("On", shard) : null, h("button", { type: "submit", class: "primary" }, "Dry run"))), plan, shown);
    changed();
    return box;
}
const GAPS_NAMED = 10;
function consequences(effect) {
    if (effect === null)
        return badge("unknown until the broker is upgraded", "warn");
    const { repeated, restarted, dropped, dropped_offsets: gaps } = effect;
    if (repeated + restarted + dropped === 0)
        return badge("none repeated or dropped");
    const named = gaps.slice(0, GAPS_NAMED).map(({ first, last }) => (first === last ? `${first}` : `${first}–${last}`));
    return h("div", { class: "row" }, repeated > 0 && badge(`repeats ${count(repeated)} finished`, "warn"), restarted > 0 && badge(`restarts ${count(restarted)}`, "warn"), dropped > 0 && badge(`drops ${count(dropped)} unfinished`, "warn"), dropped > 0 && h("span", { class: "muted" }, `at ${named.join(", ")}${gaps.length > GAPS_NAMED ? ", …" : ""}`));
}
function moved(rows) {
    const shown = table([
        { name: "Shard", cell: (move) => String(move.shard) },
        { name: "Current", kind: "num", cell: (move) => (move.current === null ? "–" : count(move.current)) },
        { name: "New", kind: "num", cell: (move) => h("b", {}, count(move.target)) },
        { name: "End", kind: "num", cell: (move) => count(move.end) },
        { name: "", cell: (move) => track(move.start, move.end, move.current, move.target, "from and to") },
        { name: "Jobs", cell: (move) => consequences(move.effect) },
    ], rows);
    shown.classList.add("moves");
    return shown;
}
