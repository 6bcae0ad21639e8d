/** What a stream promises, and how its shards are. */

import { get } from "../api.js";
import { bars, chart, spark } from "../charts.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h } from "../dom.js";
import { bytes, count, rate } from "../format.js";
import type { Shard as Assignment } from "../health.js";
import { badge, card, facts, poll, table } from "../parts.js";
import { link } from "../router.js";
import { ifServed } from "../shards.js";
import { rates } from "../state.js";
import type { Page, Shard, StreamFull } from "../types.js";
import { watchCard } from "./cluster_health.js";
import { manage } from "./manage.js";
import { shardTable as copyTable } from "./shard_table.js";
import type { Part } from "./stream.js";
import { acknowledgement, kept } from "./streams.js";

export async function settings({ root, space, stream, signal }: Part): Promise<void> {
  const picture = h("div", {});
  const sizes = h("div", {});
  const shards = h("div", {});
  const copies = h("div", { class: "hidden" });
  void watchCard(copies, "Leaders and copies", signal, async () => {
    const { items } = await get<Page<Assignment>>(["ns", space, "streams", stream.stream, "copies"], {}, signal);
    return items.length > 0 && copyTable(items);
  });
  root.append(
    acknowledgement(stream),
    h("div", { class: "grid wide-first" }, card("Records per second", picture), card("Bytes by shard", sizes)),
    shards,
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
  });
}

function shardTable(space: string, stream: string, rows: Shard[]): HTMLElement {
  return table<Shard>(
    [
      { name: "Shard", cell: (shard) => [h("a", { href: link([space, "streams", stream], { shard: shard.shard }) }, String(shard.shard)), shard.error === null ? null : [" ", badge(shard.error, "bad")]] },
      { name: "Oldest", kind: "num", cell: (shard) => ifServed([shard], count(shard.start)) },
      { name: "Next", kind: "num", cell: (shard) => ifServed([shard], count(shard.end)) },
      { name: "Records", kind: "num", cell: (shard) => ifServed([shard], count(shard.end - shard.start)) },
      { name: "Size", kind: "num", cell: (shard) => ifServed([shard], bytes(shard.bytes)) },
      { name: "Last two minutes", kind: "pic", cell: (shard) => spark(rates.ofShard(space, stream, shard.shard), `rate of shard ${shard.shard}`) },
      { name: "Rate", kind: "num", cell: (shard) => ifServed([shard], rate(rates.ofShard(space, stream, shard.shard).last)) },
    ],
    rows,
    (shard) => link([space, "streams", stream], { shard: shard.shard }),
  );
}

function known(stream: StreamFull): HTMLElement {
  const rows: [string, string][] = [
    ["storage", stream.durable ? "disk" : "memory"],
    ["retention", kept(stream)],
    ["largest record", bytes(stream.max_record_bytes)],
    ["your access", [stream.may_subscribe ? "subscribe" : "", stream.may_publish ? "publish" : "", stream.may_manage ? "manage" : ""].filter((word) => word !== "").join(", ")],
  ];
  if (stream.settings === null) return h("div", {}, facts(rows), h("p", { class: "muted" }, "You need permission to manage this stream to see its other settings."));
  return facts([...rows, ["key routing", String(stream.settings["routing"])], ["region", String(stream.settings["region"] ?? "–")]]);
}
