/** Lists the counters of a cache, and adds to one. */

import { get, postOnce } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { fill, h } from "../dom.js";
import { confirm, empty, guarded, newest, toast } from "../overlay.js";
import { card, field, skeleton, stat, table, writeControls } from "../parts.js";
import { setQuery } from "../router.js";
import type { Counter, Page, Sum } from "../types.js";
import type { CachePart } from "./cache.js";

export async function counters(part: CachePart): Promise<void> {
  const { root, space, cache, query, signal } = part;
  let prefix = query.get("prefix") ?? "";
  let after = query.get("after");
  const list = h("div", { class: "view" }, skeleton(5));
  const side = h("div", { class: "view details" }, h("p", { class: "muted" }, "Choose a counter to add to it. To start a new one, enter its key and open it."));
  const line = commandLine(() => felixctl(space, "counter", "ls", cache.cache, prefix === "" ? null : prefix, after === null ? null : option("--after", after)));
  const open = (key: string) => {
    setQuery({ key });
    fill(side, skeleton(3));
    // On a narrow screen the details are below the list.
    return newest(side, signal, (signal) => counter({ ...part, signal }, side, key, load)).then(() => side.scrollIntoView({ block: "nearest" }));
  };
  const load = () =>
    newest(list, signal, async (signal) => {
      const { items, next } = await get<Page<Counter>>(["ns", space, "caches", cache.cache, "counters"], { prefix, after, limit: 100 }, signal);
      fill(
        list,
        items.length === 0 ? empty("No counters", prefix === "" ? "A counter appears with its first add. Counters are separate from the cache's keys." : `No counter begins with “${prefix}”.`) : counterTable(items, open),
        h(
          "div",
          { class: "row end" },
          after !== null && h("button", { type: "button", class: "small", "data-page": "back", onclick: () => turn(null) }, "First page"),
          next !== null && h("button", { type: "button", class: "small", "data-page": "next", onclick: () => turn(next) }, "More counters"),
        ),
      );
    });
  const turn = (to: string | null) => {
    after = to;
    setQuery({ prefix, after });
    line.refresh();
    void load();
  };
  const search = h("input", { type: "search", value: prefix, placeholder: "Counters that begin with…  ( / )", "data-search": true, "aria-label": "Prefix" });
  const onsubmit = (event: Event) => {
    event.preventDefault();
    prefix = search.value;
    turn(null);
  };
  const openTyped = () => (search.value === "" ? search.focus() : void open(search.value));
  root.append(
    h("form", { class: "row center", onsubmit }, h("div", { class: "grow" }, search), h("button", { type: "submit" }, "List"), h("button", { type: "button", onclick: openTyped }, "Open counter")),
    h("div", { class: "grid" }, list, side),
    line,
  );
  const key = query.get("key") ?? "";
  await Promise.all([load(), key !== "" && open(key)]);
}

function counterTable(rows: readonly Counter[], open: (key: string) => Promise<void>): HTMLElement {
  return table<Counter>(
    [
      { name: "Counter", kind: "wide", cell: ({ key }) => h("button", { type: "button", class: "bare counter-key", onclick: () => void open(key) }, key) },
      { name: "Value", kind: "num", cell: ({ value }) => value },
    ],
    rows,
  );
}

async function counter(part: CachePart, side: HTMLElement, key: string, changed: () => Promise<void>): Promise<void> {
  const { space, cache, signal } = part;
  const route = ["ns", space, "caches", cache.cache, "counter"];
  const shown = h("div", {});
  const draw = ({ value }: Sum) =>
    fill(shown, value === null ? stat("Value", "–", "no such counter yet") : h("div", { class: "view" }, stat("Value", value), commandLine(() => felixctl(space, "counter", "get", cache.cache, key))));
  draw(await get<Sum>(route, { key }, signal));
  const delta = h("input", { type: "number", value: 1, step: 1, min: Number.MIN_SAFE_INTEGER, max: Number.MAX_SAFE_INTEGER, required: true, "aria-label": "Add" });
  const add = async (event: Event) => {
    event.preventDefault();
    const amount = delta.valueAsNumber;
    const command = commandLine(() => felixctl(space, "counter", "add", cache.cache, key, amount));
    const what = h("p", {}, "Add ", h("b", {}, amount), " to counter ", h("b", {}, key), " of cache ", h("b", {}, cache.cache), ".");
    if (!(await confirm({ title: "Add to a counter", what, button: "Add", command }))) return;
    const send = postOnce<Sum>(route, { key, delta: amount });
    await guarded(shown, signal, async () => {
      draw(await send());
      toast("added");
      await changed();
    });
  };
  const form = h("form", { class: "row", onsubmit: (event: Event) => void add(event) }, field("Add", delta), h("button", { type: "submit", class: "primary" }, "Add"));
  fill(side, card(h("code", { class: "entry-key" }, key), shown, writeControls({ action: "add to a counter", allowed: cache.may_add, signal }, form)));
}
