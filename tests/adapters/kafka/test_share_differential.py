"""Share groups and compaction on Apache Kafka and on three Felix brokers: the same steps must give the same results."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from adapters.kafka.clients import share as clients
from adapters.kafka.clients.rows import fresh
from rig.cluster import NEVER, Cluster
from rig.kafka import apache, protocol, share
from rig.kafka.protocol import Member, Partition
from rig.kafka.share import ACCEPT, REJECT, RELEASE, RENEW, ShareMember
from rig.kafka.wire import Wire, array, text
from rig.waiting import nothing, until

DELETE_GROUPS = 42


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with (
        apache.start(**share.KAFKA_SETTINGS, **{"log.cleaner.backoff.ms": 100}) as kafka,
        Cluster(tmp_path_factory.mktemp("felix"), 3, failure_timeout=NEVER) as felix,
    ):
        yield kafka, felix.through("dev-3")


def compare(brokers, steps) -> None:
    def run(broker) -> list:
        with Wire(broker) as wire:
            return list(steps(broker, wire))

    kafka, felix = map(run, brokers)
    assert felix == kafka


def new_topic(wire: Wire, configs: dict[str, str] | None = None) -> Partition:
    log = Partition(wire, fresh("topic"))
    assert log.create(replicas=-1, configs=configs)["error"] == 0
    until(lambda: log.list_offsets(-1)["error"] == 0, "a leader")
    return log


def append(log: Partition, *values: bytes) -> None:
    assert log.produce(protocol.batch([(1, value) for value in values]))["error"] == 0


def new_member(wire: Wire, log: Partition, **settings) -> ShareMember:
    group = fresh("group")
    share.prepare(wire, group, **{"auto_offset_reset": "earliest"} | settings)
    return ShareMember(wire, group, log.topic).join()


def acknowledgements(_, wire: Wire) -> Iterator[object]:
    log = new_topic(wire)
    append(log, *(b"%d" % number for number in range(6)))
    member = new_member(wire, log, delivery_count_limit=3)
    yield member.take(4)
    for wrong in [(1, 0, [ACCEPT]), (0, 2, [ACCEPT, ACCEPT]), (0, 0, [9]), (0, 0, []), (0, 0, [RENEW]), (5, 5, [ACCEPT])]:
        yield wrong, member.acknowledge(wrong)
    yield "out of order", member.acknowledge((2, 2, [ACCEPT]), (0, 0, [ACCEPT]))
    yield "renewed", member.acknowledge((0, 3, [RENEW]), renews=True)
    yield "renewed by a fetch", member.fetch((0, 0, [RENEW]), most=0, renews=True)
    yield "renewed by a fetch with limits", member.fetch((0, 0, [RENEW]), renews=True)["error"]
    other = ShareMember(wire, member.group, log.topic, "other").join()
    yield other.take(2)
    yield "not its own", other.acknowledge((1, 1, [ACCEPT]))
    yield member.acknowledge((1, 3, [RELEASE, REJECT, ACCEPT]))
    yield "twice", member.acknowledge((3, 3, [ACCEPT]))
    for _ in range(2):
        yield member.take(1), member.acknowledge((1, 1, [RELEASE]))
    yield "closed", other.acknowledge((4, 4, [ACCEPT]), epoch=-1)
    yield member.take(1)
    append(log, b"last")
    yield member.take(1)


def sessions(broker, wire: Wire) -> Iterator[object]:
    log = new_topic(wire)
    append(log, b"job")
    member = new_member(wire, log)
    for epoch in (1, -1):
        yield "no session", member.fetch(epoch=epoch)["error"], member.acknowledge(epoch=epoch)["error"]
    yield "opened with acknowledgements", member.fetch((0, 0, [ACCEPT]), epoch=0)["error"]
    yield "opened by an acknowledgement", member.acknowledge(epoch=0)["error"]
    with Wire(broker) as other:
        yield ShareMember(other, member.group, log.topic, "gone").join().take(1)
    yield "after a disconnect", member.take(1)
    yield "wrong epoch", member.fetch(epoch=member.session + 1)["error"], member.acknowledge(epoch=1000)["error"]
    yield member.fetch((0, 0, [ACCEPT]))


def locks(_, wire: Wire) -> Iterator[object]:
    log = new_topic(wire)
    append(log, b"job")
    member = new_member(wire, log, record_lock_duration_ms=1000)
    yield member.take(1)
    other = ShareMember(wire, member.group, log.topic, "other").join()
    yield other.take(1), member.acknowledge((0, 0, [ACCEPT]))
    member = new_member(wire, log, renew_acknowledge_enable="false")
    yield member.take(1), member.acknowledge((0, 0, [RENEW]), renews=True)


def starts(_, wire: Wire) -> Iterator[object]:
    log = new_topic(wire)
    now = int(time.time() * 1000)
    for hours, value in (3, b"old"), (1, b"recent"):
        assert log.produce(protocol.batch([(now - hours * 3_600_000, value)]))["error"] == 0
    yield new_member(wire, log, auto_offset_reset="by_duration:PT2H").take(1)
    yield new_member(wire, log, auto_offset_reset="by_duration:P1D").take(2)


def names(_, wire: Wire) -> Iterator[object]:
    log = new_topic(wire)
    member = new_member(wire, log)

    def delete() -> int:
        return int.from_bytes(wire.ask(DELETE_GROUPS, 0, array(text(member.group)))[-2:], "big")

    yield "unknown member", ShareMember(wire, member.group, log.topic, "other").heartbeat(7)
    yield "future epoch", member.heartbeat(member.epoch + 7)
    yield "consumer", Member(member.group).join(wire)["error"], log.commit(Member(member.group), 0)["error"]
    yield "deleted with a member", delete()
    yield "left", member.heartbeat(-1), delete(), delete()
    yield "a consumer group's name", log.commit(Member(member.group), 0)["error"], member.heartbeat(0)


def settings(_, wire: Wire) -> Iterator[object]:
    group = fresh("group")
    for name, value in [
        ("share.auto.offset.reset", "none"),
        ("share.auto.offset.reset", "by_duration:-PT1H"),
        ("share.auto.offset.reset", "by_duration:P1M"),
        ("share.auto.offset.reset", "by_duration:1h"),
        ("share.delivery.count.limit", 1),
        ("share.record.lock.duration.ms", 999),
        ("share.record.lock.duration.ms", "soon"),
        ("share.renew.acknowledge.enable", "perhaps"),
        ("share.isolation.level", "read_committed"),
        ("no.such.setting", 1),
    ]:
        yield name, value, share.configure(wire, group, {name: value})
    share.prepare(wire, group, record_lock_duration_ms=20_000)
    for name in "auto.offset.reset", "record.lock.duration.ms", "delivery.count.limit", "session.timeout.ms":
        yield share.setting(wire, group, f"share.{name}")


@pytest.mark.parametrize("steps", [acknowledgements, sessions, locks, starts, names, settings])
def test_share_requests_get_the_answers_of_kafka(brokers, steps):
    compare(brokers, steps)


@pytest.mark.parametrize("client", clients.CLIENTS)
def test_a_share_consumer_behaves_as_on_kafka(brokers, client):
    def steps(broker, wire: Wire) -> Iterator[object]:
        log, group = new_topic(wire), fresh("group")
        share.prepare(wire, group, auto_offset_reset="earliest", delivery_count_limit=3)
        append(log, b"accepted", b"released", b"rejected")
        with clients.joined(client, broker.kafka_bootstrap, group, log.topic) as member:
            yield clients.take(member), member.acknowledge(ACCEPT, RELEASE, REJECT)
            for _ in range(2):
                yield clients.take(member), member.acknowledge(RELEASE)
            append(log, b"held")
            yield clients.take(member)
            # librdkafka cannot renew a lock.
            if client != "librdkafka":
                yield member.acknowledge(RENEW)
        yield [value for _, value, _ in ShareMember(wire, group, log.topic).join().take(1)]

    compare(brokers, steps)


def compaction(broker, wire: Wire) -> Iterator[object]:
    """Each topic gets the same records, and then others until those that should be compacted are."""
    now, day = int(time.time() * 1000), 86_400_000
    eager = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
    never = eager | {"min.cleanable.dirty.ratio": "1"}
    written = [
        (b"old", now - 3 * day, b"1"),
        (b"old", now - 2 * day, None),
        (b"backwards", now, b"1"),
        (b"backwards", now - day, b"2"),
        (b"future", now + 600_000, b"1"),
        (b"future", now + 600_000, None),
    ]
    # The settings, the records, and how many of them are to stay.
    cases = [
        (eager, written, 3),
        (eager | {"delete.retention.ms": "0"}, written, 1),
        # Kafka waits for a future timestamp before it counts the lag, and Felix does not.
        (never | {"max.compaction.lag.ms": "100"}, written[:4], 2),
        (never, written, 6),
        (eager | {"min.compaction.lag.ms": str(7 * day)}, written, 6),
    ]
    logs = [new_topic(wire, configs) for configs, *_ in cases]
    for log, (_, records, _) in zip(logs, cases, strict=True):
        for key, timestamp, value in records:
            # Each record is the last batch of a producer of its own.
            producer = protocol.init_producer_id(wire)["id"], 0, 0
            assert log.produce(protocol.batch([(timestamp, value)], producer, key))["error"] == 0
    times = iter(range(now + 601_000, now + 3_000_000, 200))

    def left(log: Partition) -> list:
        return [one for one in share.values_of(b"".join(log.batches())) if one[1] != b"more"]

    def uncompacted() -> list[dict[str, str]]:
        for log in logs:
            assert log.produce(protocol.batch([(next(times), b"more")], key=b"filler"))["error"] == 0
        return [configs for log, (configs, _, count) in zip(logs, cases, strict=True) if len(left(log)) > count]

    until(lambda: nothing(uncompacted()), f"compaction at {broker.kafka_bootstrap}")
    yield from map(left, logs)
    yield [share.values_of(b"".join(log.batches()))[-1][1] for log in logs]


def test_compaction_keeps_the_records_that_kafka_keeps(brokers):
    compare(brokers, compaction)
