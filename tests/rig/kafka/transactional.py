"""Sends single Kafka requests about transactions and decodes their responses. Works against any Kafka broker."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import filterfalse

from rig.kafka import protocol
from rig.kafka.protocol import CONTROL, TRANSACTIONAL, Member, Partition, Reader, Response
from rig.kafka.wire import INIT_PRODUCER_ID, LIST_OFFSETS, OFFSET_FETCH, Wire, array, text

ADD_PARTITIONS, ADD_OFFSETS, END, COMMIT_OFFSETS = 24, 25, 26, 28
DESCRIBE_PRODUCERS, DESCRIBE_TRANSACTIONS, LIST_TRANSACTIONS = 61, 65, 66
ABORT, COMMIT = 0, 1
HOUR_MS = 3_600_000
NO_TAGS = NULL = b"\0"


def length(count: int) -> bytes:
    """The length of a compact string or array."""
    return bytes([count + 1]) if count < 127 else bytes([(count + 1) & 0x7F | 0x80, (count + 1) >> 7])


def name(value: str) -> bytes:
    return length(len(value.encode())) + value.encode()


def items(*encoded: bytes) -> bytes:
    return length(len(encoded)) + b"".join(encoded)


def named(log: Partition, fields: bytes = b"") -> bytes:
    return items(name(log.topic) + items(struct.pack(">i", log.index) + fields) + NO_TAGS)


class CompactReader(Reader):
    def count(self) -> int:
        first = self.number("B")
        return (first if first < 0x80 else first & 0x7F | self.number("B") << 7) - 1

    def text(self) -> str | None:
        count = self.count()
        return None if count < 0 else self.take(count).decode()

    def first_partition(self) -> CompactReader:
        """Skips to the fields after the index of the only partition."""
        assert self.count() == 1 and self.text() and self.count() == 1
        self.skip(4)
        return self


def ask(wire: Wire, key: int, version: int, body: bytes) -> CompactReader:
    """Sends a request in a compact version. Gives the response from after the throttle time."""
    return CompactReader(wire.ask(key, version, body + NO_TAGS, flexible=True)[5:])


@dataclass
class Producer:
    """A transactional producer, as seen over one connection."""

    wire: Wire
    name: str
    id: int = -1
    epoch: int = -1

    def named(self) -> bytes:
        return text(self.name) + struct.pack(">qh", self.id, self.epoch)

    def init(self, timeout_ms: int = HOUR_MS, version: int = 4) -> int:
        body = name(self.name) + struct.pack(">iqh", timeout_ms, self.id, self.epoch)
        found = ask(self.wire, INIT_PRODUCER_ID, version, body).fields(error="h", id="q", epoch="h")
        if found["error"] == 0:
            self.id, self.epoch = found["id"], found["epoch"]
        return int(found["error"])

    def add(self, topic: str, *partitions: int, version: int = 2) -> list[int]:
        """Gives an error code for each partition."""
        indexes = array(*(struct.pack(">i", index) for index in partitions))
        answer = self.wire.ask(ADD_PARTITIONS, version, self.named() + array(text(topic) + indexes))
        errors = dict(struct.iter_unpack(">ih", answer[-6 * len(partitions) :]))
        return [errors[index] for index in partitions]

    def batch(self, sequence: int, *records: tuple[int, bytes], flags: int = TRANSACTIONAL) -> bytes:
        return protocol.batch(list(records), (self.id, self.epoch, sequence), flags=flags)

    def produce(self, log: Partition, sequence: int, value: bytes) -> Response:
        return log.produce(self.batch(sequence, (1, value)), transactional_id=self.name)

    def add_offsets(self, group: str, version: int = 2) -> int:
        return Reader(self.wire.ask(ADD_OFFSETS, version, self.named() + text(group))).skip(4).number("h")

    def commit_offset(self, member: Member, log: Partition, offset: int) -> int:
        body = name(self.name) + name(member.group) + struct.pack(">qhi", self.id, self.epoch, member.generation)
        body += name(member.id) + NULL + named(log, struct.pack(">qi", offset, -1) + name("") + NO_TAGS)
        return ask(self.wire, COMMIT_OFFSETS, 3, body).first_partition().number("h")

    def end(self, outcome: int, version: int = 2) -> int:
        return Reader(self.wire.ask(END, version, self.named() + bytes([outcome]))).skip(4).number("h")

    def describe(self) -> Response:
        reader = ask(self.wire, DESCRIBE_TRANSACTIONS, 0, items(name(self.name)))
        assert reader.count() == 1
        found = reader.fields(error="h", name="text", state="text", timeout="i", started="q", id="q", epoch="h")
        found["topics"] = {}
        for _ in range(reader.count()):
            topic = reader.text()
            found["topics"][topic] = sorted(reader.number("i") for _ in range(reader.count()))
            reader.skip(1)
        return found


def list_transactions(
    wire: Wire, states: Sequence[str] = (), producers: Sequence[int] = (), older_than_ms: int = -1
) -> Response:
    body = items(*map(name, states)) + items(*(struct.pack(">q", one) for one in producers))
    reader = ask(wire, LIST_TRANSACTIONS, 1, body + struct.pack(">q", older_than_ms))
    found = {"error": reader.number("h"), "unknown": [reader.text() for _ in range(reader.count())]}
    listed = [reader.fields(name="text", id="q", state="text", tags="b") for _ in range(reader.count())]
    return found | {"states": sorted((one["name"], one["state"]) for one in listed)}


def describe_producers(log: Partition) -> Response:
    reader = ask(log.wire, DESCRIBE_PRODUCERS, 0, named(log)).first_partition()
    error = reader.fields(error="h", message="text")["error"]
    kinds = {"id": "q", "epoch": "i", "sequence": "i", "time": "q", "coordinator": "i", "open": "q", "tags": "b"}
    return {"error": error, "producers": [reader.fields(**kinds) for _ in range(reader.count())]}


def committed(log: Partition, group: str, *, stable: bool) -> Response:
    reader = ask(log.wire, OFFSET_FETCH, 7, name(group) + named(log) + bytes([stable])).first_partition()
    return reader.fields(offset="q", epoch="i", metadata="text", error="h")


def largest_time(log: Partition, isolation: int) -> Response:
    body = struct.pack(">ib", -1, isolation) + named(log, struct.pack(">iq", -1, -3) + NO_TAGS)
    return ask(log.wire, LIST_OFFSETS, 7, body).first_partition().fields(error="h", time="q", offset="q")


def producer_of(batch: bytes) -> int:
    return int.from_bytes(batch[43:51], "big", signed=True)


def control_type(batch: bytes) -> int | None:
    """The type in the key of a control batch's record, or `None` for a batch of data."""
    if not batch[22] & CONTROL:
        return None
    key = batch.index(b"\x08\0\0\0", 61) + 1
    return batch[key + 3]


def delivered(fetched: Response) -> list[bytes]:
    """The batches of a fetch that Java's `read_committed` consumer passes on."""
    pending, dropping, kept = sorted(fetched["aborted"], key=lambda entry: entry[1]), set(), []
    for batch in filterfalse(protocol.is_empty, fetched["batches"]):
        while pending and pending[0][1] < protocol.offsets_of(batch).stop:
            dropping.add(pending.pop(0)[0])
        kind, producer = control_type(batch), producer_of(batch)
        if kind == ABORT:
            dropping.discard(producer)
        elif kind is None and not (batch[22] & TRANSACTIONAL and producer in dropping):
            kept.append(batch)
    return kept


def delivered_by_librdkafka(fetched: Response) -> list[bytes]:
    """librdkafka looks at each producer's oldest entry, and removes it at that producer's next abort marker."""
    pending, kept = sorted(fetched["aborted"]), []
    for batch in filterfalse(protocol.is_empty, fetched["batches"]):
        kind, producer, offset = control_type(batch), producer_of(batch), protocol.offsets_of(batch).start
        entry = next((one for one in pending if one[0] == producer and one[1] <= offset), None)
        if kind == ABORT and entry:
            pending.remove(entry)
        elif kind is None and not (batch[22] & TRANSACTIONAL and entry):
            kept.append(batch)
    return kept


def offsets_delivered_by_kafkajs(fetched: Response) -> list[int]:
    """kafkajs does not sort the entries, and applies at most one for each record."""
    pending, dropping, kept = list(fetched["aborted"]), set(), []
    for batch in filterfalse(protocol.is_empty, fetched["batches"]):
        kind, producer = control_type(batch), producer_of(batch)
        for offset in protocol.offsets_of(batch):
            if pending and pending[0][1] <= offset:
                dropping.add(pending.pop(0)[0])
            if kind == ABORT:
                dropping.discard(producer)
            elif kind is None and not (batch[22] & TRANSACTIONAL and producer in dropping):
                kept.append(offset)
    return kept
