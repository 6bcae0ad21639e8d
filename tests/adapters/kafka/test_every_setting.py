"""Each setting of a topic or a share group is obeyed or refused, unless it changes no result.

The listener's own lists drive the tables. test_differential.py compares its topic settings with those of Apache Kafka.
"""

import gzip
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from adapters.kafka.brokers import DEFAULT, OK, SET, connect, create, shown
from rig.cluster import Cluster
from rig.kafka import protocol
from rig.kafka.protocol import DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS, Partition, Reader
from rig.kafka.wire import Wire, array, batch_of, record, text
from rig.settings import assert_test_exists

pytestmark = pytest.mark.quick

INVALID_TIMESTAMP, INVALID_CONFIG, INVALID_RECORD = 32, 40, 87
MINUTE_MS, GZIP, GROUP = 60_000, 1, b"\x20"


@dataclass
class Stored:
    """It sets this field of the stream. cluster/test_every_setting.py says what each field does."""

    value: str
    field: str
    becomes: object


@dataclass
class Limit:
    """Of the two batches, the first is within the limit, and the second gets the error."""

    value: str
    batches: Callable[[], tuple[bytes, bytes]]
    error: int


@dataclass
class Obeyed:
    """This test, or this file of tests, shows its effect."""

    value: str
    test: str


@dataclass
class Refused:
    value: str


@dataclass
class Accepted:
    value: str
    reason: str


def aged(*minutes: int) -> Callable[[], tuple[bytes, bytes]]:
    """Two batches, each with a record of now and one that is so many minutes ahead."""

    def batches() -> tuple[bytes, bytes]:
        now = int(time.time() * 1000)
        first, second = (protocol.batch([(now, b"now"), (now + one * MINUTE_MS, b"other")]) for one in minutes)
        return first, second

    return batches


def compressed() -> tuple[bytes, bytes]:
    first, second = (batch_of(1, gzip.compress(record(bytes(size))), attributes=GZIP) for size in (900, 1100))
    return first, second


FILES = "it only tunes Kafka's own files"
CODEC = "batches keep their producer's codec, and consumers get the same records"
THROTTLE = "it acts only together with a broker's throttle, which is refused"
UPLOAD = "it only moves the time of an upload; the records stay readable"
COMPACTION = "adapters/kafka/test_compaction.py"
TOPIC = {
    "cleanup.policy": Stored("compact", "cleanup", "compact"),
    "compression.gzip.level": Accepted("5", CODEC),
    "compression.lz4.level": Accepted("5", CODEC),
    "compression.type": Accepted("zstd", CODEC),
    "compression.zstd.level": Accepted("5", CODEC),
    "delete.retention.ms": Obeyed("1000", COMPACTION),
    "errors.deadletterqueue.group.enable": Accepted("true", "it acts only together with a refused setting of groups"),
    "file.delete.delay.ms": Accepted("1", FILES),
    "flush.messages": Stored("1", "sync", "on_commit"),
    "flush.ms": Stored("0", "sync", "on_commit"),
    "follower.replication.throttled.replicas": Accepted("*", THROTTLE),
    "index.interval.bytes": Accepted("1", FILES),
    "leader.replication.throttled.replicas": Accepted("*", THROTTLE),
    "local.retention.bytes": Stored("5000", "local_retention", {"max_age_seconds": None, "max_size_bytes": 5000}),
    "local.retention.ms": Stored("5000", "local_retention", {"max_age_seconds": 5, "max_size_bytes": None}),
    "max.compaction.lag.ms": Obeyed("1000", COMPACTION),
    "max.decompressed.message.bytes": Limit("1000", compressed, INVALID_RECORD),
    "max.message.bytes": Stored("2000", "max_record_bytes", 2000),
    "message.timestamp.after.max.ms": Limit(str(60 * MINUTE_MS), aged(-90, 90), INVALID_TIMESTAMP),
    "message.timestamp.before.max.ms": Limit(str(60 * MINUTE_MS), aged(90, -90), INVALID_TIMESTAMP),
    "message.timestamp.type": Stored("LogAppendTime", "timestamps", "append"),
    "min.cleanable.dirty.ratio": Obeyed("0.1", COMPACTION),
    "min.compaction.lag.ms": Obeyed("1000", COMPACTION),
    "min.insync.replicas": Obeyed(
        "1", "adapters/kafka/test_placement.py::test_more_replicas_in_sync_than_a_majority_are_refused"
    ),
    "preallocate": Accepted("true", FILES),
    "remote.copy.lag.bytes": Accepted("5", UPLOAD),
    "remote.copy.lag.ms": Accepted("5", UPLOAD),
    "remote.log.copy.disable": Refused("true"),
    "remote.log.delete.on.disable": Refused("true"),
    "remote.storage.enable": Obeyed(
        "false", "adapters/kafka/test_history.py::test_kafka_and_felixctl_change_the_same_settings"
    ),
    "retention.bytes": Stored("5000", "retention", {"max_age_seconds": None, "max_size_bytes": 5000}),
    "retention.ms": Stored("5000", "retention", {"max_age_seconds": 5, "max_size_bytes": None}),
    "segment.bytes": Accepted("2000000", FILES),
    "segment.index.bytes": Accepted("2000", FILES),
    "segment.jitter.ms": Accepted("5", FILES),
    "segment.ms": Obeyed("1000", COMPACTION),
    "unclean.leader.election.enable": Refused("true"),
}
# Kafka 4 has dropped these, so the listener lists them only once they are set.
RETIRED = {
    "message.downconversion.enable": Accepted("false", "no client that needs the old format can connect"),
    "message.format.version": Accepted("3.0-IV1", FILES),
    "message.timestamp.difference.max.ms": Limit(str(60 * MINUTE_MS), aged(30, 90), INVALID_TIMESTAMP),
}
SHARING = "adapters/kafka/test_share_groups.py"
SHARE_GROUP = {
    "errors.deadletterqueue.topic.name": Refused("dlq.jobs"),
    "share.assignment.interval.ms": Accepted("100", "it only tunes Kafka's own coordinator"),
    "share.assignor.offload.enable": Accepted("true", "it only tunes Kafka's own coordinator"),
    "share.auto.offset.reset": Obeyed("earliest", SHARING),
    "share.delivery.count.limit": Obeyed("3", SHARING),
    "share.heartbeat.interval.ms": Obeyed("1000", SHARING),
    "share.isolation.level": Refused("read_uncommitted"),
    "share.partition.max.record.locks": Refused("100"),
    "share.record.lock.duration.ms": Obeyed("2000", SHARING),
    "share.renew.acknowledge.enable": Obeyed("false", SHARING),
    "share.session.timeout.ms": Obeyed("30000", SHARING),
}


def record_of(cluster: Cluster, log: Partition) -> dict:
    return cluster.request("GET", f"{cluster.path()}/streams/{log.topic.rpartition('.')[2]}")


def test_the_table_has_every_topic_setting(shared_single):
    assert set(create(shared_single).synonyms()) == set(TOPIC)


@pytest.mark.parametrize("name", TOPIC | RETIRED)
def test_a_topic_setting_is_obeyed_refused_or_changes_no_result(shared_single, name):
    row, cluster = (TOPIC | RETIRED)[name], shared_single
    new, changed = (connect(cluster, cluster.topic("new")), connect(cluster, cluster.create_topic(sync="periodic")))
    answers = [new.create(configs={name: row.value}), changed.alter(name, row.value)]
    assert answers == [{"error": INVALID_CONFIG} if isinstance(row, Refused) else OK] * 2
    for log in () if isinstance(row, Refused) else (new, changed):
        assert shown(log, name) == (row.value, SET)
        match row:
            case Stored():
                assert record_of(cluster, log)[row.field] == row.becomes
            case Limit():
                assert [log.produce(one)["error"] for one in row.batches()] == [0, row.error]
            case Obeyed():
                assert_test_exists(row.test)


def test_a_flush_limit_that_does_not_hold_is_refused_or_no_longer_shown(shared_single):
    in_memory = connect(shared_single, shared_single.create_topic(durable=False))
    assert in_memory.alter("flush.messages", "1") == {"error": INVALID_CONFIG}
    log = create(shared_single, {"flush.messages": "1"}, "flushed")
    shared_single.request("PATCH", f"{shared_single.path()}/streams/flushed", {"sync": "periodic"})
    assert shown(log, "flush.messages")[1] == DEFAULT


def test_every_setting_of_a_share_group_is_obeyed_refused_or_changes_no_result(shared_single):
    group = text(f"{shared_single.namespace}-group")
    with Wire(shared_single) as wire:
        for name, row in SHARE_GROUP.items():
            body = array(GROUP + group + array(text(name) + b"\0" + text(row.value))) + b"\0"
            [error] = struct.unpack(">h", wire.ask(INCREMENTAL_ALTER_CONFIGS, 0, body)[8:10])
            assert error == (INVALID_CONFIG if isinstance(row, Refused) else 0), name
        reader = Reader(wire.ask(DESCRIBE_CONFIGS, 1, array(GROUP + group + array()) + b"\0").split(group, 1)[1])
        fields = {"name": "text", "value": "text", "read_only": "b", "source": "b", "sensitive": "b", "synonyms": "i"}
        assert {reader.fields(**fields)["name"] for _ in range(reader.number("i"))} == set(SHARE_GROUP)
