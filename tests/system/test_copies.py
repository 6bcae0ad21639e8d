"""No copy is deleted before its replacement holds the log."""

import json
import subprocess

import pytest
from brokers import PATIENCE_SECONDS, until

RECORDS = [f"record-{number}" for number in range(100)]


def replica_sets(cluster):
    return [json.loads(line)["replicas"] for line in cluster.run("shard", "ls", "--json").splitlines()]


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_drain_keeps_its_copy_while_the_replacement_cannot_be_reached(start, role):
    cluster = start(brokers=4)
    cluster.run("stream", "create", "orders", "--replication", "3")
    cluster.publish("orders", RECORDS)
    shard = cluster.json("shard", "info", "orders")
    (spare,) = cluster.others(*shard["replicas"])
    follower = next(name for name in shard["replicas"] if name != shard["leader"])
    drained = shard["leader"] if role == "leader" else follower
    before = replica_sets(cluster)
    with cluster.peers_blocked(spare):
        if role == "leader":
            cluster.run("shard", "move", "orders", "--shard", "0", "--to", spare)
        drain = cluster.spawn("drain", ["broker", "drain", drained, "--wait"])
        # Longer than a leader waits for a silent follower.
        with pytest.raises(subprocess.TimeoutExpired):
            drain.wait(12)
        cluster.publish("orders", ["meanwhile"], *cluster.via(follower))
        assert replica_sets(cluster) == before
        assert cluster.segments(drained, "orders")
    assert drain.wait(PATIENCE_SECONDS) == 0
    assert b"meanwhile" in b"".join(segment.read_bytes() for segment in cluster.segments(spare, "orders"))
    until(lambda: cluster.segments(drained, "orders"), "the drained copy to be deleted")
    assert cluster.read("orders") == [*RECORDS, "meanwhile"]
