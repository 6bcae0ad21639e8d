import { patch, post, remove } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { fill, h } from "../dom.js";
import { trackDrafts } from "../drafts.js";
import { confirm, guarded, toast } from "../overlay.js";
import { card, field, heading, select, writeControls } from "../parts.js";
import { go, path } from "../router.js";
const isTrue = (text) => text === "true";
const REPLICATION = [
    { name: "replication", label: "Copies of each shard", hint: "The default is 3, as far as there are brokers.", parse: Number },
    { name: "consistency", label: "Acknowledge when", hint: "The default is a majority, if there are several copies.", choices: [["Leader", "the leader has the write"], ["Quorum", "a majority has the write"]] },
];
const SYNC = { name: "sync", label: "Flush to disk", hint: "A power cut loses what is not flushed.", choices: [["on_commit", "before each acknowledgement"], ["periodic", "four times a second"], ["none", "when the system decides"]] };
const SETTINGS = {
    cache: [SYNC, ...REPLICATION],
    stream: [
        { name: "retention_age", label: "Keep records for", hint: "Such as 7d. Empty uses the broker's default." },
        { name: "retention_size", label: "Keep per shard", hint: "Such as 10GiB. Empty uses the broker's default." },
        { name: "cleanup", label: "Old records", hint: "Compaction keeps the newest record of each key.", choices: [["delete", "delete by retention"], ["compact", "compact"], ["compact_delete", "compact, and delete by retention"]] },
        SYNC,
        { name: "spread_keyless", label: "Records without a key", hint: "A work queue on several shards should spread them.", choices: [["false", "keep in order on shard 0"], ["true", "spread over all shards"]], parse: isTrue },
        { name: "max_record_size", label: "Largest record", hint: "The default is 1MiB." },
        ...REPLICATION,
    ],
};
const DESTRUCTIVE = ["retention_age", "retention_size", "cleanup"];
function settingsForm(kind, current) {
    const inputs = SETTINGS[kind].map(({ name, label, hint, choices, parse }) => {
        const before = String(current[name === "replication" ? "replication_factor" : name] ?? "");
        const input = choices === undefined
            ? h("input", { name, value: before, spellcheck: "false", autocomplete: "off", ...(parse === Number ? { type: "number", min: 1 } : { type: "text" }) })
            : Object.assign(select(before === "" ? [["", name === "consistency" ? "default" : `default: ${choices[0]?.[1]}`], ...choices] : choices, before, () => undefined, label), { name });
        if (input instanceof HTMLInputElement)
            trackDrafts(input);
        input.required = before !== "" && !name.startsWith("retention");
        return { name, label, parse, before, input, node: field(label, input, hint) };
    });
    const changed = () => inputs.filter(({ input, before }) => input.value.trim() !== before).map((one) => ({ ...one, value: one.input.value.trim() || "default" }));
    return {
        fields: inputs.map(({ node }) => node),
        changed,
        body: () => Object.fromEntries(changed().map(({ name, value, parse }) => [name, parse ? parse(value) : value])),
        options: () => changed().map(({ name, value }) => option(`--${name.replaceAll("_", "-")}`, name === "consistency" ? value.toLowerCase() : value)),
    };
}
export const create = (kind) => () => ({ title: `New ${kind}`, show: (context) => showCreate(kind, context) });
function showCreate(kind, { root, params, signal }) {
    const space = params["ns"] ?? "default";
    const name = h("input", { name: "name", type: "text", required: true, spellcheck: "false", autocomplete: "off" });
    const shards = h("input", { name: "shards", type: "number", min: 1, value: 1, required: true });
    const durable = select([["true", "on disk"], ["false", "in memory"]], "true", () => undefined, "Storage");
    trackDrafts(name, shards);
    const settings = settingsForm(kind, {});
    const line = commandLine(() => felixctl(space, kind, "create", name.value.trim() || "NAME", option("--shards", shards.value), durable.value === "true" ? null : option("--durable", "false"), ...settings.options()));
    const failure = h("div", { class: "notice-slot" });
    const submit = (event) => {
        event.preventDefault();
        fill(failure);
        const body = { name: name.value.trim(), shards: shards.valueAsNumber, durable: durable.value === "true", settings: settings.body() };
        void guarded(failure, signal, async () => {
            const { created } = await post(["ns", space, `${kind}s`], body);
            toast(created ? `Created ${kind} ${body.name}.` : `The ${kind} ${body.name} already exists with these settings.`);
            if (!signal.aborted)
                go(path(space, `${kind}s`, body.name));
        });
    };
    const form = h("form", { class: "view", onsubmit: submit, oninput: () => line.refresh() }, h("div", { class: "fields" }, field("Name", name), field("Shards", shards, "More shards allow more parallel work."), field("Storage", durable, "Data in memory is lost when the broker stops."), settings.fields), failure, h("div", { class: "row end" }, h("button", { type: "submit", class: "primary" }, "Create")));
    root.append(heading(`Namespace ${space}`, `New ${kind}`), h("div", { class: "card" }, writeControls({ action: `create a ${kind}`, allowed: true, signal }, form)), line);
}
export function manage(kind, name, current, { space, signal }) {
    const route = ["ns", space, `${kind}s`, name];
    const settings = settingsForm(kind, current);
    const failure = h("div", { class: "notice-slot" });
    const save = async (event) => {
        event.preventDefault();
        const changed = settings.changed();
        if (changed.length === 0)
            return toast("Nothing has changed.");
        const danger = changed.some((one) => DESTRUCTIVE.includes(one.name));
        const what = [
            h("ul", {}, changed.map(({ label, before, value }) => h("li", {}, `${label}: ${before || "default"} → `, h("b", {}, value)))),
            danger && h("p", {}, "Records that the new settings do not keep are deleted permanently."),
        ];
        const command = commandLine(() => felixctl(space, kind, "set", name, ...settings.options(), danger ? option("--yes") : null));
        if (!(await confirm({ title: `Change ${kind} ${name}`, what, button: "Save", command, danger })))
            return;
        const body = settings.body();
        await guarded(failure, signal, async () => {
            await patch(route, body);
            toast("Settings saved.");
            if (!signal.aborted)
                dispatchEvent(new Event("felix:navigate-again"));
        });
    };
    const drop = async () => {
        const what = h("p", {}, "This permanently deletes ", h("b", {}, name), kind === "stream" ? " with its records and groups." : " with its entries and counters.");
        const command = commandLine(() => felixctl(space, kind, "rm", name, option("--yes")));
        if (!(await confirm({ title: `Delete ${kind} ${name}`, what, button: "Delete", command, typed: name, danger: true })))
            return;
        await guarded(failure, signal, async () => {
            await remove(route, {});
            toast(`Deleted ${kind} ${name}.`);
            if (!signal.aborted)
                go(path(space, `${kind}s`));
        });
    };
    const form = h("form", { class: "view", onsubmit: (event) => void save(event) }, h("div", { class: "fields" }, settings.fields), failure, h("div", { class: "row" }, h("button", { type: "button", class: "danger", onclick: () => void drop() }, `Delete ${kind}`), h("span", { class: "grow" }), h("button", { type: "submit", class: "primary" }, "Save")));
    return card("Change settings", writeControls({ action: `change the ${kind}`, allowed: true, signal }, form));
}
