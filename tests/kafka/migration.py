"""Moves a group of real clients to the consumer protocol and back, one member at a time.

    python tests/kafka/migration.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]

Needs tests/kafka/requirements.txt, and the Java part of tests/kafka/install in $FELIX_KAFKA_CLIENTS.
"""

from __future__ import annotations

import contextlib

import harness
from clients.rows import fresh
from harness import check
from node import Node

from clients import confluent, java, remote

PROTOCOLS = ["consumer", "classic"]


@check
def librdkafka_changes_its_group_protocol_in_a_rolling_restart(node: Node) -> None:
    client, topic, group = confluent.Client(node), node.create_stream(shards=4), fresh("group")
    old = client.members(topic, group, 2)
    client.settled(old, [2, 2])
    for protocol in PROTOCOLS:
        new = []
        for wanted in ([4, 0], [2, 2]):
            old.pop().close()
            new += client.members(topic, group, 1, group_protocol=protocol, debug="cgrp", logger=(log := Log()))
            while old and log.attempts < 3:
                for member in old + new:
                    client.good(member.consume(1, 0.1))
            client.settled(old + new, wanted)
        old = new
    for member in old:
        member.close()


class Log:
    """Counts librdkafka's attempts to join, which it repeats without telling the application."""

    attempts = 0

    def log(self, _level: int, form: str, *values: object) -> None:
        self.attempts += any(text in form % values for text in ("ConsumerGroupHeartbeat of", "JoinGroup response"))


@check
def java_changes_its_group_protocol_in_a_rolling_restart(node: Node) -> None:
    topic, group = node.create_stream(shards=4), fresh("group")
    settings = [{"strategy": "consumer"} if protocol == "consumer" else {} for protocol in PROTOCOLS]
    with contextlib.closing(java.Client(node)) as client:
        old = [client.join(topic, group) for _ in range(2)]
        remote.settled(old, [2, 2])
        for after in settings:
            new = []
            for wanted in ([4, 0], [2, 2]):
                new.append(client.join(topic, group, **after))
                old.pop().leave()
                remote.settled(old + new, wanted)
            old = new


if __name__ == "__main__":
    harness.SECONDS_PER_CHECK = 300
    raise SystemExit(harness.main())
