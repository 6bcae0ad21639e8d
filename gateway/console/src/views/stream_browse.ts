/** Records by offset, by time, from either end, and by what they hold. The address always says what is shown. */

import { get } from "../api.js";
import { commandLine, copy, felixctl, option, quote } from "../command.js";
import { DECODERS, type Decoder } from "../decode.js";
import { fill, h } from "../dom.js";
import { count, plural, withTimeZone } from "../format.js";
import { empty, newest } from "../overlay.js";
import { field, select, skeleton } from "../parts.js";
import { setQuery } from "../router.js";
import { startOf } from "../shards.js";
import type { Records } from "../types.js";
import { downloadButton, records } from "./record_table.js";
import type { Part } from "./stream.js";
import { mergedPage } from "./stream_merged.js";
import { search } from "./stream_search.js";

/** How far one search goes before it asks whether to go on. */
const WINDOWS = [1_000, 10_000, 100_000, 1_000_000] as const;
/** A page of all shards costs a request for each, so wider streams open on shard 0. */
const OPEN_MERGED_MAX = 64;

export interface Look {
  shard: number | "all";
  /** `earliest`, `newest`, an offset, `-10m`, a time of RFC 3339, or an offset for each shard: `0:58,1:13`. */
  from: string;
  /** Whether the newest record is on top. Paging keeps the order with which the user began. */
  newestFirst: boolean;
  count: number;
  as: Decoder;
  q: string;
  in: string;
  window: number;
  /** The ranges that are shown or searched, for the command line. */
  shown: { shard: number; from: number | string; count: number }[];
}

function read({ query, stream: { shards } }: Part): Look {
  const number = (name: string, other: number) => {
    const value = Number(query.get(name) ?? other);
    return Number.isSafeInteger(value) && value >= 0 ? value : other;
  };
  const as = query.get("as") as Decoder | null;
  const from = query.get("from") ?? "newest";
  const merged = query.get("shard") === "all" || (!query.has("shard") && shards.length <= OPEN_MERGED_MAX && !/^\d+$/.test(from));
  return {
    shard: merged && shards.length > 1 ? "all" : number("shard", 0),
    from,
    newestFirst: from === "newest" || query.get("order") === "newest",
    count: Math.min(200, Math.max(1, number("count", 50))),
    as: as !== null && DECODERS.includes(as) ? as : "auto",
    q: query.get("q") ?? "",
    in: query.get("in") ?? "key,value,headers",
    window: number("window", 10_000),
    shown: [],
  };
}

export async function browse(part: Part): Promise<void> {
  const { root, space, stream, signal } = part;
  const look = read(part);
  const say = h("div", { class: "row center said", role: "status" });
  const list = h("div", {}, skeleton(8));
  const line = commandLine(() => command(space, stream.stream, look));
  const form = controls(part, look, (changes) => reload(changes));
  const load: Place["load"] = (show) => newest(list, signal, (signal) => show({ ...part, signal }));
  const reload = async (changes: Partial<Look>) => {
    if (signal.aborted) return;
    Object.assign(look, changes, { shown: [] });
    setQuery({ order: look.newestFirst && look.from !== "newest" ? "newest" : null, shard: stream.shards.length > 1 ? look.shard : null, from: look.from === "newest" ? null : look.from, count: look.count === 50 ? null : look.count, as: look.as === "auto" ? null : look.as, q: look.q, in: look.in === "key,value,headers" ? null : look.in, window: look.window === 10_000 ? null : look.window });
    line.refresh();
    await load((current) => (look.q !== "" ? search : look.shard === "all" ? mergedPage : page)(current, look, { say, list, reload, load, moved }));
  };
  // Where the page begins is known when it is there; the command then says so, and the fields if they were not left to choose.
  const moved = (fields: boolean) => {
    if (fields) form.sync();
    line.refresh();
  };
  root.append(form.node, say, list, line);
  await reload({});
}

type Reload = (changes: Partial<Look>) => Promise<void>;

/** Where a page is shown, and who is told. */
export interface Place {
  say: HTMLElement;
  list: HTMLElement;
  reload: Reload;
  /** Shows a page in place of any that is still on its way. */
  load(show: (part: Part) => Promise<void>): Promise<void>;
  moved(fields: boolean): void;
}

/** Which of the ways to begin a position is. */
function kindOf(from: string): string {
  if (from === "earliest" || from === "newest") return from;
  return /^(\d+|\d+:\d+(,\d+:\d+)*)$/.test(from) ? "offset" : "time";
}

function command(space: string, stream: string, look: Look): string {
  const places = { key: "%k", value: "%v", headers: "%h" };
  const fields = look.in.split(",").map((place) => places[place as keyof typeof places] ?? "").join(" ");
  const format = look.q === "" ? null : option("-f", `%o ${fields}\\n`);
  const reads = look.shown.map((range) => felixctl(space, "read", stream, option("--from", range.from), option("--shard", range.shard), option("--count", range.count), format));
  const line = reads.join("; ") || felixctl(space, "read", stream, format);
  return look.q === "" ? line : `${reads.length > 1 ? `{ ${line}; }` : line} | grep -i -F -e ${quote(look.q)}`;
}

function controls(part: Part, look: Look, reload: Reload): { node: HTMLElement; sync(): void } {
  const kind = kindOf(look.from);
  const at = h("input", { type: "text", value: kind === "offset" || kind === "time" ? look.from : "", placeholder: placeholder(kind), "aria-label": "Start", size: 24, spellcheck: "false" });
  at.classList.toggle("hidden", kind === "earliest" || kind === "newest");
  const start = select([["newest", "Newest records"], ["earliest", "Oldest records"], ["offset", "Offset"], ["time", "Time"]], kind, (next) => {
    at.classList.toggle("hidden", next === "earliest" || next === "newest");
    at.placeholder = placeholder(next);
    if (next === "earliest" || next === "newest") void reload({ from: next, newestFirst: next === "newest" });
    else at.focus();
  }, "Begin with");
  const shards = part.stream.shards.map((shard) => [String(shard.shard), `${shard.shard}`] as const);
  const find = h("input", { type: "search", value: look.q, placeholder: "Search key, value and headers  ( / )", "data-search": true, "aria-label": "Search" });
  const places = new Set(look.in.split(","));
  const place = (id: string, name: string) => {
    const box = h("input", { type: "checkbox", checked: places.has(id), onchange: () => {
      if (box.checked) places.add(id);
      else places.delete(id);
    } });
    return h("label", { class: "check" }, box, name);
  };
  const submit = (event: Event) => {
    event.preventDefault();
    const begin = start.value === "offset" || start.value === "time" ? withTimeZone(at.value.trim()) : start.value;
    const from = begin === "" ? "newest" : begin;
    void reload({ from, newestFirst: from === "newest", q: find.value.trim(), in: ["key", "value", "headers"].filter((one) => places.has(one)).join(",") || "value" });
  };
  const sync = () => {
    start.value = kindOf(look.from);
    at.value = start.value === "offset" || start.value === "time" ? look.from : "";
    at.classList.toggle("hidden", at.value === "");
  };
  const node = h(
    "form",
    { class: "card", onsubmit: submit },
    h(
      "div",
      { class: "row" },
      shards.length > 1 ? field("Shard", select([["all", "All"], ...shards], String(look.shard), (next) => void reload({ shard: next === "all" ? next : Number(next) }), "Shard")) : null,
      field("Begin with", start),
      at,
      field("Rows", select([25, 50, 100, 200].map((one) => [String(one), String(one)] as const), String(look.count), (next) => void reload({ count: Number(next) }), "Rows")),
      field("Show as", select(DECODERS.map((one) => [one, one] as const), look.as, (next) => void reload({ as: next as Decoder }), "Show as")),
      h("button", { class: "primary", type: "submit" }, "Show"),
      h("span", { class: "grow" }),
      h("button", { class: "ghost", type: "button", title: "The link includes the filters", onclick: () => void copy(location.href, "link") }, "Copy link"),
    ),
    h("div", { class: "row center" }, h("div", { class: "grow search-field" }, find), place("key", "key"), place("value", "value"), place("headers", "headers"), select(WINDOWS.map((one) => [String(one), `within ${count(one)} records${shards.length > 1 ? " per shard" : ""}`] as const), String(look.window), (next) => void reload({ window: Number(next) }), "Search within")),
  );
  return { node, sync };
}

function placeholder(kind: string): string {
  return kind === "time" ? "-10m or 2026-11-30 09:15" : "57";
}

function request(look: Look): Record<string, string | number> {
  const shard = Number(look.shard);
  return { shard, count: look.count, ...(look.from === "newest" ? { before: "end" } : { from: startOf(look.from, shard) }) };
}

async function page(part: Part, look: Look, place: Place, query = request(look)): Promise<void> {
  const { space, stream, signal } = part;
  const { say, list, reload } = place;
  const found = await get<Records>(["ns", space, "streams", stream.stream, "records"], query, signal);
  const back = async () => {
    if (found.previous === null || signal.aborted) return;
    await place.load((current) => page(current, look, place, { shard: look.shard, before: found.previous ?? 0, count: look.count }));
  };
  const next = () => (found.next === null ? undefined : void reload({ from: String(found.next) }));
  look.shown = [{ shard: found.shard, from: found.from, count: look.count }];
  const chosen = look.from !== "newest" || "from" in query || query["before"] !== "end";
  if (chosen) {
    look.from = String(found.from);
    setQuery({ from: found.from, order: look.newestFirst ? "newest" : null });
  }
  place.moved(chosen);
  const last = found.records.at(-1)?.offset;
  fill(
    say,
    h("b", { "data-from": found.from }, `From offset ${count(found.from)}`),
    h("span", { class: "muted" }, `${plural(found.records.length, "record")}${last === undefined || last === null ? "" : `, to ${count(last)}`}${look.newestFirst ? ", newest first" : ""} · the shard holds ${count(found.start)} to ${found.end === found.start ? "nothing" : count(found.end - 1)}`),
    h("span", { class: "grow" }),
    downloadButton(part, found.records),
    h("button", { type: "button", class: "small", "data-page": "back", disabled: found.previous === null, onclick: () => void back() }, "← Older"),
    h("button", { type: "button", class: "small", "data-page": "next", disabled: found.next === null, onclick: next }, "Newer →"),
  );
  fill(list, found.records.length === 0 ? none(space, stream.stream, found) : records(part, found.records, look));
}

function none(space: string, stream: string, found: Records): HTMLElement {
  if (found.end > found.start) return empty("No newer records", `The newest record has offset ${found.end - 1}.`);
  return empty("This shard holds no records", "Publish one on the Publish tab, or run:", commandLine(() => felixctl(space, "pub", stream, "hello")));
}
