"""Kills brokers and applications under Kafka Streams, Flink, Connect and Spring, and expects every result once.

Needs the parts `flink` and `spring` of tests/adapters/kafka/install too.
"""

from __future__ import annotations

import collections
import contextlib
import pathlib
import re
import subprocess
import threading
from collections.abc import Callable, Iterator

import pytest
from confluent_kafka import KafkaError, Producer, TopicPartition

from adapters.kafka import connect, matrix
from adapters.kafka.clients import confluent
from adapters.kafka.clients.rows import fresh
from adapters.kafka.clients.transactions import FENCED, error_of, write
from adapters.kafka.java_tools import expect
from rig.cluster import USUAL, Cluster
from rig.kafka import jvm
from rig.power import cut_power, knows_leaders
from rig.processes import scratch
from rig.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

PARTITIONS, WORDS = 3, 20
# The first gives a Connect worker's address, and the others explain a failure.
LOGGING = ["kafka.connect.runtime.rest=info", "flink.runtime.taskmanager=warn", "kafka.streams=warn"]


@pytest.fixture
def machine(start) -> Cluster:
    return start(3, failure_timeout=USUAL).through("dev-3")


class Application:
    """A JVM that is killed and started again. Every run prints to the same file."""

    def __init__(self, directory: pathlib.Path, command: Callable[[], list[str]]) -> None:
        self.output, self.command = directory / "application.out", command
        self.start()

    def start(self) -> None:
        java, *arguments = self.command()
        levels = [f"-Dorg.slf4j.simpleLogger.log.org.apache.{one}" for one in LOGGING]
        with self.output.open("ab") as file:
            self.process = subprocess.Popen([java, *levels, *arguments], stdout=file, stderr=file)

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


class Results:
    """Counts the values in a topic."""

    def __init__(self, node: Cluster, topic: str, isolation: str) -> None:
        client = confluent.Client(node)
        client.base["log_level"] = 0
        self.consumer = client.consumer(isolation_level=isolation, enable_partition_eof=True)
        self.consumer.assign([TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
        self.counts: collections.Counter[str] = collections.Counter()
        self.ends = dict.fromkeys(range(PARTITIONS), 0)

    def read(self) -> int:
        for one in self.consumer.consume(10_000, 0.1):
            if one.error() is None:
                self.counts[one.value().decode()] += 1
            else:
                assert one.error().code() == KafkaError._PARTITION_EOF, one.error()
                self.ends[one.partition()] = one.offset()
        return self.counts.total()

    def close(self) -> None:
        self.consumer.close()


@contextlib.contextmanager
def feeding(send: Callable[[str, int], None]) -> Iterator[list[str]]:
    """Sends words, each with its count so far, until the block ends. Gives the results to expect."""
    expected: list[str] = []
    ended = threading.Event()

    def feed() -> None:
        while not ended.wait(0.01):
            count, word = divmod(len(expected), WORDS)
            send(f"word{word}", count + 1)
            expected.append(f"word{word} {count + 1}")

    thread = threading.Thread(target=feed)
    thread.start()
    try:
        yield expected
    finally:
        ended.set()
        thread.join()


def bootstrap(machine: Cluster) -> str:
    return ",".join(one.kafka_bootstrap for one in machine.brokers.values())


def words_into(machine: Cluster, topic: str) -> Callable[[str, int], None]:
    producer = Producer({"bootstrap.servers": bootstrap(machine), "enable.idempotence": True, "log_level": 0})
    # The caller keeps the function, and so the producer, until the last word has been counted.
    return lambda word, _: producer.produce(topic, word)


def survives_kills(
    machine: Cluster,
    application: Application,
    send: Callable[[str, int], None],
    topic: str,
    before_second_kill: Callable[[], None] = lambda: None,
) -> None:
    """Kills each broker and then the application, and at last everything at once."""
    with (
        contextlib.closing(Results(machine, topic, "read_committed")) as committed,
        contextlib.closing(Results(machine, topic, "read_uncommitted")) as written,
    ):
        with feeding(send) as expected:

            def catch_up() -> None:
                """Waits for results of input that is not sent yet, and then for records in an open transaction."""
                wanted = len(expected) + WORDS
                expect(lambda: committed.read() >= wanted, application.output)
                stored = written.read()
                expect(lambda: written.read() > stored, application.output)

            catch_up()
            for number, broker in enumerate(machine.brokers):
                machine.kill(broker)
                catch_up()
                if number == 1:
                    before_second_kill()
                application.close()
                machine.start(broker)
                application.start()
                machine.await_shards()
                until(lambda: knows_leaders(machine), "the Kafka listener to know every leader")
                catch_up()
            cut_power(machine, application.close)
            application.start()
            catch_up()

        def has_read_everything() -> bool:
            written.read()
            return committed.read() >= len(expected) and committed.ends == written.ends

        try:
            expect(has_read_everything, application.output)
        finally:
            wanted = collections.Counter(expected)
            lost, repeated = wanted - committed.counts, committed.counts - wanted
            assert not lost and not repeated, f"lost: {list(lost)[:20]}, repeated: {list(repeated)[:20]}"
        aborted = written.read() - len(expected)
        assert aborted > 0, "no kill interrupted a transaction"


def test_kafka_streams_counts_exactly_once(machine: Cluster) -> None:
    words, counts = (machine.create_stream(shards=PARTITIONS) for _ in range(2))
    with scratch() as directory:
        command = jvm.command("ExactCount", bootstrap(machine), words, counts, directory / "state")
        with contextlib.closing(Application(directory, lambda: command)) as application:
            survives_kills(machine, application, words_into(machine, words), counts)


def flink_counts(machine: Cluster, naming: str) -> None:
    words, counts = (machine.create_stream(shards=PARTITIONS) for _ in range(2))
    with scratch() as directory:
        stall = directory / "stall"

        def command() -> list[str]:
            stall.unlink(missing_ok=True)
            complete = [file.parent for file in directory.glob("checkpoints/*/chk-*/_metadata")]
            latest = sorted(complete, key=lambda one: int(one.name.removeprefix("chk-")))[-1:]
            arguments = (bootstrap(machine), words, counts, directory, naming, *latest)
            return jvm.command("ExactCount", *arguments, home=jvm.HOME.with_name("flink"))

        def has_stalled() -> bool:
            names = re.findall(r"stalled after (chk-\d+)", application.output.read_text(errors="replace"))
            return any(list(directory.glob(f"checkpoints/*/{name}/_metadata")) for name in names)

        def stall_before_a_commit() -> None:
            stall.touch()
            expect(has_stalled, application.output)

        with contextlib.closing(Application(directory, command)) as application:
            survives_kills(machine, application, words_into(machine, words), counts, stall_before_a_commit)


def test_flink_counts_exactly_once_with_a_new_id_for_each_checkpoint(machine: Cluster) -> None:
    flink_counts(machine, "INCREMENTING")


def test_flink_counts_exactly_once_with_a_pool_of_ids(machine: Cluster) -> None:
    flink_counts(machine, "POOLING")


def test_a_spring_listener_that_often_fails_copies_exactly_once(machine: Cluster) -> None:
    words, counts = (machine.create_stream(shards=PARTITIONS) for _ in range(2))
    command = jvm.command("ExactCount", bootstrap(machine), words, counts, home=jvm.HOME.with_name("spring"))
    send = words_into(machine, words)
    with scratch() as directory, contextlib.closing(Application(directory, lambda: command)) as application:
        survives_kills(machine, application, lambda word, count: send(f"{word}={count}", count), counts)
        assert "the listener fails" in application.output.read_text(errors="replace")


def test_connect_copies_a_file_exactly_once(machine: Cluster) -> None:
    topic, name = machine.create_stream(shards=PARTITIONS), fresh("connect")
    with scratch() as directory, open(directory / "lines", "w", buffering=1) as lines:
        settings = connect.worker(machine, directory) | {
            "bootstrap_servers": bootstrap(machine),
            "group_id": name,
            "exactly_once_source_support": "enabled",
            # Otherwise the task of a killed worker waits five minutes for it to return.
            "scheduled_rebalance_max_delay_ms": 0,
            **{f"{kind}_storage_topic": f"_{name}-{kind}" for kind in ("config", "offset", "status")},
        }
        source = connect.source(topic, lines.name) | {
            "exactly_once_support": "required",
            "transaction_boundary": "interval",
            "transaction_boundary_interval_ms": "3000",
        }
        file = connect.properties(directory / "worker", **settings)
        command = jvm.command(f"{connect.WORKERS}.ConnectDistributed", file)
        with contextlib.closing(Application(directory, lambda: command)) as application:
            expect(lambda: connect.address(application.output), application.output)
            body = {"name": name, "config": {key.replace("_", "."): value for key, value in source.items()}}
            expect(lambda: connect.posted(connect.address(application.output), body), application.output)
            survives_kills(machine, application, lambda word, count: print(word, count, file=lines), topic)


@contextlib.contextmanager
def every_client(machine: Cluster, timeout_ms: int) -> Iterator[list[tuple]]:
    """Each client of the matrix with a topic, and a producer of that name with "first" in an open transaction."""
    with contextlib.ExitStack() as stack:
        opened = []
        for name in matrix.CLIENTS:
            client, topic = matrix.load(name).Client(machine), machine.create_stream()
            stack.callback(getattr(client, "close", lambda: None))
            producer = stack.enter_context(contextlib.closing(client.transactional(topic, timeout_ms)))
            write(producer, [topic], "first")
            opened.append((name, client, topic, producer))
        yield opened


def test_every_client_ends_a_transaction_that_was_open_during_a_power_cut(machine: Cluster) -> None:
    with every_client(machine, 300_000) as opened:
        cut_power(machine)
        for name, client, topic, producer in opened:
            if name == "kafkajs":
                # It does not retry the first EndTxn on a new connection, as docs/kafka.md says.
                assert "coordinator is loading" in error_of(lambda producer=producer: producer.end(True))
                with client.producer(topic) as successor:
                    write(successor, [topic], "second")
                    successor.end(True)
                client.expect_committed(topic, ["second"])
            else:
                producer.end(True)
                client.expect_committed(topic, ["first"])


def test_every_client_is_fenced_after_its_timeout(machine: Cluster) -> None:
    with every_client(machine, 5000) as opened:
        for name, client, topic, producer in opened:
            with client.producer(fresh("id")) as other:
                write(other, [topic], "second")
                other.end(True)
            # A reader gets this far only once the timeout has aborted the first transaction.
            confluent.Client(machine).expect_committed(topic, ["second"])
            error = error_of(lambda producer=producer: producer.end(True))
            assert FENCED.search(error), (name, error)
