"""Compaction removes a deleted value, whichever call wrote it."""

import felix

from rig.kafka.protocol import Partition
from rig.kafka.wire import Wire
from rig.waiting import PATIENCE, nothing, until


def test_a_deleted_value_leaves_its_producers_last_batch_and_the_producer_goes_on(cluster, monkeypatch):
    def stored():
        return b"".join(it.read_bytes() for broker in cluster.brokers.values() for it in broker.segments("latest"))

    def is_compacted():
        try:
            return b"deleted" not in stored()
        except FileNotFoundError:
            return False

    monkeypatch.setenv("HOME", cluster.environment["HOME"])
    cluster.run("stream", "create", "latest", "--cleanup", "compact")
    with felix.connect(request_timeout=PATIENCE) as client:
        emptied, thinned = client.producer("latest"), client.producer("latest")
        emptied.publish("deleted", key="a")
        thinned.publish_batch([felix.Record("deleted", key="b"), felix.Record("kept", key="c")])
        client.publish("latest", "deleted", key="d")
        for key in "abd":
            client.publish_tombstone("latest", key)
        assert not is_compacted()
        with Wire(cluster) as wire:
            until(lambda: nothing(Partition(wire, "latest").alter("max.compaction.lag.ms", "1")["error"]), "the setting")
        until(is_compacted, "every copy to lose the values")

        cluster.kill(cluster.leader("latest"))
        emptied.publish("next", key="e")
        thinned.publish("next", key="f")
    assert [value for value in cluster.read("latest") if value] == ["kept", "next", "next"]
