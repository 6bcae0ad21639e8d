"""Kafka clients that know one broker, which also coordinates their groups and is killed in the middle of their work.

They run only around that fault, because a longer silence of a broker may rightly rebalance their groups.
"""

import contextlib

from confluent_kafka import Producer, TopicPartition

from adapters.kafka.clients import confluent, java
from adapters.kafka.clients.rows import fresh
from cluster.campaign.workload import Workload
from rig.kafka.protocol import Partition, Reader, batch
from rig.kafka.wire import FIND_COORDINATOR, Wire, text
from rig.waiting import nothing, until

PARTITIONS, RECORDS = 6, 1800


class OneBootstrapBroker(Workload):
    def start(self):
        self.faults = {"kill-bootstrap": self.kill_bootstrap}
        self.acknowledged, self.read = [], []

    def progress(self):
        return {}

    @contextlib.contextmanager
    def kill_bootstrap(self, _):
        name, groups = self.busiest_coordinator()
        victim, survivor = self.cluster.through(name), self.cluster.through(self.cluster.others(name)[0])
        with Wire(victim) as wire:
            topic, trimmed = create_led_with(wire, groups[0])[0].topic, create_led_with(wire, groups[0])
            self.starts = [one.produce(batch([(1, b"value")] * 10))["offset"] + 5 for one in trimmed]
            assert [one.delete_records(self.starts[one.index])["start"] for one in trimmed] == self.starts
        client = confluent.Client(victim)
        producer = Producer({**client.base, "enable.idempotence": True, "batch.num.messages": 5})
        consumer = client.members(topic, groups[0], 1)[0]

        def delivered(error, _):
            self.acknowledged.append(error)

        def send(numbers):
            for number in numbers:
                producer.produce(topic, str(number), partition=number % PARTITIONS, on_delivery=delivered)

        def unread(count):
            self.read.extend(int(one.value()) for one in client.good(consumer.consume(500, 0.1)))
            return max(0, count - len(self.read)) + max(0, count - member.taken())

        with contextlib.closing(java.Client(victim)) as jvm, contextlib.closing(consumer):
            member = jvm.join(topic, groups[1])
            send(range(600))
            until(lambda: nothing(unread(600)), "the first records")
            committed = consumer.commit(asynchronous=False)
            send(range(600, 1200))
            with self.cluster.fault("kill", name):
                send(range(1200, RECORDS))
                assert producer.flush(90) == 0
                until(lambda: nothing(unread(RECORDS)), "all records")
                found = consumer.committed([TopicPartition(topic, one.partition) for one in committed], timeout=60)
                self.offsets_before, self.offsets_after = ([one.offset for one in it] for it in (committed, found))
                member.commit(topic, 1)
                self.java = member.look()
                self.listed_brokers = len(producer.list_topics(timeout=60).brokers)
                with Wire(survivor) as wire:
                    partitions = [Partition(wire, one.topic, one.index) for one in trimmed]
                    # A test of its own reports other offsets, so that the campaign goes on.
                    with contextlib.suppress(AssertionError):
                        until(lambda: self.has_same_starts(partitions), "the trimmed topic")
                yield

    def has_same_starts(self, partitions):
        self.starts_after = [one.list_offsets(-2)["offset"] for one in partitions]
        return self.starts_after == self.starts

    def busiest_coordinator(self):
        """A broker, and unused group names that it coordinates."""
        names, groups = {one.kafka_bootstrap: one.name for one in self.cluster.brokers.values()}, {}
        with Wire(self.cluster) as wire:
            for group in (fresh("group") for _ in range(40)):
                found = Reader(wire.ask(FIND_COORDINATOR, 0, text(group))).skip(6).fields(host="text", port="i")
                if name := names.get(f"{found['host']}:{found['port']}"):
                    groups.setdefault(name, []).append(group)
        return max(groups.items(), key=lambda item: len(item[1]))

    def check_clients(self):
        assert self.acknowledged == [None] * RECORDS
        for partition in range(PARTITIONS):
            read = [one for one in self.read if one % PARTITIONS == partition]
            assert read == list(range(partition, RECORDS, PARTITIONS))
        assert self.listed_brokers == 2

    def check_groups(self):
        assert self.offsets_after == self.offsets_before
        assert (self.java["taken"], self.java["rebalances"]) == (RECORDS, 1)


def create(wire):
    topic = fresh("topic")
    assert Partition(wire, topic).create(PARTITIONS, replicas=-1) == {"error": 0}
    partitions = [Partition(wire, topic, index) for index in range(PARTITIONS)]
    until(lambda: all(one.metadata()["error"] == 0 for one in partitions), "the topic's leaders")
    return partitions


def create_led_with(wire, group):
    """Creates topics until one has a partition that the group's coordinator leads."""
    coordinator = Reader(wire.ask(FIND_COORDINATOR, 0, text(group))).skip(2).number("i")
    topics = (create(wire) for _ in range(20))
    return next(topic for topic in topics if any(one.metadata()["leader"] == coordinator for one in topic))
