"""No copy is deleted before its replacement holds the log."""

import subprocess

import pytest
from brokers import PATIENCE_SECONDS, until

RECORDS = [f"record-{number}" for number in range(100)]


def shards_on(cluster, broker):
    shards = cluster.json("shard", "ls")["items"]
    return {(shard["stream"], shard["shard"]) for shard in shards if broker in shard["replicas"]}


@pytest.mark.parametrize("role", ["follower", pytest.param("leader", marks=pytest.mark.long)])
def test_a_drain_keeps_its_copy_while_the_replacement_cannot_be_reached(start, role):
    cluster = start(brokers=4)
    cluster.run("stream", "create", "ledger", "--replication", "3")
    cluster.publish("ledger", RECORDS)
    shard = cluster.json("shard", "info", "ledger")
    (spare,) = cluster.others(*shard["replicas"])
    follower = next(name for name in shard["replicas"] if name != shard["leader"])
    drained = shard["leader"] if role == "leader" else follower
    before = shards_on(cluster, spare)
    with cluster.peers_blocked(spare):
        if role == "leader":
            cluster.run("shard", "move", "ledger", "--shard", "0", "--to", spare)
        drain = cluster.spawn("drain", ["broker", "drain", drained, "--wait"])
        # Longer than a leader waits for a silent follower.
        with pytest.raises(subprocess.TimeoutExpired):
            drain.wait(12)
        cluster.publish("ledger", ["meanwhile"], *cluster.via(follower))
        assert shards_on(cluster, spare) <= before
        assert cluster.segments(drained, "ledger")
    assert drain.wait(PATIENCE_SECONDS) == 0
    assert b"meanwhile" in b"".join(segment.read_bytes() for segment in cluster.segments(spare, "ledger"))
    until(lambda: cluster.segments(drained, "ledger"), "the drained copy to be deleted")
    assert cluster.read("ledger") == [*RECORDS, "meanwhile"]
