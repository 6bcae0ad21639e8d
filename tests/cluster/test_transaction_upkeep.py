"""Transactions meet compaction, a new replica and an accepted loss."""

import confluent_kafka as kafka
import pytest

from cluster.liveness import await_down
from cluster.open_transactions import begin, producer_of
from rig.waiting import PATIENCE, nothing, until

# Enough to make a compaction due.
FILLER = [("filler", "x" * 100_000)] * 30


def stored(cluster, broker):
    """The bytes of `latest` on one broker, or None while compaction replaces a file."""
    try:
        return b"".join(file.read_bytes() for file in cluster.brokers[broker].segments("latest"))
    except FileNotFoundError:
        return None


def await_removal(cluster, brokers, value):
    until(lambda: nothing([it for it in brokers if value in (stored(cluster, it) or value)]), f"the removal of {value}")


def values(cluster, broker):
    return [value for value in cluster.read("latest", *cluster.via(broker)) if len(value) < 100]


def test_compaction_meets_an_open_transaction_and_a_new_replica(start):
    cluster = start(4)
    cluster.create_stream(name="latest", cleanup="compact")
    replicas = cluster.json("shard", "info", "latest")["replicas"]
    (newcomer,) = cluster.others(*replicas)
    first, second = (producer_of(cluster.kafka_bootstrap, name) for name in ("first", "second"))
    begin(first, "latest", [("a", "kept-a"), ("b", "kept-b")])
    first.commit_transaction(PATIENCE)
    # The aborted batch is the producer's last, and its marker lies above the stable mark.
    begin(first, "latest", [*FILLER, ("a", "aborted-a")])
    begin(second, "latest", [("b", "open-b")])
    first.abort_transaction(PATIENCE)
    await_removal(cluster, replicas, b"aborted-a")

    cluster.make_leader(newcomer, "latest")
    assert values(cluster, replicas[0]) == ["kept-a", "kept-b"]
    assert b"open-b" in stored(cluster, newcomer)
    second.abort_transaction(PATIENCE)
    # The new leader has only the compacted log to tell it this producer's next sequence.
    begin(first, "latest", [("a", "new-a"), *FILLER])
    first.commit_transaction(PATIENCE)
    await_removal(cluster, [newcomer], b"open-b")
    assert values(cluster, replicas[0])[-2:] == ["kept-b", "new-a"]


def test_an_accepted_loss_aborts_only_the_open_transactions_of_its_shard(start):
    cluster = start(4)
    cluster.run("stream", "create", "lossy", "--replication", "1")
    cluster.create_stream(name="safe")
    lost = "dev-4"
    cluster.make_leader(lost, "lossy")
    torn, whole = (producer_of(cluster.kafka_bootstrap, name) for name in ("torn", "whole"))
    begin(torn, "lossy", [("key", "torn")])
    torn.produce("safe", "torn")
    assert torn.flush(PATIENCE) == 0
    begin(whole, "safe", [("key", "whole")])
    cluster.kill(lost)
    await_down(cluster, lost)
    cluster.run("shard", "promote", "lossy", "--accept-loss")

    whole.commit_transaction(PATIENCE)
    until(lambda: cluster.read("safe"), "the abort")
    with pytest.raises(kafka.KafkaException):
        torn.commit_transaction(PATIENCE)
    assert cluster.read("safe") == ["whole"]
    begin(whole, "lossy", [("key", "after")])
    whole.commit_transaction(PATIENCE)
    assert cluster.read("lossy") == ["after"]
