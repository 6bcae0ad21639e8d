"""Moves a group of real clients to the consumer protocol and back, one member at a time."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

import pytest
from confluent_kafka import Consumer, ConsumerGroupType, TopicPartition
from confluent_kafka.admin import AdminClient

from adapters.kafka.clients import confluent, franz, java, kafkajs, remote, sarama
from adapters.kafka.clients.rows import fresh
from rig.cluster import Cluster
from rig.waiting import until

CONSUMER = {"group_protocol": "consumer"}


class Group:
    """Members on librdkafka. One thread runs all their callbacks, so a second owner of a partition is always seen."""

    def __init__(self, node: Cluster) -> None:
        self.client, self.topic, self.name = confluent.Client(node), node.create_topic(shards=4), fresh("group")
        self.admin = AdminClient(self.client.base)
        self.members: list[Consumer] = []
        self.owned: set[int] = set()
        self.faults: list[str] = []

    def join(self, **settings: object) -> None:
        self.members.append(self.client.consumer(self.name, **settings))
        self.members[-1].subscribe([self.topic], self.assigned, self.revoked, self.lost)

    def assigned(self, _member: Consumer, partitions: list[TopicPartition]) -> None:
        numbers = {one.partition for one in partitions}
        self.faults += [f"{number} has two owners" for number in numbers & self.owned]
        self.owned |= numbers

    def revoked(self, _member: Consumer, partitions: list[TopicPartition]) -> None:
        self.owned -= {one.partition for one in partitions}

    def lost(self, _member: Consumer, partitions: list[TopicPartition]) -> None:
        self.faults += [f"{one.partition} was lost" for one in partitions]

    def settle(self, kind: ConsumerGroupType) -> None:
        """Waits until the group is of this kind and each of two members has two partitions and can commit them."""

        def is_settled() -> bool:
            self.client.settled(self.members, [2, 2])
            (found,) = self.admin.describe_consumer_groups([self.name]).values()
            return (found.result().type, found.result().state.name) == (kind, "STABLE")

        until(is_settled)
        self.client.settled(self.members, [2, 2])
        assert not self.faults, self.faults
        for member in self.members:
            offsets = [TopicPartition(self.topic, one.partition, 0) for one in member.assignment()]
            assert not any(one.error for one in member.commit(offsets=offsets, asynchronous=False))


def rolling_restart(node: Cluster, assignor: str, identity: Callable[[int], dict[str, str]] = lambda _: {}) -> None:
    classic = {"partition_assignment_strategy": assignor, "heartbeat_interval_ms": 200}
    group = Group(node)
    for number in range(2):
        group.join(**classic, **identity(number))
    group.settle(ConsumerGroupType.CLASSIC)
    for number, settings in enumerate([CONSUMER, CONSUMER, classic, classic]):
        group.members.pop(0).close()
        group.join(**settings, **identity(number % 2))
        group.settle(ConsumerGroupType.CLASSIC if number == 3 else ConsumerGroupType.CONSUMER)
    for member in group.members:
        member.close()


def test_eager_members_share_partitions_during_a_rolling_restart(shared):
    rolling_restart(shared, "range")


def test_cooperative_members_share_partitions_during_a_rolling_restart(shared):
    rolling_restart(shared, "cooperative-sticky")


def test_static_members_keep_their_place_during_a_rolling_restart(shared):
    rolling_restart(shared, "range", lambda number: {"group_instance_id": f"pod-{number}"})


def test_java_changes_its_group_protocol_in_a_rolling_restart(shared):
    topic, group = shared.create_topic(shards=6), fresh("group")
    with contextlib.closing(java.Client(shared)) as client:
        members = [client.join(topic, group, strategy="cooperative") for _ in range(2)]
        remote.settled(members, [3, 3])
        for strategy in ("consumer", "consumer", "eager", "eager"):
            members.append(client.join(topic, group, strategy=strategy))
            remote.settled(members, [2, 2, 2])
            members.pop(0).leave()
            remote.settled(members, [3, 3])


@pytest.mark.parametrize("module", [franz, sarama, kafkajs], ids=["franz", "sarama", "kafkajs"])
def test_other_classic_clients_read_beside_a_member_of_the_consumer_protocol(shared, module):
    with contextlib.closing(module.Client(shared)) as client:
        share(Group(shared), client)


def share(group: Group, client: remote.Remote) -> None:
    classic = client.join(group.topic, group.name)
    remote.settled([classic], [4])
    group.join(**CONSUMER)
    group.client.settled(group.members, [2])
    until(lambda: set(classic.partitions()) == {0, 1, 2, 3} - group.owned)
    partition = classic.partitions()[0]
    client.produce(group.topic, [{"value": "v", "partition": partition}])
    until(classic.taken)
    group.members.pop().close()
    remote.settled([classic], [4])
    classic.leave()
