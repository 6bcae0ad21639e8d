"""The work of the busiest paths, as the kernel counts it."""

import os
import re
import shutil
import statistics
from pathlib import Path

import pytest

from rig.kafka.protocol import Partition, batch, offsets_of
from rig.kafka.wire import Wire
from rig.waiting import until


@pytest.mark.skipif(not shutil.which("strace") or os.geteuid() != 0, reason="counting calls needs strace and root")
def test_a_flushed_publish_takes_at_most_13_system_calls(single):
    trace = single.home / "trace"
    tracer = single.spawn("strace", ["strace", "-f", "-o", trace, "-p", single.dev.pid])
    until(lambda: "attached" in single.log("strace"), "strace to attach")
    single.environment["FELIX_TRANSPORT"] = "tcp"
    single.run("bench", "ingest", "--publishers", "1", "--duration", "2s", "--warmup", "0s")
    tracer.terminate()
    tracer.wait()

    # A thread yields while it waits for a lock whose holder strace has stopped.
    calls = re.findall(r"^\d+ +(?!sched_yield)(\w+)\(", trace.read_text(), re.MULTILINE)
    publishes = [(*sorted(part.split()), "fdatasync") for part in " ".join(calls).split("fdatasync")]
    assert len(publishes) > 20
    # The most common sequence leaves out the login, and the publishes during which a timer fired.
    usual = statistics.mode(publishes)
    assert len(usual) <= 13, usual


def bytes_read(process):
    return int(re.search(r"rchar: (\d+)", Path(f"/proc/{process.pid}/io").read_text())[1])


@pytest.mark.parametrize("batch_bytes", [16_000, 600_000, 1_000_000])
def test_a_kafka_fetch_reads_little_more_than_it_serves(single, batch_bytes):
    single.create_stream(name="fetched")
    records = batch([(1, os.urandom(batch_bytes))])
    count = 20_000_000 // batch_bytes
    with Wire(single.brokers["dev"]) as wire:
        for _ in range(count):
            assert Partition(wire, "fetched").produce(records)["error"] == 0
    # A restart empties the broker's memory.
    single.stop("dev")
    single.start("dev")

    with Wire(single.brokers["dev"]) as wire:
        partition = Partition(wire, "fetched")
        until(lambda: partition.list_offsets(-1)["offset"] == count, "the partition")
        before, offset, served = bytes_read(single.dev), 0, 0
        while offset < count:
            # This is the default of Kafka's clients.
            batches = partition.fetch(offset, max_bytes=2**20)["batches"]
            served += sum(map(len, batches))
            offset = offsets_of(batches[-1]).stop
        assert served <= bytes_read(single.dev) - before <= 1.1 * served
