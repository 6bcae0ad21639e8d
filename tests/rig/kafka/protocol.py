"""Sends single Kafka requests about one partition and decodes their responses. Works against any Kafka broker."""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Any

from rig.kafka.wire import (
    FETCH,
    INIT_PRODUCER_ID,
    LIST_OFFSETS,
    METADATA,
    OFFSET_COMMIT,
    OFFSET_FETCH,
    PRODUCE,
    Wire,
    array,
    blob,
    crc32c,
    text,
    varint,
    whole_batches,
)
from rig.waiting import Pending, until

Response = dict[str, Any]
NO_PRODUCER = (-1, -1, -1)
JOIN_GROUP, HEARTBEAT, LEAVE_GROUP, SYNC_GROUP = 11, 12, 13, 14
CREATE_TOPICS, DELETE_RECORDS, OFFSET_FOR_LEADER_EPOCH, DESCRIBE_CONFIGS = 19, 21, 23, 32
CREATE_PARTITIONS, INCREMENTAL_ALTER_CONFIGS = 37, 44
OFFSET_OUT_OF_RANGE, TRANSACTIONAL, CONTROL = 1, 1 << 4, 1 << 5
TIMEOUT = struct.pack(">i", 60_000)


def batch(
    records: list[tuple[int, bytes | None]],
    producer: tuple[int, int, int] = NO_PRODUCER,
    key: bytes = b"",
    flags: int = 0,
) -> bytes:
    """Encodes (timestamp, value) pairs. `producer` is id, epoch and first sequence."""
    times = [time for time, _ in records]
    covered = struct.pack(">hiqqqhii", flags, len(records) - 1, times[0], max(times), *producer, len(records))
    for offset, (time, value) in enumerate(records):
        body = b"\0" + varint(time - times[0]) + varint(offset) + varint(len(key) or -1) + key
        body += (varint(-1) if value is None else varint(len(value)) + value) + b"\0"
        covered += varint(len(body)) + body
    return struct.pack(">qiiBI", 0, 9 + len(covered), -1, 2, crc32c(covered)) + covered


def is_empty(batch: bytes) -> bool:
    """Whether the batch has no record. Felix sends such a batch in place of a record of its own."""
    return batch[57:61] == bytes(4)


def offsets_of(batch: bytes) -> range:
    first = int.from_bytes(batch[:8], "big")
    return range(first, first + int.from_bytes(batch[23:27], "big") + 1)


class Reader:
    """Reads the fields of a response in order."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    def take(self, count: int) -> bytes:
        taken, self.data = self.data[: max(count, 0)], self.data[max(count, 0) :]
        return taken

    def number(self, kind: str) -> int:
        return int(struct.unpack(f">{kind}", self.take(struct.calcsize(kind)))[0])

    def fields(self, **kinds: str) -> Response:
        return {name: self.text() if kind == "text" else self.number(kind) for name, kind in kinds.items()}

    def text(self) -> str | None:
        length = self.number("h")
        return None if length < 0 else self.take(length).decode()

    def skip(self, count: int) -> Reader:
        self.take(count)
        return self


@dataclass
class Partition:
    """One partition, as seen over one connection."""

    wire: Wire
    topic: str
    index: int = 0

    def named(self, fields: bytes) -> bytes:
        return array(text(self.topic) + array(struct.pack(">i", self.index) + fields))

    def ask(self, key: int, version: int, body: bytes) -> Reader:
        """Gives the response from after the topic's name."""
        return Reader(self.wire.ask(key, version, body).split(text(self.topic), 1)[1])

    def create(self, partitions: int = 1, replicas: int = 1, configs: dict[str, str] | None = None) -> Response:
        pairs = array(*(text(name) + text(value) for name, value in (configs or {}).items()))
        topic = text(self.topic) + struct.pack(">ih", partitions, replicas) + array() + pairs
        return self.ask(CREATE_TOPICS, 4, array(topic) + TIMEOUT + b"\0").fields(error="h")

    def config(self, name: str) -> Response:
        reader = self.ask(DESCRIBE_CONFIGS, 1, array(b"\2" + text(self.topic) + array(text(name))) + b"\0")
        return reader.skip(4).fields(name="text", value="text", read_only="b", source="b")

    def alter(self, name: str, value: str | None) -> Response:
        """Sets a topic setting, or deletes it with `None`."""
        change = text(name) + bytes([value is None]) + text(value)
        body = array(b"\2" + text(self.topic) + array(change)) + b"\0"
        return Reader(self.wire.ask(INCREMENTAL_ALTER_CONFIGS, 0, body)).skip(8).fields(error="h")

    def edit(self, name: str, operation: int, items: str) -> Response:
        """Appends to a list, with the operation 2, or subtracts from it, with 3."""
        body = array(b"\2" + text(self.topic) + array(text(name) + bytes([operation]) + text(items))) + b"\0"
        return Reader(self.wire.ask(INCREMENTAL_ALTER_CONFIGS, 0, body)).skip(8).fields(error="h")

    def synonyms(self) -> Response:
        """Asks with an empty list of keys. Returns the name and source of each setting's synonyms."""
        reader = self.ask(DESCRIBE_CONFIGS, 1, array(b"\2" + text(self.topic) + array()) + b"\1")
        found = {}
        for _ in range(reader.number("i")):
            setting = reader.fields(name="text", value="text", read_only="b", source="b", sensitive="b", count="i")
            synonyms = [reader.fields(name="text", value="text", source="b") for _ in range(setting["count"])]
            found[setting["name"]] = [(it["name"], it["source"]) for it in synonyms]
        return found

    def grow(self, partitions: int, validate_only: bool = False) -> Response:
        body = array(text(self.topic) + struct.pack(">ii", partitions, -1)) + TIMEOUT + bytes([validate_only])
        return self.ask(CREATE_PARTITIONS, 1, body).fields(error="h", message="text")

    def metadata(self) -> Response:
        reader = self.ask(METADATA, 7, array(text(self.topic)) + b"\0").skip(1)
        for _ in range(reader.number("i")):
            found = reader.fields(error="h", index="i", leader="i", epoch="i")
            for name in ("replicas", "in_sync", "offline"):
                found[name] = [reader.number("i") for _ in range(reader.number("i"))]
            if found["index"] == self.index:
                return found
        return {}

    def produce(self, records: bytes, acks: int = -1, transactional_id: str | None = None) -> Response:
        body = text(transactional_id) + struct.pack(">h", acks) + TIMEOUT + self.named(blob(records))
        reader = self.ask(PRODUCE, 7, body).skip(8)
        return reader.fields(error="h", offset="q", append_time="q", start="q", throttle="i")

    def fetch(self, offset: int, max_bytes: int = 2**24, epoch: int = -1, isolation: int = 0) -> Response:
        head = struct.pack(">iiiibii", -1, 0, 1, 2**24, isolation, 0, -1)
        body = head + self.named(struct.pack(">iqqi", epoch, offset, -1, max_bytes)) + array() + text("")
        reader = self.ask(FETCH, 11, body).skip(8)
        found = reader.fields(error="h", high_watermark="q", stable="q", start="q")
        found["aborted"] = [(reader.number("q"), reader.number("q")) for _ in range(reader.number("i"))]
        return found | {"batches": whole_batches(reader.take(reader.skip(4).number("i")))}

    def batches(self) -> list[bytes]:
        """Every batch that a client wrote. Waits while the partition has no leader."""
        found, offset = [], 0

        def fetched():
            nonlocal offset
            response = self.fetch(offset)
            if response["error"] == OFFSET_OUT_OF_RANGE:
                offset = max(self.list_offsets(-2)["offset"], 0)
            return Pending(response) if response["error"] else response

        while batches := until(fetched, f"a fetch of {self.topic}")["batches"]:
            found += [one for one in batches if not one[22] & CONTROL and not is_empty(one)]
            offset = offsets_of(batches[-1]).stop
        return found

    def offsets(self) -> list[int]:
        """The offset of each record. In a replicated partition, every leader takes one more, in an empty batch."""
        return [offset for one in self.batches() for offset in offsets_of(one)]

    def list_offsets(self, time: int, epoch: int = -1, isolation: int = 0) -> Response:
        body = struct.pack(">ib", -1, isolation) + self.named(struct.pack(">iq", epoch, time))
        return self.ask(LIST_OFFSETS, 5, body).skip(8).fields(error="h", time="q", offset="q", epoch="i")

    def epoch_end(self, of: int, epoch: int = -1) -> Response:
        body = struct.pack(">i", -1) + self.named(struct.pack(">ii", epoch, of))
        return self.ask(OFFSET_FOR_LEADER_EPOCH, 3, body).skip(4).fields(error="h", index="i", epoch="i", end="q")

    def delete_records(self, before: int) -> Response:
        body = self.named(struct.pack(">q", before)) + TIMEOUT
        return self.ask(DELETE_RECORDS, 1, body).skip(8).fields(start="q", error="h")

    def commit(self, member: Member, offset: int, epoch: int = -1, metadata: str | None = "") -> Response:
        body = member.named() + self.named(struct.pack(">qi", offset, epoch) + text(metadata))
        return self.ask(OFFSET_COMMIT, 6, body).skip(8).fields(error="h")

    def committed(self, group: str) -> Response:
        reader = self.ask(OFFSET_FETCH, 5, text(group) + self.named(b"")).skip(8)
        return reader.fields(offset="q", epoch="i", metadata="text", error="h")


@dataclass
class Member:
    """A member of a classic group, or with the defaults a consumer that only commits under its name."""

    group: str
    generation: int = -1
    id: str = ""

    def named(self) -> bytes:
        return text(self.group) + struct.pack(">i", self.generation) + text(self.id)

    def join_request(self) -> bytes:
        protocols = array(text("range") + blob(b"\0\0" + array() + blob(b"")))
        return text(self.group) + struct.pack(">ii", 600_000, 600_000) + text(self.id) + text("consumer") + protocols

    def join(self, wire: Wire) -> Response:
        reader = Reader(wire.ask(JOIN_GROUP, 3, self.join_request())).skip(4)
        found = reader.fields(error="h", generation="i", protocol="text")
        if found["error"] == 0:
            self.generation, self.id = found["generation"], reader.fields(leader="text", id="text")["id"]
        return found

    def sync(self, wire: Wire, assignment: bytes) -> Response:
        reader = Reader(wire.ask(SYNC_GROUP, 2, self.named() + array(text(self.id) + blob(assignment)))).skip(4)
        return reader.fields(error="h") | {"assignment": reader.take(reader.number("i"))}

    def heartbeat(self, wire: Wire) -> Response:
        return Reader(wire.ask(HEARTBEAT, 2, self.named())).skip(4).fields(error="h")

    def leave(self, wire: Wire) -> Response:
        body = text(self.group) + text(self.id)
        self.generation, self.id = -1, ""
        return Reader(wire.ask(LEAVE_GROUP, 2, body)).skip(4).fields(error="h")


def listeners(wire: Wire) -> list[str]:
    """The address of every broker that Metadata lists."""
    reader = Reader(wire.ask(METADATA, 1, array()))
    brokers = [reader.fields(id="i", host="text", port="i", rack="text") for _ in range(reader.number("i"))]
    return [f"{one['host']}:{one['port']}" for one in brokers]


def init_producer_id(wire: Wire, producer: int = -1, epoch: int = -1) -> Response:
    body = b"\0" + TIMEOUT + struct.pack(">qh", producer, epoch) + b"\0"
    reader = Reader(wire.ask(INIT_PRODUCER_ID, 4, body, flexible=True))
    return reader.skip(5).fields(error="h", id="q", epoch="h")
