"""Runs Kafka Streams, MirrorMaker 2 and distributed Connect against three brokers."""

from __future__ import annotations

import contextlib

import pytest
from confluent_kafka import TopicPartition

from adapters.kafka import brokers, connect
from adapters.kafka.clients import confluent
from adapters.kafka.clients.rows import fresh
from adapters.kafka.java_tools import expect
from rig.cluster import USUAL, Cluster
from rig.kafka import apache, jvm, protocol
from rig.kafka.protocol import Partition
from rig.kafka.wire import Wire
from rig.processes import scratch
from rig.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]


@pytest.fixture
def node(start) -> Cluster:
    """A cluster of the test's own, because these programs create topics in the default namespace."""
    cluster = start(3, failure_timeout=USUAL)
    brokers.set_history_store(cluster)
    return cluster.through("dev")


def stream(node: Cluster, topic: str) -> dict:
    listed = node.request("GET", "/v1/tenants/dev/namespaces/default/streams")["items"]
    return next((one for one in listed if one["stream"] == topic), {})


def test_kafka_streams_counts_in_windows_and_restores_its_store(node: Cluster) -> None:
    counts = {}
    words, results = node.create_stream(shards=2), node.create_stream()
    with contextlib.closing(confluent.Client(node).consumer()) as consumer:
        consumer.assign([TopicPartition(results, 0, 0)])

        def counted(times: int) -> bool:
            counts.update((one.key(), int(one.value())) for one in confluent.Client.good(consumer.consume(100, 0.1)))
            return counts == {b"a@60000": 2 * times, b"b@60000": times, b"a@120000": times}

        # Each run starts with an empty state directory, so the second must read the changelog.
        for run in (1, 2):
            with Wire(node) as wire:
                records = [(60_001, b"a"), (60_002, b"b"), (60_003, b"a"), (120_001, b"a")]
                assert Partition(wire, words).produce(protocol.batch(records))["error"] == 0
            arguments = ("WindowedCount", node.kafka_bootstrap, words, results)
            with scratch() as directory, jvm.running(directory, *arguments, directory) as output:
                expect(lambda run=run: counted(run), output)
    changelog = stream(node, f"{words}-counts-changelog")
    assert (changelog["cleanup"], changelog["replication_factor"]) == ("compact_delete", 3), changelog


def test_mirror_maker_copies_records_settings_and_added_partitions(node: Cluster) -> None:
    configs = {"retention.ms": str(2**60), "compression.type": "uncompressed", "segment.ms": "70000"}
    with apache.start() as kafka, Wire(kafka) as wire, scratch() as directory:
        source = Partition(wire, "payments")
        assert source.create(configs=configs) == {"error": 0}
        settings = {
            "clusters": "old,felix",
            "old.bootstrap.servers": kafka.kafka_bootstrap,
            "felix.bootstrap.servers": node.kafka_bootstrap,
            "old->felix.enabled": "true",
            "refresh.topics.interval.seconds": 5,
            "sync.topic.configs.interval.seconds": 5,
            # The source has one broker, too few for the topics that MirrorMaker would create there.
            "offset-syncs.topic.replication.factor": 1,
        }
        file = connect.properties(directory / "mm2", **settings)
        program = ("org.apache.kafka.connect.mirror.MirrorMaker", file, "--clusters", "felix")

        def mirrored(index: int) -> bool:
            with Wire(node) as target:
                return b"paid" in b"".join(Partition(target, "old.payments", index).fetch(0)["batches"])

        with jvm.running(directory, *program) as output:
            for index in (0, 1):
                log = Partition(wire, source.topic, index)
                assert index == 0 or log.grow(2)["error"] == 0
                until(lambda log=log: log.produce(protocol.batch([(1, b"paid")]))["error"] == 0)
                expect(lambda index=index: mirrored(index), output)
            configs["retention.bytes"] = "5000000"
            assert source.alter("retention.bytes", "5000000") == {"error": 0}
            expect(lambda: stream(node, "old.payments")["kafka_configs"] == configs, output)
    assert stream(node, "old.payments")["retention"]["max_size_bytes"] == 5_000_000


def test_distributed_connect_starts_with_its_defaults_and_outlives_a_broker(node: Cluster) -> None:
    name = fresh("connect")
    topics = {f"{kind}_storage_topic": f"_{name}-{kind}" for kind in ("config", "offset", "status")}
    with scratch() as directory:
        source, sink = directory / "from.txt", directory / "to.txt"
        source.write_text("one\n")
        file = connect.properties(directory / "worker", **connect.worker(node, directory), **topics, group_id=name)
        with jvm.running(directory, f"{connect.WORKERS}.ConnectDistributed", file, info=True) as output:
            expect(lambda: connect.address(output), output)
            connect.add_connectors(connect.address(output), name, name, source, sink)
            connect.carried(sink, ["one"], output)
            assert [stream(node, topic)["replication_factor"] for topic in (name, *topics.values())] == [3] * 4
            node.kill(node.entry)
            with source.open("a") as lines:
                lines.write("two\n")
            # Connect delivers at least once.
            expect(lambda: set(sink.read_text().split()) == {"one", "two"}, output)
