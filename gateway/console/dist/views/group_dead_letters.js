import { get } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { fill, h } from "../dom.js";
import { count, plural } from "../format.js";
import { empty, guarded, newest } from "../overlay.js";
import { select, skeleton } from "../parts.js";
import { setQuery } from "../router.js";
import { missingShards } from "../shards.js";
import { state } from "../state.js";
import { apply, download, idOf } from "./dead_letter_actions.js";
import { letterTable } from "./dead_letter_table.js";
import { apiPath } from "./group.js";
const ROWS_STEP = 500;
const SCANNED_STEP = 100_000;
const SELECTED_MAX = 10_000;
const PLACES = [["", "anywhere"], ["key", "in the key"], ["reason", "in the reason"], ["value", "in the value"]];
class Search {
    part;
    wanted;
    letters = [];
    skipped = new Map();
    scanned = 0;
    isDone = false;
    #after = null;
    #pending = null;
    constructor(part, wanted) {
        this.part = part;
        this.wanted = wanted;
    }
    async fillTo(most, progress) {
        const scannedMax = this.scanned + SCANNED_STEP;
        while (!this.isDone && this.letters.length < most && this.scanned < scannedMax) {
            this.#pending ??= this.#nextPage().finally(() => (this.#pending = null));
            await this.#pending;
            progress();
        }
    }
    async #nextPage() {
        const { text, place, shard } = this.wanted;
        const page = await get(apiPath(this.part, "letters", "search"), { [place || "q"]: text, shard, after: this.#after }, this.part.signal);
        this.letters.push(...page.items);
        for (const { shard, message } of page.skipped)
            this.skipped.set(shard, message);
        this.scanned += page.scanned;
        this.#after = page.next;
        this.isDone = page.next === null;
    }
}
export async function deadLetters(part) {
    const { root, query, signal } = part;
    const results = h("div", { class: "view" });
    const run = (wanted) => newest(results, signal, (signal) => {
        const current = { ...part, root: results, signal };
        setQuery({ q: wanted.text, in: wanted.place, shard: wanted.shard });
        return showResults(current, new Search(current, wanted), () => run(wanted));
    });
    const first = {
        text: query.get("q") ?? "",
        place: PLACES.find(([id]) => id === query.get("in"))?.[0] ?? "",
        shard: /^\d+$/.exec(query.get("shard") ?? "")?.[0] ?? "",
    };
    root.append(searchForm(part, first, run), results);
    await run(first);
}
function searchForm(part, first, run) {
    const submit = () => void run({ text: text.value.trim(), place: place.value, shard: shard.value });
    const text = h("input", { type: "search", value: first.text, placeholder: "Search keys, reasons and values  ( / )", "data-search": true, "aria-label": "Search" });
    const place = select(PLACES, first.place, submit, "Search in");
    const shard = select([["", "all shards"], ...(first.shard === "" ? [] : [[first.shard, `shard ${first.shard}`]])], first.shard, submit, "Shard");
    part.onProgress((group) => {
        if (group === null || shard.options.length > group.shards.length)
            return;
        const chosen = shard.value;
        fill(shard, h("option", { value: "" }, "all shards"), group.shards.map((one) => h("option", { value: one.shard }, `shard ${one.shard}`)));
        shard.value = chosen;
    });
    const onsubmit = (event) => {
        event.preventDefault();
        submit();
    };
    return h("form", { class: "row center", role: "search", onsubmit }, h("div", { class: "grow search-field" }, text), place, shard, h("button", { type: "submit" }, "Search"));
}
async function showResults(part, search, restart) {
    const { root, signal } = part;
    const selected = new Map();
    const status = h("span", { class: "grow", role: "status" });
    const buttons = h("span", { class: "row center" });
    const failure = h("div", { class: "notice-slot" });
    const list = h("div", { class: "view" }, skeleton(4));
    let rows = 0;
    const button = (label, props, run) => {
        const onclick = () => {
            fill(failure);
            void guarded(failure, signal, async () => run());
        };
        return h("button", { type: "button", ...props, onclick }, label);
    };
    const progress = () => fill(status, h("span", { class: "muted" }, `Searching: ${count(search.letters.length)} found in ${count(search.scanned)}`));
    const more = async () => {
        rows += ROWS_STEP;
        await search.fillTo(rows, progress);
        draw();
    };
    const selectAll = async () => {
        await search.fillTo(SELECTED_MAX, progress);
        for (const letter of search.letters.slice(0, SELECTED_MAX))
            selected.set(idOf(letter), letter);
        draw();
    };
    const selectNone = () => {
        selected.clear();
        draw();
    };
    const act = async (action, letters) => {
        if (await apply(part, action, letters))
            await restart();
    };
    const drawButtons = () => {
        const none = selected.size === 0;
        const locked = { disabled: none || !state.mayWrite };
        const found = search.letters.length;
        const all = search.isDone && found <= SELECTED_MAX ? `Select all ${count(found)}` : `Select up to ${count(SELECTED_MAX)}`;
        fill(buttons, !none && [h("b", {}, `${count(selected.size)} selected`), button("Select none", { class: "ghost" }, selectNone)], button(all, { disabled: search.isDone && found === 0 }, selectAll), button("Download", { disabled: none }, () => download(part, selected)), button("Redrive", { class: "primary", ...locked }, () => act("redrive", selected)), button("Discard", { class: "danger", ...locked }, () => act("discard", selected)), !none && !state.mayWrite && h("span", { class: "muted" }, "Switch editing on to redrive or discard them."));
    };
    const draw = () => {
        const letters = search.isDone ? [...search.letters].sort((a, b) => b.set_aside_at_ms - a.set_aside_at_ms) : search.letters;
        const shown = letters.slice(0, rows);
        const actOnOne = (action, letter) => void guarded(failure, signal, () => act(action, new Map([[idOf(letter), letter]])));
        fill(status, summary(search, shown.length));
        fill(list, missingShards(search.skipped), shown.length === 0 ? nothing(search) : letterTable(part, shown, { selected, onSelect: drawButtons, act: actOnOne }), (!search.isDone || shown.length < letters.length) && h("div", { class: "row end" }, button("Show more", { "data-page": "next" }, more)));
        drawButtons();
    };
    fill(root, h("div", { class: "row center said" }, status, buttons), failure, list, commandLine(() => command(part, search.wanted)));
    state.onEditing(drawButtons, signal);
    await more();
}
function summary({ wanted, letters, scanned, isDone }, shown) {
    const found = wanted.text === "" ? plural(letters.length, "dead letter") : plural(letters.length, "match", "matches");
    const among = wanted.text === "" ? "" : ` in ${plural(scanned, "dead letter")}`;
    const order = isDone ? ", newest first" : " so far, in the order of shard and offset";
    const part = shown < letters.length ? `; ${count(shown)} shown` : "";
    return [h("b", {}, found), h("span", { class: "muted" }, among, letters.length > 1 || !isDone ? order : "", part)];
}
function nothing({ wanted, skipped, isDone }) {
    if (!isDone || skipped.size > 0)
        return empty("Nothing found so far", "Not all dead letters have been searched.");
    if (wanted.text !== "")
        return empty("Nothing found", `No dead letter contains “${wanted.text}”.`);
    return empty("No dead letters", "A record appears here, with the worker's reason, when it has used all its attempts.");
}
function command({ space, stream, group }, { text, place, shard }) {
    return felixctl(space, "group", "dead-letters", "ls", stream, group, text === "" ? null : option(`--${place || "search"}`, text), shard === "" ? null : option("--shard", shard));
}
