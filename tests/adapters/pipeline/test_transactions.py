"""Pipelines with exactly_once, and pipelines whose source has transactions, as streams and as topics.

The slower tests, many rounds of faults, and the cases with Apache Kafka instead of three Felix brokers are long.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import signal
import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer, TopicPartition

from adapters.pipeline.instances import QUIET, SECONDS, Instance, Kafka, Pipeline, kafka_of, tally
from adapters.pipeline.servers import case, on
from rig.cluster import Cluster
from rig.kafka.protocol import Partition
from rig.kafka.wire import Wire
from rig.leaders import moving_leaders
from rig.waiting import until

TRANSACTIONAL = 0x10
ROUNDS = 12
APACHE = case("apache", long=True)

slow_on_both = on(case("shared", long=True), APACHE)


@dataclass
class Brokers:
    kafka: Kafka
    node: Cluster | None = None

    @property
    def kinds(self) -> list[str]:
        return ["stream", "topic"] if self.node else ["topic"]

    def batches(self, topic: str, index: int = 0) -> list[bytes]:
        with Wire(SimpleNamespace(kafka_bootstrap=self.kafka.bootstrap.split(",")[0])) as wire:
            return Partition(wire, topic, index).batches()


@pytest.fixture
def brokers(server) -> Brokers:
    if not isinstance(server, Cluster):
        return Brokers(kafka_of(server))
    # Any broker may be killed.
    bootstrap = ",".join(broker.kafka_bootstrap for broker in server.brokers.values())
    return Brokers(Kafka(bootstrap, prefix=server.topic("")), server)


class Copier(Pipeline):
    """Copies the field `n` of each record, and has dead letters unless `letters` is None."""

    def __init__(self, brokers: Brokers, kind: str, source: str, *copies: str, letters: str | None, **more) -> None:
        self.kafka, self.copies, self.letters = brokers.kafka, copies, letters
        file = {
            "delivery": "exactly_once",
            "source": {kind: source, "session_timeout": "6s"},
            "destinations": [{kind: copy, "filter": "value.n >= 0"} for copy in copies],
            "drain_timeout": "3s",
            **({"dead_letters": {kind: letters}} if letters else {}),
            **({"kafka": {"main": {"brokers": self.kafka.bootstrap}}} if kind == "topic" else {}),
        }
        super().__init__(brokers.node, **file | more)

    def numbers(self) -> list[int]:
        return [json.loads(record.value())["n"] for record in self.kafka.read(self.copies[0])]

    def letter_headers(self) -> list[dict[str, bytes]]:
        return [dict(record.headers()) for record in self.kafka.read(self.letters)]

    def has_no_lag(self) -> bool:
        return all(row["lag"] == 0 for row in json.loads(self.command("status", "--json"))["partitions"])

    def await_all(self, count: int, poisoned: int) -> None:
        until(lambda: all(len(self.kafka.read(copy)) >= count - poisoned for copy in self.copies), "every record")
        until(lambda: len(self.letter_headers()) >= poisoned * len(self.copies), "every dead letter")

    def assert_exact(self, numbers: range, poison: tuple[int, ...]) -> None:
        for copy in self.copies:
            result = tally(self.kafka.read(copy), set(numbers) - set(poison))
            assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)
        letters = Counter((one["x-felix-record-id"], one["x-felix-destination"]) for one in self.letter_headers())
        assert list(letters.values()) == [1] * len(poison) * len(self.copies), letters


class Writer:
    """Writes numbered records to a topic in transactions. A record's key is the last digit of its number."""

    def __init__(self, kafka: Kafka, topic: str) -> None:
        self.topic = topic
        self.producer = Producer({"bootstrap.servers": kafka.bootstrap, "transactional.id": topic, **QUIET})
        self.producer.init_transactions(SECONDS)

    def begin(self, numbers: range) -> None:
        self.producer.begin_transaction()
        for n in numbers:
            self.producer.produce(self.topic, json.dumps({"n": n}), key=str(n % 10))
        assert self.producer.flush(SECONDS) == 0

    def commit(self, numbers: range) -> None:
        self.begin(numbers)
        self.producer.commit_transaction(SECONDS)

    def abort(self, numbers: range) -> None:
        self.begin(numbers)
        self.producer.abort_transaction(SECONDS)


@contextlib.contextmanager
def copiers(brokers: Brokers, source: str, *widths: int, **more) -> Iterator[list[Copier]]:
    """One pipeline of each kind, with a destination of each width."""
    with contextlib.ExitStack() as stack:
        topic = brokers.kafka.topic
        each = (Copier(brokers, kind, source, *map(topic, widths), letters=topic(1), **more) for kind in brokers.kinds)
        yield [stack.enter_context(pipeline) for pipeline in each]


@on("shared", APACHE)
def test_only_committed_records_are_copied_and_markers_leave_no_lag(brokers: Brokers) -> None:
    kafka, source = brokers.kafka, brokers.kafka.topic(1)
    writer = Writer(kafka, source)
    writer.abort(range(100, 105))
    writer.commit(range(5))
    writer.begin(range(200, 205))
    kafka.produce(source, [{"value": '{"n":5}'}])
    with copiers(brokers, source, 1) as exact, copiers(brokers, source, 1, delivery="at_least_once") as plain:
        pipelines = exact + plain
        instances = [pipeline.start() for pipeline in pipelines]
        for pipeline in pipelines:
            until(pipeline.has_no_lag, "a commit up to the open transaction")
            assert until(pipeline.numbers) == list(range(5))
        writer.producer.abort_transaction(SECONDS)
        # Only an aborted transaction follows the last record.
        writer.abort(range(300, 305))
        for pipeline, instance in zip(pipelines, instances, strict=True):
            until(lambda pipeline=pipeline: len(pipeline.numbers()) > 5 and pipeline.has_no_lag(), "the last marker")
            assert pipeline.numbers() == list(range(6))
            assert instance.metric("records_in_total") == 6 and instance.metric("records_lost_total") == 0
        for pipeline in plain:
            assert not any(batch[22] & TRANSACTIONAL for batch in brokers.batches(pipeline.copies[0]))


@slow_on_both
def test_a_refused_record_becomes_one_dead_letter_and_its_neighbours_arrive_once(brokers: Brokers) -> None:
    kafka, source = brokers.kafka, brokers.kafka.topic(1)
    padding = {7: 3000, 13: 30_000}
    values = [json.dumps({"n": n, "padding": "x" * padding.get(n, 300)}) for n in range(20)]
    # A compacted destination refuses the record that has no key.
    kafka.produce(source, [{"key": None if n == 3 else f"k{n}", "value": value} for n, value in enumerate(values)])
    for kind in brokers.kinds:
        copy = kafka.topic(1, **{"max.message.bytes": "2000", "cleanup.policy": "compact"})
        letters = kafka.topic(1, **{"max.message.bytes": "20000"})
        with Copier(brokers, kind, source, copy, letters=letters) as pipeline:
            instance = pipeline.start()
            pipeline.await_all(20, 3)
            instance.stop()
            assert pipeline.numbers() == [n for n in range(20) if n not in (3, 7, 13)]
            assert ["x-felix-shortened" in headers for headers in pipeline.letter_headers()] == [False, False, True]


@slow_on_both
def test_a_halted_record_holds_back_neither_earlier_records_nor_other_writers(brokers: Brokers) -> None:
    kafka, source = brokers.kafka, brokers.kafka.topic(1)
    kafka.produce(source, [{"value": value} for value in ('{"n":0}', "poison", '{"n":2}')])
    for kind in brokers.kinds:
        with Copier(brokers, kind, source, kafka.topic(1), letters=None) as pipeline:
            instance, halted = pipeline.start(), kafka.offsets(source)[1]
            until(lambda instance=instance, halted=halted: [one["offset"] for one in instance.blocked()] == [halted])
            kafka.produce(pipeline.copies[0], [{"value": '{"n":1}'}])
            until(lambda pipeline=pipeline: pipeline.numbers() == [0, 1], "the other writer's record")
            pipeline.command("skip", more=(kafka.place(source, 0, 1, kind), "--admin", instance.admin))
            until(lambda pipeline=pipeline: pipeline.numbers() == [0, 1, 2], "the record after the skipped one")


@slow_on_both
def test_a_replay_is_superseded_only_by_committed_records(brokers: Brokers) -> None:
    kafka, source = brokers.kafka, brokers.kafka.topic(1)
    writer = Writer(kafka, source)
    writer.commit(range(2))
    writer.commit(range(11, 12))
    writer.abort(range(10, 11))
    writer.begin(range(20, 21))
    for kind in brokers.kinds:
        copy = kafka.topic(1, **{"cleanup.policy": "compact"})
        with Copier(brokers, kind, source, copy, letters=kafka.topic(1)) as pipeline:
            pipeline.edit(destinations=[{kind: copy, "filter": "value.n > 9 || value.missing"}])
            instance = pipeline.start()
            pipeline.await_all(3, 2)
            instance.stop()
            pipeline.edit(destinations=[{kind: copy}])
            assert "(superseded)" in pipeline.command("dlq", "replay", more=("--all",), code=1)
            assert pipeline.numbers() == [11, 0]


@slow_on_both
def test_a_cutover_moves_a_group_between_topics_that_both_have_markers(brokers: Brokers) -> None:
    kafka, source, copy = brokers.kafka, brokers.kafka.topic(1), brokers.kafka.topic(1)
    writer, group = Writer(kafka, source), f"readers-of-{source}"
    writer.commit(range(4))
    writer.abort(range(100, 104))
    writer.commit(range(4, 8))
    writer.abort(range(200, 204))
    with Copier(brokers, "topic", source, copy, letters=None, max_in_flight=3) as pipeline:
        pipeline.edit(destinations=[{"topic": copy, "partition": "preserve", "cutover": True}])
        pipeline.start()
        until(lambda: len(pipeline.numbers()) == 8 and pipeline.has_no_lag(), "the copy")
        offsets = [record.offset() for record in kafka.read(source)]
        for offset, passed in ((offsets[3] + 1, 4), (offsets[4] - 2, 4), (offsets[6], 6), (offsets[7] + 4, 8)):
            kafka.commit(group, [TopicPartition(source, 0, offset)])
            pipeline.command("cutover", more=(group,))
            (moved,) = kafka.committed(group, copy)
            assert sum(record.offset() < moved for record in kafka.read(copy)) == passed


def test_a_missing_permission_or_an_in_memory_destination_stops_the_start(brokers: Brokers) -> None:
    node, source = brokers.node, brokers.kafka.topic(1)
    with Copier(brokers, "stream", source, node.create_stream(durable=False), letters=None) as pipeline:
        assert "in-memory stream cannot join a transaction" in pipeline.command("run", code=1)
    with Copier(brokers, "stream", source, brokers.kafka.topic(1), letters=None) as pipeline:
        actions = ("stream.publish", "stream.subscribe", "group.consume")
        streams = [f"{action}:stream:dev/{node.namespace}/*" for action in actions]
        pipeline.environment["FELIX_AUTH_TOKEN"] = node.mint(streams)
        assert f"grant transaction.use on the ids {pipeline.name}/*" in pipeline.command("run", code=1)
        own_ids = f"transaction.use:transaction:dev/{pipeline.name}/*"
        pipeline.environment["FELIX_AUTH_TOKEN"] = node.mint([*streams, own_ids])
        pipeline.start()
        brokers.kafka.produce(source, [{"value": '{"n":1}'}])
        assert until(pipeline.numbers) == [1]


@on("failing_over", APACHE)
def test_counts_are_exact_after_a_kill_a_zombie_and_the_loss_of_a_broker(brokers: Brokers) -> None:
    source, numbers = brokers.kafka.topic(), range(900)
    poison = tuple(numbers[7::50])
    brokers.kafka.numbered(source, numbers[:600], poison)
    with copiers(brokers, source, 2, 1, max_in_flight=10) as pipelines:
        zombies = []
        for pipeline in pipelines:
            pair = pipeline.start(), pipeline.start()
            until(lambda pair=pair: any(one.metric("records_delivered_total") for one in pair), "a commit")
            zombie, victim = sorted(pair, key=lambda one: not one.lanes())
            zombie.process.send_signal(signal.SIGSTOP)
            victim.kill()
            zombies.append(zombie)
        brokers.kafka.numbered(source, numbers[600:750], poison)
        if brokers.node:
            brokers.node.kill("dev-2")
        heirs = [pipeline.start() for pipeline in pipelines]
        for heir, zombie in zip(heirs, zombies, strict=True):
            until(lambda heir=heir: len(heir.lanes()) == 3 and heir.metric("records_delivered_total"), "the takeover")
            zombie.process.send_signal(signal.SIGCONT)
        brokers.kafka.numbered(source, numbers[750:], poison)
        for pipeline in pipelines:
            pipeline.await_all(len(numbers), len(poison))
            until(pipeline.has_no_lag, "the last commit")
        for instance in heirs + zombies:
            instance.stop()
        for pipeline in pipelines:
            pipeline.assert_exact(numbers, poison)


def await_commits(instances: list[Instance]) -> None:
    before = sum(one.metric("records_delivered_total") for one in instances)
    until(lambda: sum(one.metric("records_delivered_total") for one in instances) > before, "a commit")


@on(case("failing_over", long=True))
@pytest.mark.timeout(1800)
def test_counts_are_exact_after_many_faults_under_load(brokers: Brokers) -> None:
    node, source, seed = brokers.node, brokers.kafka.topic(), random.randrange(2**32)
    chance, ended, written, poison = random.Random(seed), threading.Event(), [0], tuple(range(7, 10**6, 997))
    print(f"seed {seed}")

    def keep_writing() -> None:
        while not ended.wait(0.1):
            brokers.kafka.numbered(source, range(written[0], written[0] + 150), poison)
            written[0] += 150

    def disturb(fault: str, pipeline: Copier, pair: list[Instance]) -> None:
        chance.shuffle(pair)
        if fault == "pause":
            pair[0].process.send_signal(signal.SIGSTOP)
            until(lambda: len(pair[1].lanes()) == 3, "the takeover")
            pair[0].process.send_signal(signal.SIGCONT)
        else:
            pair[0].kill() if fault == "kill" else pair[0].stop()
            pair[0] = pipeline.start()

    with copiers(brokers, source, 4, 1, max_in_flight=50) as pipelines, contextlib.ExitStack() as stack:
        pairs = [[pipeline.start(), pipeline.start()] for pipeline in pipelines]
        writer = threading.Thread(target=keep_writing)
        writer.start()
        stack.callback(writer.join)
        stack.callback(ended.set)
        stack.enter_context(moving_leaders(node))
        for fault in itertools.islice(itertools.cycle(["kill", "broker", "pause", "stop"]), ROUNDS):
            for pipeline, pair in zip(pipelines, pairs, strict=True):
                await_commits(pair)
                if fault != "broker":
                    disturb(fault, pipeline, pair)
            if fault == "broker":
                with node.fault("kill", chance.choice([*node.brokers])):
                    await_commits(pairs[0])
        stack.close()
        numbers = range(written[0])
        poison = tuple(n for n in poison if n in numbers)
        for pipeline, pair in zip(pipelines, pairs, strict=True):
            pipeline.await_all(len(numbers), len(poison))
            until(pipeline.has_no_lag, "the last commit")
            for instance in pair:
                instance.stop()
            pipeline.assert_exact(numbers, poison)
