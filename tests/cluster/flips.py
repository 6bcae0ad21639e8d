"""Finds the fields of a broker's files, and flips bits in them."""

import itertools
import os
import struct

# The sizes in bytes of the fields, as docs/reference/storage.md draws them.
BATCH = {
    "base offset": 8,
    "length": 4,
    "generation": 4,
    "magic": 1,
    "crc": 4,
    "attributes": 2,
    "last offset delta": 4,
    "base time": 8,
    "largest time": 8,
    "producer id": 8,
    "producer epoch": 2,
    "base sequence": 4,
    "record count": 4,
    "records": 7,
}
HEADERS = {
    "*.seal": [4, 2, 2, 8, 8, 8, 8, 4, 4, 4, 4, 4, 4, 4],
    "durable.mark": [4, 2, 2, 16, 8, 8, 8, 8, 4, 4],
    "compacted.manifest": [4, 2, 2, 8, 8, 8, 4, 8, 8, 8, 8, 4],
    "*.index": [4, 4],
    "*.timeindex": [8, 4],
    "append.times": [8, 8, 4],
    "start": [8, 4],
    "trim-headers": [8, 5, 4],
    "index": [8, 4, 8, 4, 1, 4, 4],
    "state": [8, 4, 8, 4, 1, 4, 4],
    "producers.snapshot": [4, 4, 8, 8],
}
# The first block of `promises`, as docs/internals/replication.md draws it.
PROMISES = [4, 4, 4, 16, 8, 8]


def ranges(sizes):
    ends = list(itertools.accumulate(sizes))
    return [range(end - size, end) for size, end in zip(sizes, ends, strict=True)]


FIELDS = dict(zip(BATCH, ranges(BATCH.values()), strict=True))


def batches(segment):
    """The position of each batch in a segment file."""
    content, position, found = segment.read_bytes(), 0, []
    while position < len(content):
        found.append(position)
        position += 12 + struct.unpack_from(">I", content, position + 8)[0]
    return found


def with_checksum(content):
    """Appends the CRC-32C."""
    crc = 0xFFFFFFFF
    for byte in content:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return content + struct.pack(">I", crc ^ 0xFFFFFFFF)


def write_with_spare(path, content):
    path.write_bytes(content)
    path.with_name(f"{path.name}.spare").write_bytes(with_checksum(content))


def flip(path, position, bit=0):
    """Changes the file as a failing disk does: in place, and without a new modification time. Returns the intact byte."""
    before = path.stat()
    with open(path, "r+b") as file:
        file.seek(position)
        intact = file.read(1)
        file.seek(position)
        file.write(bytes([intact[0] ^ 1 << bit]))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    return intact
