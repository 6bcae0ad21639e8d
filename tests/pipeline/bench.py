"""Compares a pipeline with MirrorMaker 2, kcat and Kafka Streams, on one Apache Kafka broker in one run.

Each program drains the same backlog of 1 KB JSON records. A rate covers the time from the first record that the broker
appends to the last, so no program is charged for its start. Memory is the peak resident size.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import pathlib
import re
import statistics
import subprocess
from collections.abc import Callable, Iterator

from rig import SECONDS, Kafka, Pipeline, until

# isort: split
import apache
import jvm
from confluent_kafka import TopicPartition
from node import scratch

# Starts a program that copies from one topic to another, and yields its process ids.
Contender = Callable[[Kafka, str, str], contextlib.AbstractContextManager[list[int]]]


def order(number: int) -> dict:
    value = {"id": number, "tier": number % 10, "user": f"user-{number % 1000:04}", "note": "n" * 56}
    value |= {f"field{index:02}": f"{number:032x}" for index in range(20)}
    return {"key": value["user"], "value": json.dumps(value, separators=(",", ":"))}


def pipeline(**steps: object) -> Contender:
    @contextlib.contextmanager
    def start(kafka: Kafka, source: str, copy: str) -> Iterator[list[int]]:
        file = {"source": {"topic": source}, "destinations": [{"topic": copy, **steps}], "commit_interval": "1s"}
        with Pipeline(kafka={"main": {"brokers": kafka.bootstrap}}, **file) as running:
            yield [running.start().process.pid]

    return start


@contextlib.contextmanager
def spawned(command: list[str], **streams: object) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(command, **streams) as process:
        try:
            yield process
        finally:
            process.kill()


def java(main: str, *arguments: object) -> list[str]:
    """With the JVM's best compiler, and the heap of Kafka's own start scripts."""
    command = [word for word in jvm.command(main, *arguments) if not word.startswith("-X")]
    return [command[0], "-Xms256M", "-Xmx2G", *command[1:]]


@contextlib.contextmanager
def kcat(kafka: Kafka, source: str, copy: str) -> Iterator[list[int]]:
    common = ["kcat", "-q", "-b", kafka.bootstrap, "-K", "\t"]
    with (
        spawned([*common, "-C", "-t", source, "-e", "-X", "fetch.wait.max.ms=10"], stdout=subprocess.PIPE) as reader,
        spawned([*common, "-P", "-t", copy], stdin=reader.stdout) as writer,
    ):
        yield [reader.pid, writer.pid]


@contextlib.contextmanager
def mirror_maker(kafka: Kafka, source: str, copy: str) -> Iterator[list[int]]:
    alias = copy.split(".")[0]
    settings = {"clusters": f"{alias},to", f"{alias}->to.enabled": "true", f"{alias}->to.topics": source}
    settings |= {f"{name}.bootstrap.servers": kafka.bootstrap for name in (alias, "to")}
    settings |= {"tasks.max": 3, "sync.topic.configs.enabled": "false", "sync.topic.acls.enabled": "false"}
    for topic in ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic."):
        settings[f"{topic}replication.factor"] = 1
    settings |= {f"{topic}.storage.replication.factor": 1 for topic in ("offset", "status", "config")}
    with scratch() as directory:
        file = directory / "mirror.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        with spawned(java("org.apache.kafka.connect.mirror.MirrorMaker", file, "--clusters", "to")) as process:
            yield [process.pid]


@contextlib.contextmanager
def kafka_streams(kafka: Kafka, source: str, copy: str) -> Iterator[list[int]]:
    program = str(pathlib.Path(__file__).with_name("Project.java"))
    with scratch() as state, spawned(java(program, kafka.bootstrap, source, copy, state)) as process:
        yield [process.pid]


def megabytes(pids: list[int]) -> float:
    statuses = "".join(pathlib.Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return sum(int(size) for size in re.findall(r"VmHWM:\s+(\d+)", statuses)) * 1024 / 1e6


def measure(kafka: Kafka, contender: Contender, source: str, name: str, expected: int) -> tuple[float, float]:
    """Seconds and megabytes. The destination has the name that MirrorMaker would give it."""
    copy = kafka.topic(name=f"{name}.{source}", **{"message.timestamp.type": "LogAppendTime"})
    with kafka.consumer("bench") as consumer:

        def ends() -> list[int]:
            return [consumer.get_watermark_offsets(TopicPartition(copy, index), SECONDS)[1] for index in range(3)]

        def time_at(index: int, offset: int) -> int:
            consumer.assign([TopicPartition(copy, index, offset)])
            return until(lambda: (one := consumer.poll(1)) is not None and not one.error() and one.timestamp()[1])

        with contender(kafka, source, copy) as pids:
            until(lambda: sum(ends()) >= expected, f"{name} finishing", seconds=900)
            memory = megabytes(pids)
        times = [time_at(index, offset) for index, end in enumerate(ends()) if end for offset in (0, end - 1)]
    return max(max(times) - min(times), 1) / 1000, memory


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bin", help="the directory with felix-pipeline, built with --profile dist")
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    select = {field: f"value.{field}" for field in ("id", "user", "note")}
    contenders = {
        "mirror-felix": pipeline(),
        "mirror-kcat": kcat,
        "mirror-mm2": mirror_maker,
        "project-felix": pipeline(filter="value.tier == 0", select=select),
        "project-streams": kafka_streams,
    }
    with apache.start() as broker:
        kafka = Kafka(broker.kafka_bootstrap)
        source = kafka.topic()
        with pipeline()(kafka, source, kafka.topic()) as pids:
            kafka.read(source)
            idle = megabytes(pids)
        for first in range(0, options.records, 50_000):
            kafka.produce(source, [order(n) for n in range(first, min(first + 50_000, options.records))])
        results = {name: [] for name in contenders}
        for run in range(options.runs):
            for name, contender in contenders.items():
                expected = options.records if name.startswith("mirror") else len(range(0, options.records, 10))
                results[name].append(measure(kafka, contender, source, f"{name}{run}", expected))
    rate = {name: options.records / statistics.median(run[0] for run in runs) for name, runs in results.items()}
    memory = {name: statistics.median(run[1] for run in runs) for name, runs in results.items()}
    for name in contenders:
        print(f"{name:16} {rate[name]:10,.0f} records/s {memory[name]:6.0f} MB")
    print(f"mirror against MirrorMaker 2: {rate['mirror-felix'] / rate['mirror-mm2']:.2f}x (goal 1)")
    print(f"mirror against kcat:          {rate['mirror-felix'] / rate['mirror-kcat']:.2f}x (goal 1)")
    print(f"memory against MirrorMaker 2: {memory['mirror-felix'] / memory['mirror-mm2']:.2f}x (goal at most 0.33)")
    print(f"filter against Kafka Streams: {rate['project-felix'] / rate['project-streams']:.2f}x (goal 1.5)")
    print(f"idle:                         {idle:.0f} MB (goal under 50)")


if __name__ == "__main__":
    main()
