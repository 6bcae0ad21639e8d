/** Sums up the cluster's health, for the first page and the cluster page. */

import { get, pause, Refused } from "../api.js";
import { fill, h, type Child } from "../dom.js";
import { bytes, duration, plural, time } from "../format.js";
import { type Broker, health, isDown, isRemoved, type Member, outages } from "../health.js";
import { badge, card, table } from "../parts.js";
import { path } from "../router.js";
import type { Health } from "../types.js";

/** The free share of a disk below which its broker logs a warning. */
const DISK_LOW = 0.1;
const BROKERS_SHOWN = 6;

/** Keeps a card up to date in `where`. It stays hidden while `load` finds nothing, and for a user without `node.view`. */
export async function watchCard(where: HTMLElement, title: string, signal: AbortSignal, load: () => Promise<Child>): Promise<void> {
  while (!signal.aborted) {
    if (!document.hidden) {
      const content = await load().catch((error: Error) => (error instanceof Refused && error.status === 403 ? null : h("p", { class: "notice" }, `Unknown: ${error.message}`)));
      where.classList.toggle("hidden", !content);
      fill(where, content && card(title, content));
      if (content === null) return;
    }
    await pause(3000, signal);
  }
}

export function watchHealth(where: HTMLElement, space: string, signal: AbortSignal): Promise<void> {
  return watchCard(where, "Cluster", signal, async () => {
    const now = await get<Health>(["health"], {}, signal);
    const brokers = now.brokers.filter((broker) => !isRemoved(broker));
    return brokers.length > 0 && [verdict(now), brokerTable(brokers), h("a", { href: path(space, "cluster") }, "Shards, members and moves")];
  });
}

/** Says what is wrong and what to do. */
export function verdict({ brokers: all, shards, members }: Health): HTMLElement {
  const brokers = all.filter((broker) => !isRemoved(broker));
  const reported = shards.filter((shard) => health(shard) === "needs attention");
  const problems = [
    ...outages(brokers, shards),
    memberOutage(members ?? []),
    reported.length > 0 && `There is a problem with ${plural(reported.length, "shard")}: ${reported[0]?.health?.problem?.reason}. felixctl doctor says what to do.`,
    brokers.some(({ placement }) => placement.reasons.includes("waiting_for_data")) && "The cluster is waiting for the broker that holds the existing data. Start it.",
  ].filter((problem) => problem !== false);
  const filling = brokers.filter(isFilling).map(({ node }) => node.node_id);
  const disks = filling.length > 0 && `Little disk space is left on ${filling.join(", ")}. Add space, shorten retention or move shards away.`;
  if (problems.length === 0) return h("p", { class: disks ? "notice" : "notice good" }, "All brokers are up, and every shard has a leader. ", disks);
  return h("div", { class: "problem" }, problems.map((problem) => h("p", {}, problem)), disks && h("p", {}, disks));
}

function memberOutage(members: readonly Member[]): string | false {
  const voters = members.filter(({ role }) => role === "voter");
  const lost = voters.filter(({ reachable }) => reachable === false);
  const spare = Math.floor((voters.length - 1) / 2) - lost.length;
  const cost = spare < 0 ? "Without a majority, nothing can be changed and failed brokers are not replaced." : spare === 0 ? "It stops if one more fails." : "It still has a majority.";
  return lost.length > 0 && `The control plane cannot reach ${lost.map(({ member, address }) => `member ${member} (${address})`).join(", ")}. ${cost}`;
}

export function brokerState(broker: Broker): Child {
  const { lifecycle, down_since_ms: since } = broker.node.status;
  const left = lifecycle === "draining" ? broker.placement.moves_left : undefined;
  return [
    badge(lifecycle, isDown(broker) ? "bad" : lifecycle === "live" ? "good" : "warn"),
    left !== undefined && ` ${plural(left, "move")} left`,
    typeof since === "number" && [` for ${duration(Math.max(1000, Date.now() - since))} `, h("div", { class: "cut muted small-text" }, `since ${time(since).slice(0, 19)}`)],
  ];
}

function isFilling({ node }: Broker): boolean {
  const { disk } = node.status;
  return !!disk && disk.free_bytes < disk.total_bytes * DISK_LOW;
}

export function freeSpace(broker: Broker): Child {
  const { disk } = broker.node.status;
  if (!disk) return "–";
  const text = `${bytes(disk.free_bytes)} of ${bytes(disk.total_bytes)}`;
  return isFilling(broker) ? badge(text, "warn") : text;
}

/** The first few brokers, problems first. */
function brokerTable(brokers: Broker[]): Child {
  const rank = (broker: Broker): number => (isDown(broker) ? 0 : isFilling(broker) ? 1 : 2);
  const rows = table<Broker>(
    [
      { name: "Broker", cell: ({ node }) => h("b", {}, node.node_id) },
      { name: "State", cell: brokerState },
      { name: "Version", cell: ({ node }) => node.status.version ?? "–" },
      { name: "Free disk space", kind: "num", cell: freeSpace },
    ],
    brokers.sort((a, b) => rank(a) - rank(b)).slice(0, BROKERS_SHOWN),
  );
  return [rows, brokers.length > BROKERS_SHOWN && h("p", { class: "muted" }, `Showing ${BROKERS_SHOWN} of ${brokers.length} brokers, problems first.`)];
}
