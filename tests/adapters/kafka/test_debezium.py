"""Kills each broker while Debezium streams the changes of a PostgreSQL table through Kafka Connect.

Needs Debian's PostgreSQL and the part `debezium` of tests/adapters/kafka/install too.
"""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from adapters.kafka import connect
from adapters.kafka.clients import confluent
from adapters.kafka.java_tools import expect
from adapters.kafka.test_exactly_once import WORDS, bootstrap, feeding
from rig.cluster import Cluster
from rig.kafka import jvm
from rig.ports import free_ports
from rig.processes import Home, scratch, stop

pytestmark = pytest.mark.long

TOPIC = "shop.public.words"
# Each row goes through these in turn. The keys are Debezium's names for the operations.
STATEMENTS = {
    "c": "INSERT INTO words VALUES ('{word}', {count});",
    "u": "UPDATE words SET count = {count} WHERE word = '{word}';",
    "d": "DELETE FROM words WHERE word = '{word}';",
}


def test_debezium_delivers_every_change_in_order_through_failovers(cluster: Cluster, postgres, tmp_path: Path) -> None:
    # A full replica identity puts the row into its delete event, which tells one delete from the next.
    postgres.sql("CREATE TABLE words (word text PRIMARY KEY, count int); ALTER TABLE words REPLICA IDENTITY FULL;")
    expected = [(f"word{number}", "r", 0) for number in range(WORDS)]
    for word, _, count in expected:
        postgres.sql(STATEMENTS["c"].format(word=word, count=count))

    def change(word: str, count: int) -> None:
        operation = [*STATEMENTS][count % len(STATEMENTS)]
        postgres.sql(STATEMENTS[operation].format(word=word, count=count))
        expected.append((word, operation, count - 1 if operation == "d" else count))

    with debezium(cluster, postgres.port, tmp_path) as output, contextlib.closing(Changes(cluster)) as changes:

        def await_changes(count: int) -> None:
            expect(lambda: len(changes.read()) >= count, output)

        await_changes(WORDS)
        with feeding(change):
            for broker in cluster.brokers:
                cluster.make_leader(broker, TOPIC)
                await_changes(len(expected) + WORDS)
                with cluster.fault("kill", broker):
                    await_changes(len(expected) + WORDS)
                cluster.await_shards()
        await_changes(len(expected))
        # The topic has one partition, so the order holds across keys too.
        assert changes.read() == expected


class Changes:
    """Reads the change events as (word, operation, count)."""

    def __init__(self, cluster: Cluster) -> None:
        self.consumer = Consumer({"bootstrap.servers": bootstrap(cluster), "group.id": "changes", "log_level": 0})
        self.consumer.assign([TopicPartition(TOPIC, 0, 0)])
        self.events: list[tuple[str, str, int]] = []

    def read(self) -> list[tuple[str, str, int]]:
        """Leaves out tombstones and repeats. By default Connect's producer is not idempotent, so a retry can repeat."""
        for record in confluent.Client.good(self.consumer.consume(10_000, 0.1)):
            if record.value() is not None:
                key, event = (json.loads(part)["payload"] for part in (record.key(), record.value()))
                self.events.append((key["word"], event["op"], (event["after"] or event["before"])["count"]))
        return [*dict.fromkeys(self.events)]

    def close(self) -> None:
        self.consumer.close()


@contextlib.contextmanager
def debezium(cluster: Cluster, port: int, directory: Path) -> Iterator[Path]:
    """Runs a Connect worker with the connector, and waits until it has created the topic. Gives the worker's output."""
    converter = "org.apache.kafka.connect.json.JsonConverter"
    worker = connect.worker(cluster, jvm.HOME.with_name("debezium")) | {
        "bootstrap_servers": bootstrap(cluster),
        "group_id": "connect",
        "key_converter": converter,
        "value_converter": converter,
        **{f"{kind}_storage_topic": f"connect-{kind}" for kind in ("config", "offset", "status")},
    }
    connector = {
        "connector_class": "io.debezium.connector.postgresql.PostgresConnector",
        "database_hostname": "127.0.0.1",
        "database_port": port,
        "database_user": "postgres",
        "database_dbname": "postgres",
        # The default decoder is an extension that PostgreSQL does not ship.
        "plugin_name": "pgoutput",
        "topic_prefix": "shop",
    }
    file = connect.properties(directory / "worker", **worker)
    with jvm.running(directory, f"{connect.WORKERS}.ConnectDistributed", file, info=True) as output:
        connect.add_connector(expect(lambda: connect.address(output), output), "shop", connector)
        expect(lambda: TOPIC in (shard["stream"] for shard in cluster.assignments()), output)
        yield output


@pytest.fixture
def postgres() -> Iterator["Postgres"]:
    # Only its owner may enter pytest's own temporary directory.
    with scratch() as directory, Postgres(directory) as server:
        yield server


class Postgres(Home):
    """A PostgreSQL server with logical decoding, and one psql session."""

    def set_up(self) -> None:
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        data, self.port = self.home / "data", free_ports(1)[0]
        # PostgreSQL refuses to run as root.
        owner = {"user": "postgres" if os.geteuid() == 0 else os.geteuid(), "cwd": self.home}
        shutil.chown(self.home, owner["user"])
        initdb = [programs / "initdb", "--auth=trust", "--username=postgres", "--no-sync", data]
        subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **owner)
        options = ["-D", data, "-h", "127.0.0.1", "-p", self.port, "-k", self.home, "--wal_level=logical"]
        server = self.spawn("postgres", [programs / "postgres", *options], **owner)
        # Unlike a kill, this signal ends the server's child processes too.
        self.cleanup.callback(stop, server, how=signal.SIGQUIT)
        self.started("postgres", server, lambda: "ready to accept connections" in self.log("postgres"))
        options = ["-X", "-h", self.home, "-p", self.port, "-U", "postgres", "-v", "ON_ERROR_STOP=1"]
        self.psql = self.spawn("psql", [programs / "psql", *options])

    def sql(self, statements: str) -> None:
        """Queues statements, which commit one by one."""
        self.psql.stdin.write(f"{statements}\n".encode())
