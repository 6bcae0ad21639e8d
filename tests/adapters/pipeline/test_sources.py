"""Recreates, trims, truncates and stops the sources of pipelines, and copies topics that need care.

On Felix, a source is read both as a topic and as a stream. The slow tests and the cases with Apache Kafka are long.
"""

from __future__ import annotations

import contextlib
import json
import re
import signal
import urllib.error
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

from adapters.pipeline import mock_kafka
from adapters.pipeline.instances import NAMES, QUIET, SECONDS, Instance, Kafka, Pipeline, kafka_of
from adapters.pipeline.servers import case, down, frozen, on
from rig import power
from rig.cluster import Cluster
from rig.waiting import until

APACHE = case("apache", long=True)

on_both = on("shared_single", APACHE)
slow = pytest.mark.long


@dataclass
class Broker:
    kafka: Kafka
    node: Cluster | None = None

    def __post_init__(self) -> None:
        self.admin = AdminClient({"bootstrap.servers": self.kafka.bootstrap, **QUIET})
        self.kinds = ("topic", "stream") if self.node else ("topic",)

    def pipeline(self, source: dict, destination: dict | None = None, properties: dict | None = None, **more: object):
        return Pipeline(
            self.node,
            kafka={"main": {"brokers": self.kafka.bootstrap, "properties": properties or {}}},
            source={"session_timeout": "6s"} | source,
            destinations=[destination or {"file": "out"}],
            **more,
        )

    @contextlib.contextmanager
    def readers(self, name: str, source: dict | None = None, **more: object) -> Iterator[list[Pipeline]]:
        """One pipeline for each way to read the source. Each copies it to a file."""
        with contextlib.ExitStack() as stack:
            yield [stack.enter_context(self.pipeline({kind: name} | (source or {}), **more)) for kind in self.kinds]

    def write(self, topic: str, numbers: range) -> None:
        self.kafka.produce(topic, [{"value": str(n), "partition": 0} for n in numbers])

    def recreate(self, topic: str) -> None:
        self.admin.delete_topics([topic])[topic].result(SECONDS)
        until(lambda: not self.kafka.partitions(topic))
        self.kafka.topic(1, topic)

    def trim(self, topic: str, before: int) -> None:
        (done,) = self.admin.delete_records([TopicPartition(topic, 0, before)]).values()
        done.result(SECONDS)

    def offset(self, group: str, topic: str) -> TopicPartition:
        with self.kafka.consumer(group) as consumer:
            return consumer.committed([TopicPartition(topic, 0)], SECONDS)[0]

    def settings(self, topic: str) -> dict[str, str]:
        (described,) = self.admin.describe_configs([ConfigResource("topic", topic)]).values()
        return {name: entry.value for name, entry in described.result(SECONDS).items()}


@pytest.fixture
def broker(server) -> Broker:
    return Broker(kafka_of(server), server if isinstance(server, Cluster) else None)


def copied(pipeline: Pipeline) -> list[int]:
    return [int(line) for line in (pipeline.directory / "out").read_text().split()]


def await_copy(pipelines: list[Pipeline], last: int) -> None:
    until(lambda: all(last in copied(pipeline) for pipeline in pipelines), f"the copy of record {last}")


def start_and_await_halt(pipelines: list[Pipeline]) -> list[Instance]:
    instances = [pipeline.start() for pipeline in pipelines]
    until(lambda: all("records_removed" in [block["code"] for block in one.blocked()] for one in instances), "the halt")
    return instances


def warnings(instance: Instance) -> list[str]:
    return [warning["code"] for warning in json.loads(instance.get("status"))["warnings"]]


def is_healthy(instance: Instance) -> bool:
    try:
        return instance.get("health") == "ok\n"
    except urllib.error.HTTPError as error:
        assert error.code == 503
        return False


def copy_and_stop(broker: Broker, source: str, pipelines: list[Pipeline]) -> None:
    """Leaves each group behind the tenth record."""
    broker.write(source, range(10))
    instances = [pipeline.start() for pipeline in pipelines]
    await_copy(pipelines, 9)
    for instance in instances:
        instance.stop()


@on("single", APACHE)
def test_a_source_that_is_recreated_under_a_running_pipeline_is_read_from_its_start(broker: Broker) -> None:
    source = broker.kafka.topic(1)
    broker.write(source, range(10))
    if broker.node:
        # The new log then has a lower leader epoch than the old one.
        power.cut_power(broker.node)
    with broker.readers(source) as pipelines:
        instances = [pipeline.start() for pipeline in pipelines]
        await_copy(pipelines, 9)
        with frozen(*(instance.process.pid for instance in instances)):
            broker.recreate(source)
            broker.write(source, range(100, 125))
        await_copy(pipelines, 124)
        for pipeline, instance in zip(pipelines, instances, strict=True):
            until(lambda pipeline=pipeline: set(range(100, 125)) <= set(copied(pipeline)), "all 25 records")
            assert "source_recreated" in warnings(instance)
            assert instance.metric("source_resets_total") >= 1


@on_both
@slow
def test_an_offset_that_was_committed_late_does_not_apply_to_a_recreated_source(broker: Broker) -> None:
    source = broker.kafka.topic(1)
    with broker.readers(source) as pipelines:
        copy_and_stop(broker, source, pipelines)
        offsets = {pipeline.name: broker.offset(pipeline.name, source) for pipeline in pipelines}
        assert all(offset.leader_epoch is not None for offset in offsets.values())
        broker.recreate(source)
        broker.write(source, range(100, 125))
        for group, offset in offsets.items():
            broker.kafka.commit(group, [offset])
        for pipeline in pipelines:
            pipeline.start()
        for pipeline in pipelines:
            await_copy([pipeline], 124)
            until(lambda pipeline=pipeline: set(range(100, 125)) <= set(copied(pipeline)), "all 25 records")


@on("single")
def test_a_source_that_was_truncated_during_a_stop_is_read_from_the_cut(broker: Broker) -> None:
    source = Kafka(broker.kafka.bootstrap, replicas=1).topic(1)
    broker.write(source, range(50, 55))
    undo = power.checkpoint(broker.node, source)
    # Felix moves librdkafka's offsets to the cut. Under another name it must ask for itself, as on Apache Kafka.
    disguised = broker.pipeline({"topic": source}, properties={"client.software.name": "other"})
    with broker.readers(source) as pipelines, disguised:
        pipelines.append(disguised)
        copy_and_stop(broker, source, pipelines)
        power.cut_power(broker.node, undo)
        broker.write(source, range(100, 125))
        instances = [pipeline.start() for pipeline in pipelines]
        await_copy(pipelines, 124)
        for pipeline, instance in zip(pipelines, instances, strict=True):
            assert copied(pipeline) == [*range(50, 55), *range(10), *range(100, 125)]
            assert warnings(instance) == ["source_truncated"]


@on("shared_single")
@slow
def test_effectively_once_takes_no_record_of_a_recreated_source_for_a_duplicate(broker: Broker) -> None:
    source, copy = broker.kafka.topic(1), broker.kafka.topic(1)
    broker.write(source, range(10))
    with broker.pipeline({"stream": source}, {"stream": copy}, delivery="effectively_once") as pipeline:
        instance = pipeline.start()
        until(lambda: instance.metric("records_delivered_total") == 10)
        with frozen(instance.process.pid):
            broker.recreate(source)
            broker.write(source, range(100, 125))
        until(lambda: broker.kafka.read(copy)[-1].value() == b"124", "the last record")
    assert [int(record.value()) for record in broker.kafka.read(copy)] == [*range(10), *range(100, 125)]


@on_both
def test_records_that_were_removed_unread_are_counted_and_shown(broker: Broker) -> None:
    source = broker.kafka.topic(1)
    with broker.readers(source) as pipelines:
        copy_and_stop(broker, source, pipelines)
        broker.write(source, range(10, 100))
        broker.trim(source, broker.kafka.offsets(source)[90])
        assert all("80 records were removed" in pipeline.command("status") for pipeline in pipelines)
        instances = [pipeline.start() for pipeline in pipelines]
        await_copy(pipelines, 99)
        for pipeline, instance in zip(pipelines, instances, strict=True):
            assert copied(pipeline) == [*range(10), *range(90, 100)]
            assert instance.metric("records_lost_total") == 80
            assert "80 records were removed" in instance.log()
            assert "80 records were removed" in pipeline.command("status", more=("--admin", instance.admin))


@on_both
@slow
def test_on_data_loss_halt_blocks_until_an_operator_skips_the_removed_records(broker: Broker) -> None:
    source = broker.kafka.topic(1)
    with broker.readers(source, {"on_data_loss": "halt"}) as pipelines:
        copy_and_stop(broker, source, pipelines)
        broker.write(source, range(10, 100))
        unread = [broker.kafka.place(source, 0, 10, kind) for kind in broker.kinds]
        broker.trim(source, broker.kafka.offsets(source)[-1] + 1)
        for instance in start_and_await_halt(pipelines):
            instance.stop()
        broker.write(source, range(100, 101))
        instances = start_and_await_halt(pipelines)
        for pipeline, instance, place in zip(pipelines, instances, unread, strict=True):
            assert copied(pipeline) == list(range(10))
            pipeline.command("skip", more=(place, "--admin", instance.admin))
            await_copy([pipeline], 100)
            assert instance.metric("records_lost_total") == 90


@on(APACHE)
def test_transaction_markers_are_no_loss(broker: Broker) -> None:
    source = broker.kafka.topic(1)
    producer = Producer({"bootstrap.servers": broker.kafka.bootstrap, "transactional.id": source, **QUIET})
    producer.init_transactions(SECONDS)
    for numbers in (range(5), range(5, 10)):
        producer.begin_transaction()
        for n in numbers:
            producer.produce(source, str(n))
        producer.commit_transaction(SECONDS)
    with broker.readers(source, {"on_data_loss": "halt"}) as pipelines:
        for instance in [pipeline.start() for pipeline in pipelines]:
            until(lambda instance=instance: [lane["committed"] for lane in instance.lanes()] == [12], "the last marker")
            instance.stop()
        broker.trim(source, 12)
        broker.write(source, range(10, 11))
        instances = [pipeline.start() for pipeline in pipelines]
        await_copy(pipelines, 10)
        assert all(warnings(instance) == [] for instance in instances)


@on("single", case("own_apache"))
@slow
def test_a_stopped_source_shows_in_health_metrics_and_status(broker: Broker, server) -> None:
    source = broker.kafka.topic(1)
    broker.write(source, range(1))
    with broker.readers(source) as pipelines:
        instances = [pipeline.start() for pipeline in pipelines]
        await_copy(pipelines, 0)
        with down(server):
            for pipeline, instance in zip(pipelines, instances, strict=True):
                until(lambda instance=instance: not is_healthy(instance), "a failing health check")
                assert (instance.metric("source_up"), instance.metric("lane_blocked")) == (0, 1)
                assert "source is down" in pipeline.command("status", more=("--admin", instance.admin), code=1)
            for instance in instances:
                until(lambda instance=instance: not instance.lanes(), "the end of the session")
                assert instance.metric("lane_blocked") == 1
                assert len(instance.log().splitlines()) < 40
        broker.write(source, range(1, 2))
        await_copy(pipelines, 1)
        until(lambda: all(map(is_healthy, instances)), "a passing health check")


@slow
def test_a_partition_without_a_leader_blocks_only_its_own_lane() -> None:
    with mock_kafka.start("orders", 2) as (address, lead), Broker(Kafka(address)).pipeline({"topic": "orders"}) as one:
        instance = one.start()
        until(lambda: [lane["end"] for lane in instance.lanes()] == [0, 0], "both ends")
        lead(1, mock_kafka.NO_LEADER)
        until(lambda: [bool(lane["blocked"]) for lane in instance.lanes()] == [False, True], "one blocked lane")
        assert is_healthy(instance)
        printed = one.command("status", "--json", more=("--admin", instance.admin), code=1)
        report, _ = json.JSONDecoder().raw_decode(printed)
        assert [row["end"] for row in report["partitions"]] == [0, None]
        lead(1, 1)
        until(lambda: not instance.blocked(), "the end of the alarm")


@on_both
@slow
def test_an_instance_that_waits_for_a_dead_member_is_healthy(broker: Broker) -> None:
    with broker.pipeline({"topic": broker.kafka.topic(1), "session_timeout": "20s"}) as pipeline:
        first = pipeline.start()
        until(first.lanes)
        first.kill()
        second = pipeline.start()
        until(second.lanes)
        assert "the source is down" not in second.log()


@on("single")
@slow
def test_an_in_memory_stream_is_read_from_its_start_after_a_restart_of_its_broker(broker: Broker) -> None:
    source = broker.node.create_stream(durable=False)
    with broker.pipeline({"stream": source}) as pipeline:
        instance = pipeline.start()
        until(instance.lanes)
        broker.write(source, range(10))
        await_copy([pipeline], 9)
        with frozen(instance.process.pid):
            power.restart(broker.node, signal.SIGKILL)
            broker.write(source, range(100, 125))
        until(lambda: "source_recreated" in warnings(instance), "the warning")
        await_copy([pipeline], 124)
        assert set(range(100, 125)) <= set(copied(pipeline))


@on_both
def test_a_session_timeout_that_the_broker_refuses_stops_the_pipeline(broker: Broker) -> None:
    with broker.readers(broker.kafka.topic(1), {"session_timeout": "3s"}) as pipelines:
        for pipeline in pipelines:
            assert "session_timeout" in pipeline.command("run", code=1)


@on_both
def test_a_pattern_has_the_syntax_that_check_accepts_and_finds_new_topics(broker: Broker) -> None:
    often = {"topic.metadata.refresh.interval.ms": "200"}
    ev = f"{broker.kafka.prefix}ev"
    for name, number in ((f"{ev}-1", 1), (f"{ev}-d", 0)):
        broker.write(broker.kafka.topic(1, name), range(number, number + 1))
    with broker.pipeline({"topic": rf"^{re.escape(ev)}-\d+$"}, properties=often) as pipeline:
        pipeline.start()
        await_copy([pipeline], 1)
        broker.write(broker.kafka.topic(1, f"{ev}-22"), range(2, 3))
        await_copy([pipeline], 2)
        assert copied(pipeline) == [1, 2]


@on_both
def test_a_loop_is_refused_under_any_name_of_the_cluster(broker: Broker) -> None:
    source = broker.kafka.topic(1)
    # Only the brokers can tell that this is the same address.
    alias = broker.kafka.bootstrap.replace("127.0.0.1", "127.1")
    clusters = {"main": {"brokers": broker.kafka.bootstrap}, "alias": {"brokers": alias}}
    topic, aliased = {"topic": source, "cluster": "main"}, {"topic": source, "cluster": "alias"}
    loops = [(topic, aliased)] + ([(topic, {"stream": source}), ({"stream": source}, topic)] if broker.node else [])
    for reads, writes in loops:
        with broker.pipeline(reads, writes) as pipeline:
            pipeline.edit(kafka=clusters)
            assert "endless_loop" in pipeline.command("check", "--connect", code=1)
            assert "endless_loop" in pipeline.command("run", code=1)
    assert not [group for group in broker.admin.list_consumer_groups().result().valid if "probe" in group.group_id]


@on("single", APACHE)
@slow
def test_a_topic_that_appears_later_and_would_loop_is_blocked(broker: Broker) -> None:
    often = {"topic.metadata.refresh.interval.ms": "200"}
    destination = {"topic": "{topic}-b", "create": True}
    with broker.pipeline({"topic": "^late-(a|c|c-b)$"}, destination, often) as pipeline:
        instance = pipeline.start()
        broker.write(broker.kafka.topic(1, "late-c"), range(1))
        until(lambda: "endless_loop" in [block["code"] for block in instance.blocked()], "the alarm")
        assert not broker.kafka.partitions("late-c-b")
        assert "endless_loop" in pipeline.command("run", code=1)


@on("single")
@slow
def test_a_mirror_between_two_felix_clusters_keeps_the_name_of_its_topic(broker: Broker, start, tmp_path) -> None:
    source = broker.kafka.topic(1)
    other = start(1, tmp_path / "other")
    clusters = {"main": {"brokers": broker.kafka.bootstrap}, "other": {"brokers": other.kafka_bootstrap}}
    Kafka(other.kafka_bootstrap).topic(1, source)
    for reads in ({"topic": source, "cluster": "main"}, {"stream": source}):
        with broker.pipeline(reads, {"topic": source, "cluster": "other"}) as pipeline:
            pipeline.edit(kafka=clusters)
            pipeline.command("check", "--connect")


@on("single", APACHE)
def test_a_created_topic_has_the_partitions_and_the_compaction_of_its_source(broker: Broker) -> None:
    source = broker.kafka.topic(4, **{"cleanup.policy": "compact", "message.timestamp.type": "LogAppendTime"})
    broker.kafka.produce(source, [{"key": f"k{n}", "value": "1", "partition": n % 4} for n in range(40)])
    for kind in broker.kinds:
        names = [f"copy{next(NAMES)}", f"copy{next(NAMES)}-{{topic}}", f"rekeyed{next(NAMES)}"]
        destinations = [{"topic": name, "create": True, "partition": "preserve"} for name in names]
        destinations[2]["key"] = "'same'"
        with broker.pipeline({kind: source}) as pipeline:
            pipeline.edit(destinations=destinations, dead_letters={"topic": f"{names[0]}-dead", "create": True})
            instance = pipeline.start()
            copies = [name.replace("{topic}", source) for name in names]
            assert broker.kafka.partitions(copies[0]) == [0, 1, 2, 3]
            until(lambda instance=instance: instance.metric("records_delivered_total") == 3 * 40, "every record")
        settings = [broker.settings(name) for name in [*copies, f"{names[0]}-dead"]]
        assert [own["cleanup.policy"] for own in settings] == ["compact", "compact", "delete", "delete"]
        assert {own["message.timestamp.type"] for own in settings} == {"CreateTime"}


@on_both
def test_the_small_records_of_a_batch_that_is_too_large_arrive(broker: Broker) -> None:
    """The limit is lowered while the pipeline runs, so its batches are too large."""
    source, copy = broker.kafka.topic(1), broker.kafka.topic(1, **{"max.message.bytes": "5000000"})
    large_batches = {"batch.size": "4000000", "linger.ms": "300"}
    records = [{"key": f"k{n % 3}", "value": f"{n:<100000}"} for n in range(30)]
    records[7]["value"] = "7".ljust(300_000)
    with broker.pipeline({"topic": source}, {"topic": copy, "on_error": "skip"}, large_batches) as pipeline:
        instance = pipeline.start()
        limit = ConfigEntry("max.message.bytes", "200000", incremental_operation=AlterConfigOpType.SET)
        lowered = ConfigResource("topic", copy, incremental_configs=[limit])
        broker.admin.incremental_alter_configs([lowered])[lowered].result(SECONDS)
        until(lambda: broker.settings(copy)["max.message.bytes"] == "200000")
        with frozen(instance.process.pid):
            broker.kafka.produce(source, records)
        until(lambda: broker.kafka.passed(pipeline.name, source) == [30], "a commit of every record")
        assert instance.metric("dropped_total") == 1
    arrived = [(record.key(), int(record.value())) for record in broker.kafka.read(copy)]
    assert {number for _, number in arrived} == set(range(30)) - {7}
    assert dict(arrived) == {b"k0": 27, b"k1": 28, b"k2": 29}
