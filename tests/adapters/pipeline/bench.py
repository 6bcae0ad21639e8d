"""Compares a pipeline with MirrorMaker 2, kcat and Kafka Streams, on one Apache Kafka broker in one run.

Each program drains the same backlog of 1 KB records, with the same producer settings. A rate covers the time from the
first record that the broker appends to the last, so no program is charged for its start. Memory is the peak resident
size. The figures are medians. The exit status is 1 if a goal is missed or a program writes wrong records.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import pathlib
import re
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from rig import QUIET, SECONDS, Kafka, Pipeline, until

# isort: split
import apache
import fastavro
import jvm
import registry
from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from node import scratch
from serializers import Avro, record, schema_id

# Starts a program that copies from one topic to another, and yields its process ids.
Contender = Callable[[Kafka, str, str], contextlib.AbstractContextManager[list[int]]]

# What a pipeline's producer uses. Java's default batches of 16 KB would slow its programs.
PRODUCER = {"acks": "all", "enable.idempotence": "true", "compression.type": "none", "batch.size": 1_000_000}
JAVA_PRODUCER = PRODUCER | {"max.in.flight.requests.per.connection": 5}
SPEED_GOALS = {("mirror", "mm2"): 1.5, ("mirror", "kcat"): 1, ("json", "streams"): 2, ("avro", "streams"): 1.5}
MEMORY_GOAL, IDLE_GOAL_MB = 0.2, 50
PARTITIONS, USERS, SAMPLE = range(3), 1000, 2000
FIELDS = ("id", "user", "note")
STEPS = {"filter": "value.tier == 0", "select": {field: f"value.{field}" for field in FIELDS}}


@dataclass
class Load:
    # The value of the source record with this number.
    value: Callable[[int], bytes]
    # The output for a source value, or None if it is filtered.
    output: Callable[[bytes], bytes | None]
    keeps_one_in: int
    contenders: dict[str, Contender]


@dataclass
class Result:
    rate: float
    megabytes: float

    def __str__(self) -> str:
        # A program that has exited, as kcat does at the end of its input, has no figure for its memory.
        return f"{self.rate:10,.0f} records/s" + (f" {self.megabytes:6.0f} MB" if self.megabytes else "")


def order(user: int, padding: int) -> dict:
    """Its id is 0. The loads encode each user's order once, and then replace only the id."""
    value = {"id": 0, "tier": user % 10, "user": f"user-{user:04}", "note": "n" * 56}
    return value | {f"field{index:02}": f"{user * 20 + index:0{padding}x}" for index in range(20)}


def project(value: dict, write: Callable[[dict], bytes]) -> bytes | None:
    return write({field: value[field] for field in FIELDS}) if value["tier"] == 0 else None


def compact(value: dict) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def json_values() -> Callable[[int], bytes]:
    tails = [compact(order(user, padding=32)).removeprefix(b'{"id":0') for user in range(USERS)]
    return lambda number: b'{"id":%d%s' % (number, tails[number % USERS])


def mirror_load(_url: str) -> Load:
    return Load(json_values(), lambda value: value, 1, {"felix": pipeline(), "kcat": kcat, "mm2": mirror_maker})


def json_load(_url: str) -> Load:
    contenders = {"felix": pipeline(**STEPS), "streams": kafka_streams()}
    return Load(json_values(), lambda value: project(json.loads(value), compact), 10, contenders)


def avro_load(url: str) -> Load:
    # Avro stores no field names, so its values are longer.
    examples = [order(user, padding=46) for user in range(USERS)]
    types = dict.fromkeys(examples[0], "string") | {"id": "long", "tier": "int"}
    orders = Avro(url, record("Order", **types))
    summaries = Avro(url, record("Summary", **{field: types[field] for field in FIELDS}))
    written, summary_id = [orders.write(one) for one in examples], schema_id(project(examples[0], summaries.write))

    def value(number: int) -> bytes:
        data, number_bytes = written[number % USERS], io.BytesIO()
        fastavro.schemaless_writer(number_bytes, "long", number)
        return data[:5] + number_bytes.getvalue() + data[6:]

    felix = pipeline(url, **STEPS, encode={"value": {"id": summary_id}})
    contenders = {"felix": felix, "streams": kafka_streams(url, summary_id)}
    return Load(value, lambda data: project(orders.read(data), summaries.write), 10, contenders)


LOADS = {"mirror": mirror_load, "json": json_load, "avro": avro_load}


def pipeline(registry_url: str = "", **steps: object) -> Contender:
    @contextlib.contextmanager
    def start(kafka: Kafka, source: str, copy: str) -> Iterator[list[int]]:
        file = {"source": {"topic": source}, "destinations": [{"topic": copy, **steps}], "commit_interval": "1s"}
        if registry_url:
            file |= {"registries": {"main": {"url": registry_url}}, "source": {"topic": source, "decode": ["value"]}}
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


@contextlib.contextmanager
def java(main: str, settings: dict, *arguments: object) -> Iterator[list[int]]:
    """Runs with the JVM's best compiler, and the heap of Kafka's own start scripts."""
    with scratch() as directory:
        file = directory / "settings.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        program, *words = (word for word in jvm.command(main, file, *arguments) if not word.startswith("-X"))
        with spawned([program, "-Xms256M", "-Xmx2G", f"-Djava.io.tmpdir={directory}", *words]) as process:
            yield [process.pid]


@contextlib.contextmanager
def kcat(kafka: Kafka, source: str, copy: str) -> Iterator[list[int]]:
    common = ["kcat", "-q", "-b", kafka.bootstrap, "-K", "\t"]
    # librdkafka stops fetching for up to a second whenever its queue is full.
    reading = ["-Xfetch.wait.max.ms=10", "-Xqueued.max.messages.kbytes=2097151", "-Xqueued.min.messages=10000000"]
    writing = ["-Xpartitioner=murmur2_random", *(f"-X{name}={value}" for name, value in PRODUCER.items())]
    with (
        spawned([*common, *reading, "-C", "-t", source, "-e"], stdout=subprocess.PIPE) as reader,
        spawned([*common, *writing, "-P", "-t", copy], stdin=reader.stdout) as writer,
    ):
        yield [reader.pid, writer.pid]


def mirror_maker(kafka: Kafka, source: str, copy: str) -> contextlib.AbstractContextManager[list[int]]:
    alias = copy.split(".")[0]
    settings = {"clusters": f"{alias},to", f"{alias}->to.enabled": "true", f"{alias}->to.topics": source}
    settings |= {f"{name}.bootstrap.servers": kafka.bootstrap for name in (alias, "to")}
    settings |= {f"to.producer.{name}": value for name, value in JAVA_PRODUCER.items()}
    settings |= {"tasks.max": 3, "sync.topic.configs.enabled": "false", "sync.topic.acls.enabled": "false"}
    for topic in ("", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic."):
        settings[f"{topic}replication.factor"] = 1
    settings |= {f"{topic}.storage.replication.factor": 1 for topic in ("offset", "status", "config")}
    settings |= {f"{topic}.storage.partitions": 1 for topic in ("offset", "status")}
    return java("org.apache.kafka.connect.mirror.MirrorMaker", settings, "--clusters", "to")


def kafka_streams(*arguments: object) -> Contender:
    def start(kafka: Kafka, source: str, copy: str) -> contextlib.AbstractContextManager[list[int]]:
        settings = {"bootstrap.servers": kafka.bootstrap, "application.id": copy, **JAVA_PRODUCER}
        return java(str(pathlib.Path(__file__).with_name("Project.java")), settings, source, copy, *arguments)

    return start


def megabytes(pids: list[int]) -> float:
    statuses = "".join(pathlib.Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return sum(int(size) for size in re.findall(r"VmHWM:\s+(\d+)", statuses)) * 1024 / 1e6


@contextlib.contextmanager
def temporary_topic(kafka: Kafka, name: str = "", **config: str) -> Iterator[str]:
    name = kafka.topic(len(PARTITIONS), name, **config)

    def is_served() -> bool:
        with contextlib.suppress(KafkaException):
            return bool(ends(consumer, name))
        return False

    with kafka.consumer("bench") as consumer:
        until(is_served, f"{name} being served")
    yield name
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap, **QUIET})
    admin.delete_topics([name])[name].result(SECONDS)


def fill(kafka: Kafka, topic: str, load: Load, records: int) -> None:
    producer = Producer({"bootstrap.servers": kafka.bootstrap, "partitioner": "murmur2_random", **PRODUCER, **QUIET})
    for number in range(records):
        producer.produce(topic, load.value(number), b"user-%04d" % (number % USERS))
        if number % 50_000 == 0:
            producer.flush(SECONDS)
    assert producer.flush(SECONDS) == 0


def ends(consumer: Consumer, topic: str) -> list[int]:
    return [consumer.get_watermark_offsets(TopicPartition(topic, index), SECONDS)[1] for index in PARTITIONS]


def read(consumer: Consumer, topic: str, index: int, offset: int, count: int) -> list[Message]:
    consumer.assign([TopicPartition(topic, index, offset)])
    records = consumer.consume(count, SECONDS)
    consumer.unassign()
    assert len(records) == count and not any(one.error() for one in records), f"{topic} cannot be read"
    return records


def first_outputs(kafka: Kafka, source: str, load: Load) -> list[list[tuple[bytes, bytes]]]:
    """The keys and values with which each partition of a copy must begin. All programs hash keys alike."""
    with kafka.consumer("bench") as consumer:
        samples = [read(consumer, source, i, 0, min(end, SAMPLE)) for i, end in enumerate(ends(consumer, source))]
    return [[(one.key(), output) for one in sample if (output := load.output(one.value()))] for sample in samples]


def measure(kafka: Kafka, contender: Contender, source: str, name: str, count: int, first: list) -> tuple[float, float]:
    """Seconds and megabytes. The destination has the name that MirrorMaker would give it."""
    timed = {"message.timestamp.type": "LogAppendTime"}
    with temporary_topic(kafka, f"{name}.{source}", **timed) as copy, kafka.consumer("bench") as consumer:
        with contender(kafka, source, copy) as pids:
            until(lambda: sum(ends(consumer, copy)) >= count, f"{name} finishing", seconds=300)
            memory = megabytes(pids)
        times, last = [], ends(consumer, copy)
        assert sum(last) == count, f"{name} wrote {sum(last)} records instead of {count}"
        for index, expected in enumerate(first):
            sample = read(consumer, copy, index, 0, len(expected))
            assert [(one.key(), one.value()) for one in sample] == expected, f"{name} wrote other records"
            times += [one.timestamp()[1] for one in (sample[0], *read(consumer, copy, index, last[index] - 1, 1))]
    return max(max(times) - min(times), 1) / 1000, memory


def compare(kafka: Kafka, name: str, load: Load, options: argparse.Namespace) -> dict[tuple[str, str], Result]:
    """The programs take turns, so a slow minute of the machine affects them alike."""
    runs = {program: [] for program in load.contenders if program == "felix" or not options.felix_only}
    with temporary_topic(kafka) as source:
        fill(kafka, source, load, options.records)
        count, first = len(range(0, options.records, load.keeps_one_in)), first_outputs(kafka, source, load)
        for run in range(1, options.runs + 1):
            for program, results in runs.items():
                label = f"{name}-{program}-{run}"
                seconds, memory = measure(kafka, load.contenders[program], source, label, count, first)
                results.append(Result(options.records / seconds, memory))
                print(f"{label:18} {results[-1]}", flush=True)
    return {(name, program): median(results) for program, results in runs.items()}


def median(results: list[Result]) -> Result:
    return Result(statistics.median(one.rate for one in results), statistics.median(one.megabytes for one in results))


def idle_megabytes(kafka: Kafka) -> float:
    with temporary_topic(kafka) as source, temporary_topic(kafka) as copy, pipeline()(kafka, source, copy) as pids:
        kafka.read(source)
        return megabytes(pids)


def goals(results: dict[tuple[str, str], Result], idle: float) -> Iterator[tuple[str, bool]]:
    for (load, peer), goal in SPEED_GOALS.items():
        if (load, peer) in results:
            ratio = results[load, "felix"].rate / results[load, peer].rate
            yield f"{load} against {peer}: {ratio:.2f}x (goal {goal})", ratio >= goal
    if ("mirror", "mm2") in results:
        ratio = results["mirror", "felix"].megabytes / results["mirror", "mm2"].megabytes
        yield f"memory against mm2: {ratio:.2f}x (goal at most {MEMORY_GOAL})", ratio <= MEMORY_GOAL
    yield f"idle: {idle:.0f} MB (goal under {IDLE_GOAL_MB})", idle < IDLE_GOAL_MB


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bin", help="the directory with felix-pipeline, built with --profile dist")
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--only", choices=LOADS, action="append", help="run this load; may be repeated")
    parser.add_argument("--felix-only", action="store_true", help="leave out the other programs")
    options, results = parser.parse_args(), {}
    # The broker frees a deleted topic's files at once, and not during a later measurement.
    with apache.start(**{"log.segment.delete.delay.ms": 0}) as broker, registry.mock() as mock:
        kafka = Kafka(broker.kafka_bootstrap)
        idle = idle_megabytes(kafka)
        for name in options.only or LOADS:
            results |= compare(kafka, name, LOADS[name](mock.url), options)
    print("\nMedians:")
    for (load, program), result in results.items():
        print(f"{load:7} {program:10} {result}")
    verdicts = dict(goals(results, idle))
    for text, is_met in verdicts.items():
        print(f"{'ok' if is_met else 'MISSED':7} {text}")
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
