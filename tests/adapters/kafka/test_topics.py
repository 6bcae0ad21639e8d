"""The names, settings and partitions of topics."""

import signal

import pytest

from adapters.kafka.brokers import DEFAULT, OK, SET, append, connect, create, shown
from rig import power
from rig.api import send
from rig.kafka import protocol
from rig.kafka.protocol import Partition
from rig.waiting import until

pytestmark = pytest.mark.quick


def records_before_one_more(log: Partition) -> int:
    offset = append(log, 1)
    return log.offsets().index(offset)


def test_names_may_begin_with_an_underscore_and_have_249_characters(module_cluster):
    names = ["_schemas", "__debezium-heartbeat.db", "_groups", "a" * 234, "a" * 235, "a" * 249]
    for count, name in enumerate(names, 1):
        append(create(module_cluster, name=name), count)
    assert connect(module_cluster, "a" * 250).create() == {"error": 17}
    power.restart(module_cluster, signal.SIGKILL)

    def found_on_disk() -> set[str]:
        lists = (send("GET", f"{one.admin_url}/shards", None, {})["shards"] for one in module_cluster.brokers.values())
        shards = [one for of_broker in lists for one in of_broker]
        return {one["stream"].rsplit("/", 1)[-1] for one in shards if one["state"] == "open"}

    until(lambda: found_on_disk() >= set(names))
    module_cluster.delete_stream(names.pop())
    assert [records_before_one_more(connect(module_cluster, name)) for name in names] == [1, 2, 3, 4, 5]


def test_settings_read_back_as_they_were_set(module_cluster):
    configs = {
        "cleanup.policy": "delete,compact",
        "retention.ms": "1500",
        "retention.bytes": "-1",
        "max.message.bytes": "1048576",
        "message.timestamp.type": "CreateTime",
        "compression.type": "zstd",
        "segment.ms": "60000",
        "message.format.version": "3.0-IV1",
    }
    topic = create(module_cluster, configs).topic
    power.restart(module_cluster, signal.SIGTERM)
    log = connect(module_cluster, topic)
    assert [shown(log, name) for name in configs] == [(value, SET) for value in configs.values()]
    assert log.alter("segment.ms", None) == log.alter("retention.ms", str(2**63 - 1)) == OK
    assert log.alter("segment.ms", "soon") == log.alter("retention.ms", str(2**63)) == {"error": 40}
    assert shown(log, "segment.ms") == ("604800000", DEFAULT)
    assert shown(log, "retention.ms") == (str(2**63 - 1), SET)
    module_cluster.run("stream", "set", topic, "--retention-age", "1h", "--yes")
    assert shown(log, "retention.ms") == ("3600000", SET)


def test_the_size_limit_holds_for_a_batch_of_several_records(shared):
    log = create(shared, {"max.message.bytes": "2000"})
    sizes = ([5000, 1], [1000, 1000], [900, 900])
    batches = [protocol.batch([(1, bytes(size)) for size in of_batch]) for of_batch in sizes]
    assert [log.produce(one)["error"] for one in batches] == [10, 10, 0]


def test_a_namespace_sets_the_retention_of_new_topics(module_cluster):
    module_cluster.run("namespace", "create", "shop")
    old = create(module_cluster, name="shop.old")
    module_cluster.run("quota", "set", "--of-namespace", "shop", "--topic-retention", "7d")
    new = create(module_cluster, name="shop.new")
    own = create(module_cluster, {"retention.ms": "-1"}, "shop.own")
    week = ("604800000", DEFAULT)
    found = [shown(log, "retention.ms") for log in (old, new, own, create(module_cluster))]
    assert found == [("-1", SET), week, ("-1", SET), ("-1", DEFAULT)], found
    assert own.alter("retention.ms", None) == OK and shown(own, "retention.ms") == week


def test_a_topic_is_compacted_and_expires_too(shared):
    log = create(shared, {"cleanup.policy": "compact,delete", "max.message.bytes": "2000000"}, "windows")
    assert log.produce(protocol.batch([(1, b"no key")]))["error"] == 87
    # The new value alone makes a pass due, even if one has run just before that value was committed.
    for value in (b"old", b"new" * 400_000):
        assert log.produce(protocol.batch([(1, value)], key=b"key"))["error"] == 0
    # A fetch may still get the old value from memory, so this looks at the log.
    until(lambda: shared.json("stream", "info", "windows")["records"] == 1)
    assert b"newnew" in b"".join(log.batches())
    end = log.list_offsets(-1)["offset"]
    assert log.alter("retention.ms", "1") == OK
    until(lambda: log.list_offsets(-2)["offset"] == end)


def test_added_partitions_take_records_and_old_ones_keep_theirs(module_cluster):
    log = create(module_cluster)
    append(log, 5)
    assert log.grow(9, validate_only=True)["error"] == 0
    for count in (2, 4):
        assert log.grow(count)["error"] == 0
        last = Partition(log.wire, log.topic, count - 1)
        until(lambda last=last: last.metadata()["error"] == 0)
        append(last, count)
    assert [log.grow(count)["error"] for count in (4, 3, -1, 2**20)] == [37] * 4
    power.restart(module_cluster, signal.SIGKILL)
    wire = connect(module_cluster, log.topic).wire
    assert [records_before_one_more(Partition(wire, log.topic, index)) for index in range(4)] == [5, 2, 0, 4]


def test_compaction_and_commits_forbid_more_partitions(shared):
    compacted, committed = create(shared, {"cleanup.policy": "compact"}), create(shared, name="accounts")
    shared.run("commit", "accounts", "account", "opened", "--put", "balance=1")
    for log, reason in ((compacted, "compacted"), (committed, "commits")):
        refusal = log.grow(2)
        assert refusal["error"] == 37 and reason in refusal["message"], refusal


def test_a_topic_that_names_no_count_gets_the_listeners_number_of_partitions(start):
    log = connect(start(1, variables={"FELIX_KAFKA_NUM_PARTITIONS": "4"}), "four")
    assert log.create(partitions=-1) == OK
    assert [bool(Partition(log.wire, "four", index).metadata()) for index in (3, 4)] == [True, False]


def test_the_settings_that_kafka_4_4_added_are_accepted(shared):
    configs = {"remote.copy.lag.ms": "5", "remote.copy.lag.bytes": "-1", "max.decompressed.message.bytes": "1000000"}
    log = create(shared, configs | {"errors.deadletterqueue.group.enable": "false"})
    assert [shown(log, name) for name in configs] == [(value, SET) for value in configs.values()]
