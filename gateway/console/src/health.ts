/** Judges brokers and shards from the control plane's JSON. */

import { plural } from "./format.js";
import type { BrokerItem, ClusterShard, MemberItem } from "./types.js";

export type Broker = BrokerItem;
export type Member = MemberItem;
export type Shard = ClusterShard;

/** The states of a shard, worst first. */
export const HEALTH = ["leader down", "no majority", "replica down", "needs attention", "moving", "healthy"] as const;
type ShardState = (typeof HEALTH)[number];

export function health({ leader, replicas, unavailable, joining, followers, state: step, health: reported }: Shard): ShardState {
  if (unavailable.includes(leader)) return "leader down";
  const down = replicas.filter((name) => unavailable.includes(name) || followers?.some((one) => one.node_id === name && one.state === "stalled")).length;
  if (down > 0) return down * 2 >= replicas.length + 1 ? "no majority" : "replica down";
  if (joining.length > 0 || step !== "active") return "moving";
  return reported?.problem ? "needs attention" : "healthy";
}

export function countOf(shards: readonly Shard[], ...wanted: ShardState[]): number {
  return shards.filter((shard) => wanted.includes(health(shard))).length;
}

export function isDown({ node }: Broker): boolean {
  return node.status.lifecycle === "down";
}

/** Says which brokers are down, and what that costs. */
export function outages(brokers: readonly Broker[], shards: readonly Shard[]): string[] {
  const down = brokers.filter((broker) => isDown(broker) && !isRemoved(broker)).map(({ node }) => node.node_id);
  const [leaderless, minority, degraded] = [countOf(shards, "leader down"), countOf(shards, "no majority"), countOf(shards, "replica down")];
  return [
    down.length > 0 && `Down: ${down.join(", ")}. Restart ${down.length === 1 ? "this broker" : "these brokers"}.`,
    leaderless > 0 && `${plural(leaderless, "shard")} cannot be read or written until a broker with a copy is back.`,
    minority > 0 && `${plural(minority, "shard")} cannot acknowledge quorum writes until a replica is back.`,
    degraded > 0 && `A copy is unreachable for ${plural(degraded, "shard")}. Reads and writes continue.`,
  ].filter((problem) => problem !== false);
}

export function isRemoved({ placement }: Broker): boolean {
  return placement.reasons.includes("removed");
}
