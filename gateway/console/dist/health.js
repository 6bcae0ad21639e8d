import { plural } from "./format.js";
export const HEALTH = ["leader down", "no majority", "replica down", "needs attention", "moving", "healthy"];
export function health({ leader, replicas, unavailable, joining, followers, state: step, health: reported }) {
    if (unavailable.includes(leader))
        return "leader down";
    const down = replicas.filter((name) => unavailable.includes(name) || followers?.some((one) => one.node_id === name && one.state === "stalled")).length;
    if (down > 0)
        return down * 2 >= replicas.length + 1 ? "no majority" : "replica down";
    if (joining.length > 0 || step !== "active")
        return "moving";
    return reported?.problem ? "needs attention" : "healthy";
}
export function countOf(shards, ...wanted) {
    return shards.filter((shard) => wanted.includes(health(shard))).length;
}
export function isDown({ node }) {
    return node.status.lifecycle === "down";
}
export function outages(brokers, shards) {
    const down = brokers.filter((broker) => isDown(broker) && !isRemoved(broker)).map(({ node }) => node.node_id);
    const [leaderless, minority, degraded] = [countOf(shards, "leader down"), countOf(shards, "no majority"), countOf(shards, "replica down")];
    return [
        down.length > 0 && `Down: ${down.join(", ")}. Restart ${down.length === 1 ? "this broker" : "these brokers"}.`,
        leaderless > 0 && `${plural(leaderless, "shard")} cannot be read or written until a broker with a copy is back.`,
        minority > 0 && `${plural(minority, "shard")} cannot acknowledge quorum writes until a replica is back.`,
        degraded > 0 && `A copy is unreachable for ${plural(degraded, "shard")}. Reads and writes continue.`,
    ].filter((problem) => problem !== false);
}
export function isRemoved({ placement }) {
    return placement.reasons.includes("removed");
}
