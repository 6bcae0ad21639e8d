"""Sends bytes to a Kafka broker, and encodes the fields and batches that they are made of."""

from __future__ import annotations

import socket
import struct

PRODUCE, FETCH, LIST_OFFSETS, METADATA, FIND_COORDINATOR = 0, 1, 2, 3, 10
OFFSET_COMMIT, OFFSET_FETCH, JOIN_GROUP = 8, 9, 11
CONSUMER_GROUP_HEARTBEAT = 68
SASL_HANDSHAKE, API_VERSIONS, INIT_PRODUCER_ID, SASL_AUTHENTICATE = 17, 18, 22, 36


class Wire:
    """A connection that sends what it is told."""

    def __init__(self, node):
        host, port = node.kafka_bootstrap.split(",")[0].rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=20)
        self.correlation = 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send_bytes(self, data: bytes) -> None:
        self.socket.sendall(data)

    def send(self, key: int, version: int, body: bytes, *, flexible: bool = False) -> int:
        self.correlation += 1
        head = struct.pack(">hhi", key, version, self.correlation) + text("robot") + (b"\0" if flexible else b"")
        self.send_bytes(struct.pack(">i", len(head + body)) + head + body)
        return self.correlation

    def receive(self) -> tuple[int, bytes]:
        """Correlation and body of the next answer."""
        (length,) = struct.unpack(">i", self.exactly(4))
        answer = self.exactly(length)
        return struct.unpack(">i", answer[:4])[0], answer[4:]

    def ask(self, key: int, version: int, body: bytes, *, flexible: bool = False) -> bytes:
        sent = self.send(key, version, body, flexible=flexible)
        correlation, answer = self.receive()
        assert correlation == sent, (correlation, sent)
        return answer

    def exactly(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            more = self.socket.recv(count - len(data))
            if not more:
                raise EOFError(f"closed after {len(data)} of {count} bytes")
            data += more
        return data

    def is_closed(self) -> bool:
        """Whether the other side ends the connection without a word."""
        try:
            return self.socket.recv(1) == b""
        except ConnectionResetError:
            return True


def text(value: str | None) -> bytes:
    if value is None:
        return b"\xff\xff"
    return struct.pack(">h", len(value.encode())) + value.encode()


def blob(value: bytes) -> bytes:
    return struct.pack(">i", len(value)) + value


def array(*items: bytes) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


def produce(topic: str, batch: bytes, version: int = 7, acks: int = -1) -> bytes:
    partition = struct.pack(">i", 0) + blob(batch)
    transactional = text(None) if version >= 3 else b""
    return transactional + struct.pack(">hi", acks, 5000) + array(text(topic) + array(partition))


def batch_of(count: int, records: bytes = b"", *, attributes: int = 0, producer=(-1, -1, -1), magic: int = 2) -> bytes:
    """A batch whose header says what it is told, with a checksum that fits."""
    last = max(count - 1, 0)
    covered = struct.pack(">hiqqqhii", attributes, last, 1000, 1000, *producer, count) + records
    head = struct.pack(">iBI", 0, magic, crc32c(covered))
    return struct.pack(">qi", 0, len(head) + len(covered)) + head + covered


def record(value: bytes, offset: int = 0) -> bytes:
    body = b"\0" + varint(0) + varint(offset) + varint(-1) + varint(len(value)) + value + varint(0)
    return varint(len(body)) + body


def varint(number: int) -> bytes:
    number = (number << 1) ^ (number >> 63)
    data = bytearray()
    while number > 0x7F:
        data.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*data, number])


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC_TABLE[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def produced(answer: bytes, topic: str) -> tuple[int, int]:
    """Error and base offset of the one partition of an answer in version 7."""
    at = 4 + 2 + len(topic) + 4 + 4
    return struct.unpack(">hq", answer[at : at + 10])


def fetch(
    topic: str, offset: int, *, wait: int = 0, least: int = 1, most: int = 2**20, epoch: int = -1, session: int = -1
) -> bytes:
    partition = struct.pack(">iiqqi", 0, epoch, offset, -1, most)
    topics = array(text(topic) + array(partition)) if topic else array()
    return struct.pack(">iiiibii", -1, wait, least, most, 0, 0, session) + topics + array() + text("")


def fetched(answer: bytes, topic: str) -> tuple[int, int, bytes]:
    """Error, high watermark and records of the one partition of an answer in version 11."""
    at = 4 + 2 + 4 + 4 + 2 + len(topic) + 4 + 4
    error, high = struct.unpack(">hq", answer[at : at + 10])
    aborted, replica, length = struct.unpack(">iii", answer[at + 26 : at + 38])
    assert (aborted, replica) == (-1, -1) and length >= 0, (aborted, replica, length)
    return error, high, answer[at + 38 : at + 38 + length]


def whole_batches(data: bytes) -> list[bytes]:
    """Splits fetched bytes into batches. Like a client, it drops a last one that is cut short."""
    batches = []
    while len(data) >= (size := 12 + int.from_bytes(data[8:12], "big")):
        batches.append(data[:size])
        data = data[size:]
    return batches


def first_offset(wire: Wire, topic: str) -> int:
    """Where the first record of an empty topic will be: behind the empty batch of a replicated one."""
    batches = whole_batches(fetched(wire.ask(FETCH, 11, fetch(topic, 0)), topic)[2])
    return sum(int.from_bytes(one[23:27], "big") + 1 for one in batches)
