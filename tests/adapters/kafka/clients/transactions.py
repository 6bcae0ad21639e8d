"""The rows about transactions, in terms of three things that each client does.

* `transactional(name, timeout_ms)` gives a producer with `begin()`, `send(topic, value)`, `end(commit)` and `close()`.
  `send` returns once the record is stored. With `SENDS_OFFSETS` it also has `send_offset(group, topic, offset)`.
* `read_committed(topic, count, max_bytes)` gives the first values of partition 0, fetched `max_bytes` at a time.
* `copy(name, group, topic, to, count, commit)` joins the group, and writes the next records to another topic in one
  transaction with their offsets.
"""

from __future__ import annotations

import contextlib
import re

from adapters.kafka.clients import rows
from rig.kafka.protocol import Partition, batch
from rig.kafka.wire import Wire
from rig.waiting import until

TIMEOUT_MS = 60_000
# Sarama has no text for PRODUCER_FENCED.
FENCED = re.compile("fenced|epoch|Error code = 90", re.IGNORECASE)


def write(producer, topics: list[str], *values: str) -> None:
    """Opens a transaction, and sends each value to each topic."""
    producer.begin()
    for value in values:
        for topic in topics:
            producer.send(topic, value)


def error_of(attempt) -> str:
    try:
        attempt()
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    raise AssertionError("the client reported no error")


class Transactions:
    TOPICS_IN_A_TRANSACTION = 2
    SENDS_OFFSETS = True

    def new_topics(self) -> list[str]:
        return [self.node.create_topic() for _ in range(self.TOPICS_IN_A_TRANSACTION)]

    def producer(self, name: str):
        return contextlib.closing(self.transactional(name, TIMEOUT_MS))

    def expect_committed(self, topic: str, values: list[str], max_bytes: int = 2**20) -> None:
        found = self.read_committed(topic, len(values), max_bytes)
        assert found == values, found

    def commits_and_aborts(self):
        topics = self.new_topics()
        with self.producer(rows.fresh("id")) as first, self.producer(rows.fresh("id")) as second:
            write(first, topics, "aborted 1", "aborted 2")
            write(second, topics, "a")
            first.end(False)
            write(first, topics, "b", "c")
            second.end(True)
            write(second, topics, "aborted 3")
            first.end(True)
            second.end(False)
            write(second, topics, "d")
            second.end(True)
        assert rows.count(self.node, topics[0]) == 7
        self.expect_committed(topics[0], ["a", "b", "c", "d"])
        # Each response then has one batch, so some have nothing but a control record or aborted records.
        self.expect_committed(topics[-1], ["a", "b", "c", "d"], max_bytes=1)

    def commits_offsets_in_a_transaction(self):
        source, target, group, name = self.node.create_topic(), self.node.create_topic(), *map(rows.fresh, "gt")
        with Wire(self.node) as wire:
            partition = Partition(wire, source)
            until(lambda: partition.produce(batch([(1, b"a"), (1, b"b")]))["error"] == 0)
            self.copy(name, group, source, target, 2, False)
            self.copy(name, group, source, target, 2, True)
            assert partition.produce(batch([(1, b"c")]))["error"] == 0
            self.copy(name, group, source, target, 1, True)
            until(lambda: partition.committed(group)["offset"] == rows.end(self.node, source))
        assert rows.count(self.node, target) == 5
        self.expect_committed(target, ["a", "b", "c"])

    def is_fenced_by_a_successor(self):
        topic, name = self.node.create_topic(), rows.fresh("id")
        with self.producer(name) as first:
            write(first, [topic], "aborted 1")
            with self.producer(name) as second:
                write(second, [topic], "aborted 2")
                at_commit = error_of(lambda: first.end(True))
                with self.producer(name) as third:
                    write(third, [topic], "a")
                    third.end(True)
                at_send = error_of(lambda: (second.send(topic, "refused"), second.end(True)))
        for error in (at_commit, at_send):
            assert FENCED.search(error), error
        assert rows.count(self.node, topic) == 3
        self.expect_committed(topic, ["a"])
