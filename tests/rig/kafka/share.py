"""A share consumer (KIP-932) that sends single requests, and the settings of its group."""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

from kafka.record import MemoryRecords

from rig.kafka.protocol import DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS, Reader, Response
from rig.kafka.wire import Wire, array, text
from rig.waiting import until

HEARTBEAT, FETCH, ACKNOWLEDGE = 76, 78, 79
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
GROUP, SET, DELETE = 32, 0, 1
# The first offset, the last one, and one type for all or one for each.
Acknowledgement = tuple[int, int, list[int]]
# What Apache Kafka needs for share groups on one broker, with short locks and quick heartbeats.
KAFKA_SETTINGS = {
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.share.min.record.lock.duration.ms": 1000,
    "group.share.min.heartbeat.interval.ms": 500,
    "group.share.assignment.interval.ms": 0,
}


def items(*encoded: bytes) -> bytes:
    return bytes([len(encoded) + 1]) + b"".join(encoded)


def string(value: str) -> bytes:
    return unsigned(len(value) + 1) + value.encode()


def unsigned(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + unsigned(number >> 7)


class Compact(Reader):
    """Reads the flexible versions of responses."""

    def length(self) -> int:
        byte = self.number("B")
        return byte - 1 if byte < 128 else (byte & 127) + 128 * (self.length() + 1) - 1

    def text(self) -> str | None:
        length = self.length()
        return None if length < 0 else self.take(length).decode()


def configure(wire: Wire, group: str, settings: dict[str, object]) -> int:
    """Sets a group's settings, or deletes those that are None. Returns the error code."""
    changes = [
        text(name) + bytes([DELETE if value is None else SET]) + text(None if value is None else str(value))
        for name, value in settings.items()
    ]
    body = array(bytes([GROUP]) + text(group) + array(*changes)) + b"\0"
    return Reader(wire.ask(INCREMENTAL_ALTER_CONFIGS, 0, body)).skip(8).number("h")


def setting(wire: Wire, group: str, name: str) -> Response:
    reader = Reader(wire.ask(DESCRIBE_CONFIGS, 1, array(bytes([GROUP]) + text(group) + array(text(name))) + b"\0"))
    found = reader.skip(8).fields(error="h", message="text", kind="b", group="text", count="i")
    assert (found["error"], found["count"]) == (0, 1), found
    return reader.fields(name="text", value="text", read_only="b", source="b")


def prepare(wire: Wire, group: str, **settings: object) -> None:
    """Sets `share.` settings and quick heartbeats, and waits until they hold."""
    named = {f"share.{name.replace('_', '.')}": value for name, value in settings.items()}
    until(lambda: configure(wire, group, named | {"share.heartbeat.interval.ms": 500}) == 0, "the group's settings")
    until(lambda: setting(wire, group, "share.heartbeat.interval.ms")["value"] == "500")


@dataclass
class ShareMember:
    """A member that reads the first partition of one topic."""

    wire: Wire
    group: str
    topic: str
    id: str = "member"
    epoch: int = 0
    session: int = 0
    topic_id: bytes = field(default=b"", repr=False)

    def ask(self, key: int, version: int, body: bytes) -> Compact:
        named = string(self.group) + string(self.id) + body + b"\0"
        # The response's header ends with its tags.
        return Compact(self.wire.ask(key, version, named, flexible=True)[1:])

    def heartbeat(self, epoch: int | None = None) -> int:
        epoch = self.epoch if epoch is None else epoch
        topics = items(string(self.topic)) if epoch == 0 else b"\0"
        reader = self.ask(HEARTBEAT, 1, struct.pack(">i", epoch) + b"\0" + topics).skip(4)
        found = reader.fields(error="h", message="text", member="text", epoch="i", interval="i", assigned="b")
        if found["error"] == 0:
            self.epoch = max(found["epoch"], 0)
            if found["assigned"] == 1 and reader.length():
                self.topic_id = reader.take(16)
        return int(found["error"])

    def join(self) -> ShareMember:
        until(lambda: self.heartbeat() == 0 and self.topic_id, f"an assignment in {self.group}")
        return self

    def partitions(self, acknowledgements: tuple[Acknowledgement, ...]) -> bytes:
        batches = [
            struct.pack(">qq", first, last) + items(*(bytes([one]) for one in types)) + b"\0"
            for first, last, types in acknowledgements
        ]
        return items(self.topic_id + items(bytes(4) + items(*batches) + b"\0") + b"\0")

    def head(self, reader: Reader, epoch: int) -> Response:
        found = reader.skip(4).fields(error="h", message="text", lock_ms="i")
        if found["error"] == 0:
            self.session = epoch + 1
        return {"error": found["error"]} | ({} if found["error"] else {"lock_ms": found["lock_ms"]})

    def fetch(
        self, *acknowledgements: Acknowledgement, epoch: int | None = None, most: int = 500, renews: bool = False
    ) -> Response:
        """`records` has the offset, value and delivery count of each record that was acquired."""
        epoch = self.session if epoch is None else epoch
        limits = (100, 1, 2**20, most, most) if most else (0, 0, 0, 0, 0)
        body = struct.pack(">iiiiiib?", epoch, *limits, 1, renews) + self.partitions(acknowledgements) + items()
        reader = self.ask(FETCH, 2, body)
        found = self.head(reader, epoch) | {"fetched": 0, "acknowledged": 0, "records": []}
        if reader.length() > 0 and reader.skip(16) and reader.length() > 0:
            errors = reader.skip(4).fields(fetched="h", why="text", acknowledged="h", why_not="text")
            found |= {name: errors[name] for name in ("fetched", "acknowledged")}
            reader.skip(9)
            values = dict(values_of(reader.take(max(reader.length(), 0))))
            for _ in range(reader.length()):
                first, last, count, _ = reader.fields(first="q", last="q", count="h", tags="b").values()
                found["records"] += [(offset, values.get(offset), count) for offset in range(first, last + 1)]
        return found

    def take(self, count: int) -> list[tuple[int, bytes, int]]:
        """Fetches until it has acquired `count` records."""
        found: list[tuple[int, bytes, int]] = []

        def has_enough() -> bool:
            found.extend(self.fetch(most=count - len(found))["records"])
            return len(found) >= count

        until(has_enough, f"{count} records")
        return found

    def acknowledge(self, *acknowledgements: Acknowledgement, epoch: int | None = None, renews: bool = False) -> Response:
        epoch = self.session if epoch is None else epoch
        reader = self.ask(ACKNOWLEDGE, 2, struct.pack(">i?", epoch, renews) + self.partitions(acknowledgements))
        found = {"error": self.head(reader, epoch)["error"], "acknowledged": 0}
        if reader.length() > 0 and reader.skip(16) and reader.length() > 0:
            found["acknowledged"] = reader.skip(4).number("h")
        return found


def values_of(batches: bytes) -> list[tuple[int, bytes | None]]:
    """The offset and value of each record."""
    records, found = MemoryRecords(batches), []
    while records.has_next():
        found += [(record.offset, record.value) for record in records.next_batch()]
    return found
