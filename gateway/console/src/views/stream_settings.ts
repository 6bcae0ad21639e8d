/** What a stream promises, and how its shards are. */

import { get } from "../api.js";
import { bars, chart, spark } from "../charts.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h, type Child } from "../dom.js";
import { bytes, count, rate } from "../format.js";
import type { Shard as Assignment } from "../health.js";
import { badge, card, facts, poll, table } from "../parts.js";
import { link } from "../router.js";
import { ifServed, recordCount } from "../shards.js";
import { rates } from "../state.js";
import type { Page, Shard, ShardHistory, StreamFull } from "../types.js";
import { watchCard } from "./cluster_health.js";
import { manage } from "./manage.js";
import { shardTable as copyTable } from "./shard_table.js";
import type { Part } from "./stream.js";
import { acknowledgement, kept } from "./streams.js";

export async function settings({ root, space, stream, signal }: Part): Promise<void> {
  const picture = h("div", {});
  const sizes = h("div", {});
  const shards = h("div", {});
  const history = h("div", { class: "hidden" });
  const copies = h("div", { class: "hidden" });
  void watchCard(copies, "Leaders and copies", signal, async () => {
    const { items } = await get<Page<Assignment>>(["ns", space, "streams", stream.stream, "copies"], {}, signal);
    return items.length > 0 && copyTable(items);
  });
  root.append(
    acknowledgement(stream),
    h("div", { class: "grid wide-first" }, card("Records per second", picture), card("Bytes by shard", sizes)),
    shards,
    history,
    copies,
    card("Settings", known(stream)),
    stream.settings === null ? "" : manage("stream", stream.stream, stream.settings, { space, signal }),
    commandLine(() => felixctl(space, "stream", "info", stream.stream)),
  );
  await poll(signal, 2000, root, async () => {
    const now = await get<StreamFull>(["ns", space, "streams", stream.stream], {}, signal);
    rates.take(space, [now], Date.now());
    fill(picture, chart(rates.of(space, stream.stream), `records a second of ${stream.stream}`, "records/s"));
    fill(sizes, bars(now.shards.map((shard) => ({ name: `shard ${shard.shard}`, value: shard.bytes, text: ifServed([shard], bytes(shard.bytes)) })), "bytes by shard"));
    fill(shards, shardTable(space, stream.stream, now.shards));
    history.classList.toggle("hidden", !now.history?.length);
    if (now.history) fill(history, card("History", historyTable(now.history)));
  });
}

function shardTable(space: string, stream: string, rows: Shard[]): HTMLElement {
  return table<Shard>(
    [
      { name: "Shard", cell: (shard) => [h("a", { href: link([space, "streams", stream], { shard: shard.shard }) }, String(shard.shard)), shard.error === null ? null : [" ", badge("unavailable", "bad"), h("div", { class: "muted small-text" }, shard.error_message)]] },
      { name: "Oldest", kind: "num", cell: (shard) => ifServed([shard], count(shard.start)) },
      { name: "Next", kind: "num", cell: (shard) => ifServed([shard], count(shard.end)) },
      { name: "Records", kind: "num", cell: (shard) => recordCount([shard], count) },
      { name: "Size", kind: "num", cell: (shard) => ifServed([shard], bytes(shard.bytes)) },
      { name: "Last two minutes", kind: "pic", cell: (shard) => spark(rates.ofShard(space, stream, shard.shard), `rate of shard ${shard.shard}`) },
      { name: "Rate", kind: "num", cell: (shard) => ifServed([shard], rate(rates.ofShard(space, stream, shard.shard).last)) },
    ],
    rows,
    (shard) => link([space, "streams", stream], { shard: shard.shard }),
  );
}

function historyTable(rows: ShardHistory[]): HTMLElement {
  return table<ShardHistory>(
    [
      { name: "Shard", cell: (shard) => shard.shard },
      { name: "On disk from", kind: "num", cell: (shard) => count(shard.local_start) },
      { name: "Uploaded to", kind: "num", cell: (shard) => count(shard.uploaded_end) },
      { name: "On disk", kind: "num", cell: (shard) => bytes(shard.local_bytes) },
      { name: "In the store", kind: "num", cell: (shard) => bytes(shard.remote_bytes) },
      { name: "Waiting", kind: "num", cell: (shard) => bytes(shard.waiting_bytes) },
      { name: "State", kind: "wide", cell: historyState },
    ],
    rows,
  );
}

function historyState({ damaged, error, deletion_paused }: ShardHistory): Child {
  if (damaged.length > 0) return [badge("damaged", "bad"), ` ${damaged.join(", ")}`];
  if (error !== null) return [badge("store fails", "bad"), ` ${error}`];
  return deletion_paused ? badge("deletion paused", "warn") : badge("ok", "good");
}

function known(stream: StreamFull): HTMLElement {
  const rows: [string, string][] = [
    ["storage", stream.durable ? "disk" : "memory"],
    ["retention", kept(stream)],
    ["largest record", bytes(stream.max_record_bytes)],
    ["your access", [stream.may_subscribe ? "subscribe" : "", stream.may_publish ? "publish" : "", stream.may_manage ? "manage" : ""].filter((word) => word !== "").join(", ")],
  ];
  if (stream.settings === null) return h("div", {}, facts(rows), h("p", { class: "muted" }, "You need permission to manage this stream to see its other settings."));
  const local = stream.settings["local_retention"];
  if (stream.has_history) rows.push(["history", local ? `uploaded records stay on disk for ${local}` : "turned off"]);
  return facts([...rows, ["key routing", String(stream.settings["routing"])], ["region", String(stream.settings["region"] ?? "–")]]);
}
