"""No copy is deleted before its replacement holds the log."""

import contextlib
import fcntl
import signal
import subprocess

import pytest

from cluster.flips import flip
from rig.cluster import USUAL
from rig.waiting import PATIENCE, nothing, until

RECORDS = [f"record-{number}" for number in range(100)]


def shards_on(cluster, broker):
    shards = cluster.json("shard", "ls")["items"]
    return {(shard["stream"], shard["shard"]) for shard in shards if broker in shard["replicas"]}


@pytest.mark.parametrize("role", ["follower", pytest.param("leader", marks=pytest.mark.long)])
def test_a_drain_keeps_its_copy_while_the_replacement_cannot_be_reached(start, role):
    cluster = start(4, failure_timeout=USUAL, private_network=True)
    cluster.create_stream(name="ledger")
    cluster.publish("ledger", RECORDS)
    shard = cluster.json("shard", "info", "ledger")
    (spare,) = cluster.others(*shard["replicas"])
    follower = next(name for name in shard["replicas"] if name != shard["leader"])
    drained = shard["leader"] if role == "leader" else follower
    before = shards_on(cluster, spare)
    with cluster.fault("block-peers", spare):
        if role == "leader":
            cluster.run("shard", "move", "ledger", "--shard", "0", "--to", spare)
        drain = cluster.spawn("drain", ["felixctl", "broker", "drain", drained, "--wait"])
        # Longer than a leader waits for a silent follower.
        with pytest.raises(subprocess.TimeoutExpired):
            drain.wait(12)
        cluster.publish("ledger", ["meanwhile"], *cluster.via(follower))
        assert shards_on(cluster, spare) <= before
        assert cluster.brokers[drained].segments("ledger")
    assert drain.wait(PATIENCE) == 0
    assert b"meanwhile" in b"".join(segment.read_bytes() for segment in cluster.brokers[spare].segments("ledger"))
    until(lambda: nothing(cluster.brokers[drained].segments("ledger")), "the drained copy to be deleted")
    assert cluster.read("ledger") == [*RECORDS, "meanwhile"]


def test_changing_the_settings_deletes_no_copy_that_is_still_needed(cluster):
    cluster.create_stream(name="ledger", sync="on_commit")
    cluster.publish("ledger", RECORDS)
    until(lambda: len(set(cluster.replicas("ledger"))) <= 1, "the replicas to be equal")
    refused = cluster.attempt("stream", "set", "ledger", "--durable", "false", "--yes")
    assert "would_delete_copies" in refused.stderr, refused

    # Damage that no read has met. The log is too large to be checked whole when it is opened.
    cluster.publish("ledger", ["x" * 1_000_000] * 10)
    leader = cluster.leader("ledger")
    segment = cluster.brokers[leader].segments("ledger")[0]
    flip(segment, segment.read_bytes().index(b"record-50"))
    cluster.run("stream", "set", "ledger", "--replication", "1")
    until(
        lambda: nothing([name for name in cluster.others(leader) if cluster.brokers[name].segments("ledger")]),
        "one copy",
    )
    cluster.kill(leader)
    cluster.start(leader)
    assert cluster.read("ledger")[: len(RECORDS)] == RECORDS


@contextlib.contextmanager
def opening_blocked(path):
    """Another process that opens the file waits until the block ends."""

    def takes_lease():
        try:
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        except BlockingIOError:
            return False
        return True

    with open(path, "r+b") as file:
        # The default signal for a lease would end this process.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        until(takes_lease, "a lease")
        yield


def test_a_shard_that_opens_slowly_does_not_wait_for_copies_that_left_meanwhile(cluster):
    cluster.run("stream", "create", "ledger", "--replication", "2")
    cluster.publish("ledger", RECORDS)
    cluster.run("group", "consume", "ledger", "workers", "--count", "1", "--ack", "auto")
    cluster.run("stream", "set", "ledger", "--replication", "3")
    until(lambda: len(cluster.json("shard", "info", "ledger")["replicas"]) >= 3, "three copies")
    leader = cluster.leader("ledger")
    times = cluster.brokers[leader].segments("ledger")[0].with_name("append.times")
    until(lambda: times.exists(), "a retention sweep")
    cluster.publish("ledger", ["undated"])

    def surplus():
        # If the blocked file stalls the take-over too, the shard rightly goes to another broker.
        others = cluster.others(leader, cluster.leader("ledger"))
        return [name for name in others if cluster.brokers[name].segments("ledger")]

    # An opening reads this file, and then writes to the group log.
    with opening_blocked(times):
        cluster.run("stream", "set", "ledger", "--replication", "1")
        until(lambda: nothing(surplus()), "one copy")
    cluster.publish("ledger", ["alone"])
    assert cluster.read("ledger") == [*RECORDS, "undated", "alone"]
    assert "stepped down" not in cluster.log(leader)
