"""Checks Kafka clients against three brokers, one of which is killed.

    python tests/kafka/cluster.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]

Needs tests/kafka/requirements.txt, and the Java and Go parts of tests/kafka/install in $FELIX_KAFKA_CLIENTS.
"""

from __future__ import annotations

import contextlib
import os
import signal
import struct
import subprocess
from collections.abc import Iterator

import harness
import protocol
import robot
from clients.rows import end, fresh, until
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from dev import Dev, Node
from harness import check
from node import scratch
from protocol import Member, Partition, Reader
from robot import Wire, array, text

from clients import confluent, java, remote

PARTITIONS = 6
EARLIEST_LOCAL = -4


@contextlib.contextmanager
def start() -> Iterator[list[Node]]:
    """Yields one `Node` for each broker, with its process id and the address of its listener."""
    with scratch() as directory, Dev(directory, 3) as dev:
        dev.felixctl("history", "set", str(directory / "history"))
        yield dev.nodes


def create(wire: Wire) -> list[Partition]:
    topic = fresh("topic")
    assert Partition(wire, topic).create(PARTITIONS, replicas=-1) == {"error": 0}
    partitions = [Partition(wire, topic, index) for index in range(PARTITIONS)]
    until(lambda: all(one.metadata()["error"] == 0 for one in partitions))
    return partitions


def create_led_with(wire: Wire, group: str) -> list[Partition]:
    """Creates topics until one has a partition that the group's coordinator leads."""
    coordinator = Reader(wire.ask(robot.FIND_COORDINATOR, 0, text(group))).skip(2).number("i")
    topics = (create(wire) for _ in range(20))
    return next(topic for topic in topics if any(one.metadata()["leader"] == coordinator for one in topic))


def new_groups(node: Node) -> dict[str, list[str]]:
    """Unused group names, by the address of their coordinator."""
    groups: dict[str, list[str]] = {}
    with Wire(node) as wire:
        for group in (fresh("group") for _ in range(40)):
            found = Reader(wire.ask(robot.FIND_COORDINATOR, 0, text(group))).skip(6).fields(host="text", port="i")
            groups.setdefault(f"{found['host']}:{found['port']}", []).append(group)
    return groups


@check
def a_topic_gets_three_quorum_replicas_by_default(nodes: list[Node]) -> None:
    with Wire(nodes[0]) as wire:
        partitions = create(wire)
        described = [one.metadata() for one in partitions]
        assert Partition(wire, fresh("topic")).create(replicas=4) == {"error": 38}
    assert len({one["leader"] for one in described}) > 1 and all(len(one["replicas"]) == 3 for one in described)
    stream = nodes[0].request("GET", f"/v1/tenants/dev/namespaces/default/streams/{partitions[0].topic}")
    assert (stream["replication_factor"], stream["consistency"]) == (3, "Quorum"), stream


@check
def one_listener_serves_the_partitions_and_groups_of_all_brokers(nodes: list[Node]) -> None:
    with Wire(nodes[0]) as wire, Wire(nodes[1]) as reader:
        partitions = create(wire)
        for partition in partitions:
            ends = (struct.pack(">iqi", one.index, one.list_offsets(-1)["offset"], 2**20) for one in partitions)
            fetch = struct.pack(">iiiib", -1, 30_000, 1, 2**20, 0) + array(text(partition.topic) + array(*ends))
            reader.send(robot.FETCH, 4, fetch)
            assert partition.produce(protocol.batch([(1, b"payload")]))["error"] == 0
            # A fetch that spans brokers may come back early and empty.
            assert b"payload" in reader.receive()[1] or b"payload" in reader.ask(robot.FETCH, 4, fetch)
        groups = [names[0] for names in new_groups(nodes[0]).values()]
        until(lambda: all(Partition(reader, partitions[0].topic).commit(Member(group), 1) == {"error": 0} for group in groups))
    admin = AdminClient({"bootstrap.servers": nodes[0].kafka_bootstrap})
    assert sorted(one.group_id for one in admin.list_consumer_groups().result(60).valid) == sorted(groups)


@check
def added_partitions_are_replicated(nodes: list[Node]) -> None:
    with Wire(nodes[0]) as wire:
        old = create(wire)[0]
        new = Partition(wire, old.topic, PARTITIONS)
        offset = old.produce(protocol.batch([(1, b"before")]))["offset"]
        assert old.grow(PARTITIONS + 1) == {"error": 0, "message": None}
        until(lambda: new.produce(protocol.batch([(1, b"after")]))["error"] == 0)
        assert len(new.metadata()["replicas"]) == 3 and b"before" in old.fetch(offset)["batches"][0]


@check
def sarama_1_38_works_with_its_defaults(nodes: list[Node]) -> None:
    node, program = nodes[0], remote.home("go") / "sarama138"
    topic = node.create_stream()
    lines = subprocess.check_output([program, node.kafka_bootstrap, topic, node.tenant, node.token], text=True)
    assert lines.splitlines() == ["record 0", "record 1", "record 2", f"committed {end(node, topic)}"], lines


@check
def librdkafka_and_java_read_from_the_history_store_and_on_from_the_disk(nodes: list[Node]) -> None:
    node, values = nodes[0], [letter * 400_000 for letter in "abc"]
    with Wire(node) as wire:
        log = Partition(wire, fresh("topic"))
        assert log.create(replicas=-1, configs={"remote.storage.enable": "true", "local.retention.ms": "1000"}) == {"error": 0}
        until(lambda: log.metadata()["error"] == 0)
        offsets = [log.produce(protocol.batch([(1000 * at, one.encode())]))["offset"] for at, one in enumerate(values, 1)]
        # The next leader has none of the records in memory.
        successor = next(one.name for one in nodes if one.name != node.leader(log.topic))
        shard = {"tenant_id": node.tenant, "namespace": node.namespace, "stream": log.topic, "shard": 0}
        node.request("POST", "/v1/shard-moves", shard | {"kind": "stream", "destination": successor})
        until(lambda: node.leader(log.topic) == successor and log.list_offsets(EARLIEST_LOCAL)["offset"] > offsets[-1])
        assert log.alter("remote.storage.enable", "false")["error"] == 0
        until(lambda: log.produce(protocol.batch([(4000, b"on disk")]))["error"] == 0)
    expected = [*values, "on disk"]
    assert [one.value().decode() for one in confluent.Client(node).read(log.topic, 4)] == expected
    with contextlib.closing(java.Client(node)) as jvm:
        assert [one["value"] for one in jvm.read(log.topic, 4)] == expected
        assert jvm.ask("at_time", topic=log.topic, partition=0, time=1500) == offsets[1]


@check
def clients_groups_and_deletions_outlive_the_only_bootstrap_broker(nodes: list[Node]) -> None:
    address, groups = max(new_groups(nodes[0]).items(), key=lambda item: len(item[1]))
    victim, survivor, _ = sorted(nodes, key=lambda node: node.kafka_bootstrap != address)
    acknowledged, read = [], []
    with Wire(victim) as wire:
        topic, trimmed = create_led_with(wire, groups[0])[0].topic, create_led_with(wire, groups[0])
        starts = [one.produce(protocol.batch([(1, b"value")] * 10))["offset"] + 5 for one in trimmed]
        assert [one.delete_records(starts[one.index])["start"] for one in trimmed] == starts
    client = confluent.Client(victim)
    producer = Producer({**client.base, "enable.idempotence": True, "batch.num.messages": 5})
    consumer = client.members(topic, groups[0], 1)[0]

    def send(numbers: range) -> None:
        for number in numbers:
            value, partition = str(number), number % PARTITIONS
            producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: acknowledged.append(error))

    def has_read(count: int) -> bool:
        read.extend(int(one.value()) for one in client.good(consumer.consume(500, 0.1)))
        return len(read) >= count and member.taken() >= count

    with contextlib.closing(java.Client(victim)) as jvm, contextlib.closing(consumer):
        member = jvm.join(topic, groups[1])
        send(range(600))
        until(lambda: has_read(600))
        committed = consumer.commit(asynchronous=False)
        send(range(600, 1200))
        os.kill(victim.pid, signal.SIGKILL)
        send(range(1200, 1800))
        assert producer.flush(90) == 0 and acknowledged == [None] * 1800
        until(lambda: has_read(1800))
        for partition in range(PARTITIONS):
            assert [one for one in read if one % PARTITIONS == partition] == list(range(partition, 1800, PARTITIONS))
        found = consumer.committed([TopicPartition(topic, one.partition) for one in committed], timeout=60)
        assert [one.offset for one in found] == [one.offset for one in committed]
        member.commit(topic, 1)
        assert (member.taken(), member.look()["rebalances"]) == (1800, 1)
        assert len(producer.list_topics(timeout=60).brokers) == 2
    with Wire(survivor) as wire:
        until(lambda: [Partition(wire, one.topic, one.index).list_offsets(-2)["offset"] for one in trimmed] == starts)


if __name__ == "__main__":
    raise SystemExit(harness.main(start))
