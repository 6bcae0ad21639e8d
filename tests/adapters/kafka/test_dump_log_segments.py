"""Lets Kafka's own DumpLogSegments read segments that our journal wrote.

Kafka and our inspection must agree on every offset, count, size, position, time, checksum, key, value and header, and
Kafka must find nothing wrong with our indexes.
"""

import json
import pathlib
import re
import subprocess

import pytest

from rig import power
from rig.kafka import jvm
from rig.kafka.protocol import Partition
from rig.kafka.transactional import ABORT, COMMIT, Producer
from rig.kafka.wire import Wire
from rig.processes import PROGRAMS
from rig.waiting import until

BATCH = re.compile(
    r"^baseOffset: (?P<base>\d+) lastOffset: (?P<last>\d+) count: (?P<count>\d+) "
    r".*?partitionLeaderEpoch: (?P<epoch>\d+)"
    r".*? position: (?P<position>\d+) CreateTime: (?P<time>-?\d+) size: (?P<size>\d+) magic: (?P<magic>\d+)"
    r" compresscodec: (?P<codec>\w+) crc: \d+ isvalid: (?P<valid>\w+)"
)
RECORD = re.compile(
    r"^\| offset: (?P<offset>\d+) CreateTime: (?P<time>-?\d+) keySize: (?P<key_size>-?\d+)"
    r" valueSize: (?P<value_size>-?\d+)"
    r" sequence: -?\d+ headerKeys: \[(?P<headers>[^\]]*)\](?: key: (?P<key>\S*))?(?: payload: (?P<value>.*))?$"
)


def write_segments(directory, *how):
    """Our own view of what we wrote: every record, and the inspection of the files."""
    command = [PROGRAMS / "examples" / "kafka_segments", directory, *how]
    written = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    return json.loads(written.stdout)


def dump(files, *arguments):
    """What Kafka's tool prints about these files."""
    return jvm.tool(f"{jvm.TOOLS}.DumpLogSegments", *arguments, "--files", ",".join(map(str, files))).splitlines()


def expect(what, found, wanted):
    assert found == wanted, f"{what}: Kafka says {found!r}, we say {wanted!r}"


def read(lines):
    """The segments, batches and records in Kafka's output."""
    segments = []
    for line in lines:
        if line.startswith("Dumping "):
            segments.append({"file": pathlib.Path(line.removeprefix("Dumping ")).name, "batches": [], "records": []})
        elif line.startswith("Log starting offset: "):
            segments[-1]["start"] = int(line.rsplit(" ", 1)[1])
        elif found := BATCH.match(line):
            segments[-1]["batches"].append(found.groupdict())
        elif found := RECORD.match(line):
            segments[-1]["records"].append(found.groupdict())
        elif line.strip():
            pytest.fail(f"not understood: {line}")
    return segments


def compare_segments(found, wanted):
    expect("segments", [segment["file"] for segment in found], [segment["file"] for segment in wanted])
    for theirs, ours in zip(found, wanted, strict=True):
        name, batches = theirs["file"], theirs["batches"]
        expect(f"{name}: start", theirs["start"], ours["base"])
        expect(f"{name}: batches", len(batches), ours["batches"])
        expect(f"{name}: records", sum(int(batch["count"]) for batch in batches), ours["records"])
        expect(f"{name}: records read", len(theirs["records"]), ours["records"])
        expect(f"{name}: bytes", sum(int(batch["size"]) for batch in batches), ours["bytes"])
        if not ours["compacted"]:
            expect(f"{name}: next offset", int(batches[-1]["last"]) + 1, ours["next"])
        elif int(batches[-1]["last"]) >= ours["next"]:
            pytest.fail(f"{name}: a batch reaches past {ours['next']}")
        expect(f"{name}: largest time", max(int(batch["time"]) for batch in batches), ours["max_timestamp"])
        expect(f"{name}: generation", int(batches[-1]["epoch"]), ours["last_generation"])
        expect(f"{name}: checksums", {batch["valid"] for batch in batches}, {"true"} if ours["valid"] else {"false"})
        expect(f"{name}: our checksums", ours["valid"], True)
        position = 0
        for batch in batches:
            expect(f"{name}: position", int(batch["position"]), position)
            position += int(batch["size"])


def compare_records(found, wanted):
    expect("records", len(found), len(wanted))
    for theirs, ours in zip(found, wanted, strict=True):
        name = f"record {ours['offset']}"
        expect(f"{name}: offset", int(theirs["offset"]), ours["offset"])
        expect(f"{name}: time", int(theirs["time"]), ours["time"])
        expect(f"{name}: key", theirs["key"] if int(theirs["key_size"]) >= 0 else None, ours["key"])
        expect(f"{name}: value", theirs["value"] if int(theirs["value_size"]) >= 0 else None, ours["value"])
        expect(f"{name}: headers", [key for key in theirs["headers"].split(",") if key], ours["headers"])


def compare_indexes(directory):
    """Kafka prints one entry a line, and complains about each that does not fit the log."""
    for ending in ("index", "timeindex"):
        files = sorted(directory.glob(f"*.{ending}"))
        entries = 0
        for line in dump(files):
            if re.match(r"^(offset: \d+ position: \d+|timestamp: \d+ offset: \d+)$", line):
                entries += 1
            elif not line.startswith("Dumping ") and line.strip():
                pytest.fail(f"{ending}: {line}")
        size = {"index": 8, "timeindex": 12}[ending]
        expect(f"{ending} entries", entries, sum(file.stat().st_size for file in files) // size)
        if entries < len(files):
            pytest.fail(f"only {entries} entries in {len(files)} {ending} files")
        for line in dump(files, "--index-sanity-check"):
            if not line.startswith("Dumping ") and "passed sanity check" not in line and line.strip():
                pytest.fail(f"{ending} sanity: {line}")


@pytest.mark.parametrize("how", [[], ["compacted"]], ids=["as-written", "compacted"])
def test_kafka_reads_every_batch_record_and_index_as_we_do(tmp_path, how):
    directory = tmp_path / "events-0"
    ours = write_segments(directory, *how)
    inspection = ours["inspection"]
    expect("verdict", inspection["verdict"], "clean")
    files = [directory / segment["file"] for segment in inspection["segments"]]
    found = read(dump(files, "--deep-iteration", "--print-data-log"))
    compare_segments(found, inspection["segments"])
    compare_records([record for segment in found for record in segment["records"]], ours["records"])
    batches = [batch for segment in found for batch in segment["batches"]]
    codecs = sorted({batch["codec"] for batch in batches})
    expect("codecs", codecs, ["gzip", "lz4", "none", "snappy", "zstd"])
    thin = [batch for batch in batches if int(batch["last"]) - int(batch["base"]) + 1 > int(batch["count"])]
    if how:
        expect("codecs of thin batches", sorted({batch["codec"] for batch in thin}), codecs)
    else:
        expect("thin batches", len(thin), 0)
    compare_indexes(directory)


def test_kafka_reads_a_committed_and_an_aborted_transaction(single):
    with Wire(single) as wire:
        log, producer = Partition(wire, single.create_stream()), Producer(wire, "dumped")
        until(lambda: producer.init() == 0)
        for sequence, outcome in enumerate((COMMIT, ABORT)):
            assert producer.add(log.topic, 0) == [0]
            assert producer.produce(log, sequence, b"value")["error"] == 0
            assert producer.end(outcome) == 0
        until(lambda: log.fetch(0, isolation=1)["stable"] == 6)
        lines = dump(power.log_directory(single, log.topic).glob("*.log"), "--deep-iteration", "--print-data-log")
    header = rf"producerId: {producer.id} producerEpoch: 0 .* isTransactional: true isControl: (\w+) .* isvalid: true"
    expect("control flags", re.findall(header, "\n".join(lines)), ["true", "false", "true"] * 2)
    records = [re.search(r"\] (\w+: \w+)", line)[1] for line in lines if line.startswith("|")]
    data = ["controlType: UNKNOWN", "payload: value"]
    expect("records", records, [*data, "endTxnMarker: COMMIT", *data, "endTxnMarker: ABORT"])
