/** The streams of a namespace. */

import { get } from "../api.js";
import { meter, spark } from "../charts.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h } from "../dom.js";
import { bytes, count, duration, rate } from "../format.js";
import { empty } from "../overlay.js";
import { badge, heading, poll, skeleton, table } from "../parts.js";
import { path, setQuery, type Context, type View } from "../router.js";
import { ifServed, recordCount } from "../shards.js";
import { rates } from "../state.js";
import type { Page, Stream, StreamFull } from "../types.js";

export const streams = (params: Readonly<Record<string, string>>): View => {
  const space = params["ns"] ?? "default";
  return { title: `Streams of ${space}`, show: (context) => show(space, context) };
};

async function show(space: string, { root, query, signal }: Context): Promise<void> {
  const list = h("div", {}, skeleton(8));
  const more = h("div", { class: "row end" });
  let filter = query.get("q") ?? "";
  let after = query.get("after");
  let page: Page<Stream> | null = null;
  const draw = () => {
    if (page === null) return;
    const shown = page.items.filter((stream) => stream.stream.includes(filter));
    fill(list, shown.length === 0 ? nothing(space, page.items.length > 0) : streamTable(space, shown));
    const next = page.next;
    fill(
      more,
      after === null ? null : h("button", { type: "button", "data-page": "back", onclick: () => turn(null) }, "First page"),
      next === null ? null : h("button", { type: "button", "data-page": "next", onclick: () => turn(next) }, "Next page"),
    );
  };
  const load = async () => {
    page = await get<Page<Stream>>(["ns", space, "streams"], { limit: 200, after }, signal);
    rates.take(space, page.items, Date.now());
    draw();
  };
  const turn = (to: string | null) => {
    after = to;
    setQuery({ after: to });
    void load();
  };
  const search = h("input", {
    type: "search", value: filter, placeholder: "Filter by name  ( / )", "data-search": true, "aria-label": "Filter by name",
    oninput: () => {
      filter = search.value;
      setQuery({ q: filter });
      draw();
    },
  });
  root.append(
    h("div", { class: "row center" }, heading(`Namespace ${space}`, "Streams"), h("span", { class: "grow" }), search, h("a", { class: "button primary", href: path(space, "new-stream") }, "New stream")),
    list,
    more,
    commandLine(() => felixctl(space, "stream", "ls")),
  );
  await poll(signal, 2000, root, load);
}

function nothing(space: string, filtered: boolean): HTMLElement {
  if (filtered) return empty("No matching streams", "Change the filter above.");
  return empty(
    "No streams yet",
    "A stream is a log of records. This list has the streams that you may publish or subscribe to.",
    commandLine(() => felixctl(space, "stream", "create", "orders")),
  );
}

function streamTable(space: string, rows: Stream[]): HTMLElement {
  const size = (stream: Stream) => stream.shards.reduce((sum, shard) => sum + shard.bytes, 0);
  const top = Math.max(1, ...rows.map(size));
  return table<Stream>(
    [
      { name: "Stream", kind: "wide", cell: (stream) => [h("a", { href: path(space, "streams", stream.stream) }, stream.stream), " ", kinds(stream)] },
      { name: "Shards", kind: "num", cell: (stream) => [String(stream.shards.length), stream.shards.some((shard) => shard.error !== null) ? [" ", badge("unavailable", "bad")] : null] },
      { name: "Records", kind: "num", cell: (stream) => recordCount(stream.shards, count) },
      { name: "Size", kind: "num", cell: (stream) => ifServed(stream.shards, bytes(size(stream))) },
      { name: "", kind: "pic", cell: (stream) => meter(size(stream) / top, undefined, `size of ${stream.stream}`) },
      { name: "Retention", kind: "num", cell: kept },
      { name: "Last two minutes", kind: "pic", cell: (stream) => spark(rates.of(space, stream.stream), `rate of ${stream.stream}`) },
      { name: "Rate", kind: "num", cell: (stream) => ifServed(stream.shards, rate(rates.of(space, stream.stream).last)) },
    ],
    rows,
    (stream) => path(space, "streams", stream.stream),
  );
}

export function kinds(stream: Stream): HTMLElement[] {
  const all: HTMLElement[] = [];
  if (!stream.durable) all.push(badge("in memory", "warn"));
  if (stream.compacted) all.push(badge("compacted"));
  if (stream.has_history) all.push(badge("history"));
  if (!stream.may_subscribe) all.push(badge("no read access"));
  return all;
}

/** Says what an acknowledged record survives. */
export function acknowledgement({ acknowledged_means: text }: StreamFull): HTMLElement {
  return h("p", { class: "sentence" }, text.startsWith("the broker") ? "When a record is acknowledged, " : "An acknowledged record is ", text, ".");
}

export function kept(stream: Stream): string {
  if (stream.compacted) return "newest of each key";
  const bounds = [stream.retention_ms === null ? null : duration(stream.retention_ms), stream.retention_bytes === null ? null : bytes(stream.retention_bytes)];
  const said = bounds.filter((bound) => bound !== null);
  return said.length === 0 ? "no limit" : said.join(", ");
}
