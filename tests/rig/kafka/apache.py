"""Runs a single Apache Kafka broker from the jars that tests/adapters/kafka/install fetched."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from rig.kafka import jvm, protocol
from rig.kafka.wire import FIND_COORDINATOR, Wire, text
from rig.ports import free_ports, listens
from rig.processes import scratch
from rig.waiting import until

START_SECONDS = 300


@dataclass
class Broker:
    kafka_bootstrap: str


@contextlib.contextmanager
def start(listeners: Sequence[str] = (), users: Sequence[str] = (), **more: object) -> Iterator[Broker]:
    """Yields once the broker hands out producer ids and coordinates groups.

    `listeners`, SCRAM `users` and `more` settings are added to those of a plain broker.
    """
    port, controller = free_ports(2)
    own = f"PLAINTEXT://127.0.0.1:{port}", f"CONTROLLER://127.0.0.1:{controller}"
    with scratch() as directory:
        settings = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@127.0.0.1:{controller}",
            "listeners": ",".join([*own, *listeners]),
            "controller.listener.names": "CONTROLLER",
            "log.dirs": directory / "data",
            "log.retention.ms": -1,
            "log.cleaner.dedupe.buffer.size": 2**21,
            # A broker that misses heartbeats on a busy machine would start a new leader epoch.
            "broker.session.timeout.ms": 600_000,
            "offsets.commit.timeout.ms": 60_000,
            "offsets.topic.replication.factor": 1,
            "offsets.topic.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "transaction.state.log.num.partitions": 1,
            "group.initial.rebalance.delay.ms": 0,
            **more,
        }
        config = directory / "server.properties"
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        scram = [f"--add-scram={user}" for user in users]
        jvm.tool("kafka.tools.StorageTool", "format", "-t", "ZGlmZmVyZW50aWFsLXRlcw", "-c", str(config), *scram)
        with jvm.running(directory, "kafka.Kafka", str(config)):
            until(lambda: listens(port), "Apache Kafka to listen", START_SECONDS)
            broker = Broker(f"127.0.0.1:{port}")
            with Wire(broker) as wire:
                wire.socket.settimeout(START_SECONDS)
                until(lambda: protocol.init_producer_id(wire)["error"] == 0)
                until(lambda: wire.ask(FIND_COORDINATOR, 0, text("first"))[:2] == b"\0\0")
                until(lambda: protocol.Member("first").join(wire)["error"] == 0)
            yield broker
