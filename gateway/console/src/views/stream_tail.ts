/** Records as they come. What is kept is bounded, and what was not shown is counted. */

import { follow } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { preview } from "../decode.js";
import { h } from "../dom.js";
import { count, time } from "../format.js";
import { LiveList } from "./live_list.js";
import { dialog, guarded } from "../overlay.js";
import { select } from "../parts.js";
import { contains, detail } from "../record.js";
import { setQuery } from "../router.js";
import type { Dropped, Notice, Rec } from "../types.js";
import type { Part } from "./stream.js";

/** Records that wait while the tail is paused. */
const HELD_MAX = 2000;
const PLACES: ReadonlySet<string> = new Set(["key", "value", "headers"]);

export async function tail(part: Part): Promise<void> {
  const { root, space, stream, query, signal } = part;
  const shard = query.get("shard") ?? "all";
  const from = query.get("from") ?? "latest";
  let paused = false;
  let filter = query.get("q") ?? "";
  let [seen, dropped, hidden] = [0, 0, 0];
  const held: Rec[] = [];
  const failure = h("div", { class: "notice-slot" });
  const dot = h("span", { class: "live-dot" });
  const numbers = h("span", { class: "muted", "data-tail": "numbers" });
  const pauseButton = h("button", { type: "button", class: "primary", "data-pause": true, onclick: () => toggle() }, "Pause");
  const list = new LiveList(() => {
    numbers.textContent = [`${count(seen)} received`, paused ? `${count(held.length)} held` : "", `${count(dropped)} dropped`, hidden > 0 ? `${count(hidden)} filtered out` : ""].filter((text) => text !== "").join(" · ");
  });
  const show = (records: readonly Rec[]) => {
    for (const record of records) {
      if (filter === "" || contains(record, filter, PLACES)) list.add(() => tailLine(record));
      else hidden += 1;
    }
  };
  const toggle = () => {
    paused = !paused;
    pauseButton.textContent = paused ? "Resume" : "Pause";
    dot.className = `live-dot ${paused ? "paused" : "live"}`;
    if (!paused) show(held.splice(0));
    list.redraw();
  };
  const take = (event: string, data: string) => {
    if (event === "records") {
      const records = JSON.parse(data) as Rec[];
      seen += records.length;
      if (!paused) show(records);
      else held.push(...records);
      if (held.length > HELD_MAX) dropped += held.splice(0, held.length - HELD_MAX).length;
    } else if (event === "dropped") {
      const lost = (JSON.parse(data) as Dropped).count;
      dropped += lost;
      if (!paused) list.addNotice(`${count(lost)} records were skipped to keep up.`);
    } else if (event === "end" || event === "reset") {
      list.addNotice((JSON.parse(data) as Notice).message);
    }
    list.redraw();
  };
  const find = h("input", { type: "search", value: filter, placeholder: "Filter records  ( / )", "data-search": true, "aria-label": "Filter", oninput: () => {
    filter = find.value;
    setQuery({ q: filter });
  } });
  const shards = [["all", "all shards"], ...stream.shards.map((one) => [String(one.shard), `shard ${one.shard}`])] as [string, string][];
  root.append(
    h(
      "div",
      { class: "row center" },
      dot,
      pauseButton,
      h("button", { type: "button", class: "ghost", onclick: () => list.clear() }, "Clear"),
      shards.length > 2 ? select(shards, shard, (next) => {
        setQuery({ shard: next === "all" ? null : next }, "push");
        dispatchEvent(new Event("felix:navigate-again"));
      }, "Shard") : null,
      numbers,
      h("span", { class: "grow" }),
      find,
    ),
    failure,
    list.element,
    commandLine(() => felixctl(space, "sub", stream.stream, shard === "all" ? null : option("--shard", shard), from === "latest" ? null : option("--from", from))),
  );
  await guarded(failure, signal, () =>
    follow(
      ["ns", space, "streams", stream.stream, "tail"],
      { shard, from },
      signal,
      (told) => take(told.event, told.data),
      (now, why) => {
        dot.className = `live-dot ${paused ? "paused" : now}`;
        dot.title = now === "live" ? "live" : `Reconnecting: ${why}`;
      },
    ),
  );
}

function tailLine(record: Rec): HTMLElement {
  const open = () => dialog(`Record ${record.offset ?? ""} of shard ${record.shard}`, detail(record, "auto"));
  return h(
    "div",
    { class: "tail-line", onclick: open, "data-offset": record.offset },
    h("span", { class: "offset" }, `${record.shard}:${record.offset ?? "–"}`),
    h("span", { class: "muted" }, time(record.timestamp_ms).slice(11, 23)),
    h("span", {}, record.key === null ? "" : preview(record.key, "auto")),
    h("span", {}, record.value === null ? h("i", { class: "muted" }, "tombstone") : preview(record.value, "auto")),
  );
}

