"""A Kafka partition that cannot be served holds up no other."""

import pytest

from rig.cluster import USUAL
from rig.kafka.protocol import Partition, batch
from rig.kafka.wire import Wire
from rig.waiting import PATIENCE, nothing, until

LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT = 5, 6, 7
RECORD = batch([(1, b"value")])


@pytest.mark.parametrize("lost", ["follower", "leader"])
def test_a_partition_without_a_majority_fails_at_once_and_others_are_served(start, lost):
    # Whatever a broker holds now outlasts the test.
    forever = str(2 * PATIENCE * 1000)
    variables = {"FELIX_SHARD_MOVE_HOLD_MS": forever, "FELIX_PUBLISH_QUORUM_TIMEOUT_MS": forever}
    cluster = start(3, variables=variables, failure_timeout=USUAL)
    cluster.run("stream", "create", "pair", "--replication", "2")
    cluster.create_stream(name="healthy")
    leader, follower = cluster.json("shard", "info", "pair")["replicas"]
    victim, survivor = (leader, follower) if lost == "leader" else (follower, leader)
    cluster.make_leader(survivor, "healthy")
    listener = cluster.brokers[survivor]

    with Wire(listener) as shared, Wire(listener) as other:
        for wire in (shared, other):
            wire.socket.settimeout(PATIENCE / 3)
        pair, healthy = Partition(shared, "pair"), [Partition(wire, "healthy") for wire in (shared, other)]
        until(lambda: not any(one.produce(RECORD)["error"] for one in (pair, *healthy)), "both topics")
        with cluster.fault("pause", victim):
            # This one is usually on its way before the control plane declares the broker down.
            assert pair.produce(RECORD)["error"] in (REQUEST_TIMED_OUT, NOT_LEADER_OR_FOLLOWER)
            refused = pair.produce(RECORD), pair.fetch(0), pair.list_offsets(-1), pair.epoch_end(0)
            assert [one["error"] for one in refused] == [NOT_LEADER_OR_FOLLOWER] * len(refused)
            assert pair.metadata()["error"] == LEADER_NOT_AVAILABLE
            assert [one.produce(RECORD)["error"] for one in healthy] == [0, 0]
        until(lambda: nothing(pair.produce(RECORD)["error"]), "the majority to return")
