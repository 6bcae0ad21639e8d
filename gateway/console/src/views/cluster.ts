/** Shows the health of the cluster: brokers, control plane members, zones, leaders, replica lag, moves and disks. */

import { get } from "../api.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h, type Child } from "../dom.js";
import { count, plural } from "../format.js";
import { type Broker, countOf, health, HEALTH, isDown, isRemoved, type Member, type Shard } from "../health.js";
import { empty } from "../overlay.js";
import { badge, card, heading, poll, skeleton, stat, table } from "../parts.js";
import type { Context, View } from "../router.js";
import type { Cluster, MoveItem } from "../types.js";
import { brokerState, freeSpace, verdict } from "./cluster_health.js";
import { fullName, isOwn, name, SHARDS_SHOWN, shardTable, size } from "./shard_table.js";

export const cluster = (): View => ({ title: "Cluster", show });

async function show({ root, signal }: Context): Promise<void> {
  const top = h("div", { class: "view" }, skeleton(6));
  const list = h("div", {});
  let shards: Shard[] = [];
  const drawShards = () => fill(list, shardTable(shards.filter((shard) => [fullName(shard), shard.leader, ...shard.replicas].some((name) => name.includes(filter.value.trim())))));
  const filter = h("input", { type: "search", placeholder: "Filter by name or broker  ( / )", "data-search": true, "aria-label": "Filter by name or broker", oninput: drawShards });
  const shardCard = card("Shards", h("div", { class: "row center" }, filter), list);
  shardCard.classList.add("hidden");
  root.append(heading("All namespaces", "Cluster"), top, shardCard, commandLine(() => felixctl(null, "broker", "ls")));
  await poll(signal, 3000, root, async () => {
    const now = await get<Cluster>(["cluster"], {}, signal).catch((error: unknown) => {
      // Old figures would say that all is well.
      fill(top);
      shardCard.classList.add("hidden");
      throw error;
    });
    const brokers = now.brokers.filter((broker) => !isRemoved(broker));
    shards = now.shards.sort((a, b) => HEALTH.indexOf(health(a)) - HEALTH.indexOf(health(b)) || Number(isOwn(b)) - Number(isOwn(a)));
    shardCard.classList.toggle("hidden", brokers.length === 0);
    if (brokers.length === 0) return fill(top, empty("No broker has registered", ["Start one, or run ", h("code", {}, "felixctl doctor"), "."]));
    fill(top, verdict(now), numbers(brokers, shards), card("Brokers", brokerTable(brokers)), memberTable(now.members), moves(now));
    drawShards();
  });
}

function numbers(brokers: readonly Broker[], shards: readonly Shard[]): HTMLElement {
  const zones = new Set(brokers.flatMap(({ node }) => node.spec.zone ?? []));
  const lags = shards.flatMap(({ followers }) => followers ?? []).map(({ lag }) => lag ?? 0);
  return h(
    "div",
    { class: "stats" },
    stat("Brokers up", `${brokers.filter((broker) => !isDown(broker)).length} of ${brokers.length}`, zones.size === 0 ? "no zones set" : `in ${plural(zones.size, "zone")}`),
    stat("Shards", count(shards.length), `${count(countOf(shards, "moving"))} moving`),
    stat("Without a leader", count(countOf(shards, "leader down"))),
    stat("Missing a copy", count(countOf(shards, "no majority", "replica down"))),
    stat("Largest replica lag", lags.length === 0 ? "–" : count(lags.reduce((a, b) => Math.max(a, b))), "records"),
  );
}

function brokerTable(brokers: readonly Broker[]): HTMLElement {
  return table<Broker>(
    [
      { name: "Broker", kind: "wide", cell: ({ node }) => [h("b", {}, node.node_id), h("div", { class: "mono muted" }, node.spec.client_addr)] },
      { name: "State", cell: brokerState },
      { name: "Version", cell: ({ node }) => node.status.version ?? "–" },
      { name: "Zone", cell: ({ node }) => h("span", { class: "cut" }, node.spec.zone ?? "–") },
      { name: "Leads", kind: "num", cell: ({ placement }) => count(placement.load.leaders) },
      { name: "Replicas", kind: "num", cell: ({ placement }) => count(placement.load.replicas) },
      { name: "Data on disk", kind: "num", cell: ({ placement }) => size(placement.load.mib) },
      { name: "Free disk space", kind: "num", cell: freeSpace },
    ],
    brokers,
  );
}

function memberTable(members: Member[] | null): Child {
  if (members === null || members.length === 0) return null;
  const rows = table<Member>(
    [
      { name: "Member", cell: ({ member }) => h("b", {}, member) },
      { name: "State", cell: ({ reachable }) => (reachable === undefined ? "–" : reachable ? badge("reachable", "good") : badge("unreachable", "bad")) },
      { name: "Role", cell: ({ role, leads }) => (leads ? "leader" : role) },
      { name: "Address", cell: ({ address }) => h("code", {}, address || "–") },
    ],
    members,
  );
  return card("Control plane", rows);
}

function moves({ moves: all }: Cluster): Child {
  if (all.items.length === 0 && !all.paused) return null;
  const rows = table<MoveItem>(
    [
      { name: "Stream or cache", kind: "wide", cell: name },
      { name: "Shard", kind: "num", cell: (move) => move.shard },
      { name: "To", cell: (move) => move.destination },
      { name: "Reason", cell: (move) => move.reason },
      { name: "Step", cell: (move) => move.step },
      { name: "Copied", kind: "num", cell: (move) => (typeof move.copied_percent === "number" ? `${move.copied_percent}%` : "–") },
    ],
    all.items.slice(0, SHARDS_SHOWN),
  );
  return card(["Moves", all.paused && badge("paused", "warn")], rows);
}
