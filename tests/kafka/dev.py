"""Runs `felixctl dev` for the Kafka and pipeline suites.

There are three brokers, or as many as FELIX_TEST_NODES says. With FELIX_TEST_MOVES=1, their leaders move all the time.
"""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import pathlib
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator

import node
from node import free_ports, running, wait_for

NODES = int(os.environ.get("FELIX_TEST_NODES", "3"))
MOVES = os.environ.get("FELIX_TEST_MOVES") == "1"
PORTS = 9


@dataclasses.dataclass
class Node(node.Node):
    """One broker and its listener. What it creates has a copy on every broker."""

    name: str = ""
    copies: int = 1

    def replicated(self) -> dict:
        return {"replication_factor": self.copies, "consistency": "Quorum" if self.copies > 1 else "Leader"}

    def create_stream(self, *, name: str | None = None, **settings) -> str:
        """Another broker leads a stream that has one shard and no given name: each attempt adds to this one's load."""
        if settings.get("durable", True):
            settings = self.replicated() | settings
        while True:
            stream = super().create_stream(name=name, **settings)
            if name or self.copies == 1 or settings.get("shards", 1) > 1 or self.leader(stream) != self.name:
                return stream

    def create_cache(self, **settings) -> str:
        return super().create_cache(**self.replicated() | settings)

    def leader(self, stream: str) -> str:
        path = f"/v1/shard-assignments?resource=stream:{self.tenant}/{self.namespace}/{stream}"
        return self.request("GET", path)["items"][0]["leader"]


class Dev(contextlib.ExitStack):
    """`nodes` has every broker. Clients start at `node`, which coordinates no group of a new cluster."""

    variables: dict[str, str] = {}

    def __init__(self, directory: pathlib.Path, count: int = NODES) -> None:
        super().__init__()
        self.directory, self.data, self.count = directory, directory / "node", count
        # A cluster chooses its ports, and its brokers keep them.
        self.port_base = free_ports(PORTS)[0] if count == 1 else 0
        self.start()
        if MOVES and count > 1:
            self.enter_context(self.moving_leaders())

    @property
    def node(self) -> Node:
        return self.nodes[-1]

    def start(self) -> None:
        ready = self.directory / "ready.json"
        ready.unlink(missing_ok=True)
        options = ["--data-dir", str(self.data), "--ready-file", str(ready), "--port-base", str(self.port_base)]
        command = ["felixctl", "dev", "--nodes", str(self.count), *options]
        self.process = self.enter_context(running(self.directory, command, self.variables))
        fields = wait_for(self.process, lambda: json.loads(ready.read_text()))
        known = {key: fields[key] for key in Node.__dataclass_fields__ if key in fields}
        whole = Node(secret_file=self.data / "bootstrap.secret", copies=min(self.count, 3), **known)
        self.commands = {one["name"]: one["command"] for one in fields["nodes"]}
        self.nodes = [
            dataclasses.replace(
                whole,
                name=one["name"],
                pid=one["pid"],
                brokers=[one["address"]],
                kafka_bootstrap=one["kafka_address"],
                broker_admin_url=one["admin_url"],
            )
            for one in fields["nodes"]
        ]

    def start_broker(self, broker: Node) -> None:
        directory = self.directory / broker.name
        directory.mkdir(exist_ok=True)
        process = self.enter_context(running(directory, ["felixctl", *self.commands[broker.name][1:]], self.variables))
        host, port = broker.kafka_bootstrap.split(":")
        wait_for(process, lambda: socket.create_connection((host, port)).close())
        broker.pid = process.pid

    @contextlib.contextmanager
    def down(self, by: signal.Signals) -> Iterator[None]:
        """Every broker is down during the block. The control plane of a cluster stays up."""
        for broker in self.nodes:
            os.kill(broker.pid, by)
        while any(is_running(broker.pid) for broker in self.nodes):
            time.sleep(0.02)
        try:
            yield
        finally:
            if self.count == 1:
                self.start()
            else:
                for broker in self.nodes:
                    self.start_broker(broker)

    def restart(self, by: signal.Signals) -> None:
        with self.down(by):
            pass

    def felixctl(self, *arguments: str, **options) -> str:
        home = {"XDG_CONFIG_HOME": f"{self.directory}/config", "XDG_DATA_HOME": f"{self.directory}/data"}
        return subprocess.check_output([f"{sys.argv[1]}/felixctl", *arguments], env=home, text=True, **options)

    def move_a_leader(self) -> None:
        """Moves a shard of an internal stream, or of one of the streams and caches that have appeared last."""
        shards = json.loads(self.felixctl("shard", "ls", "--json", stderr=subprocess.DEVNULL))["items"]
        replicated = [one for one in shards if len(one["replicas"]) > 1]
        self.seen |= dict.fromkeys(one["stream"] for one in replicated)
        names = [*list(self.seen)[-3:], random.choice(list(self.seen)[:2])]
        name = random.choice(names)
        for shard in random.sample(replicated, len(replicated)):
            if shard["stream"] == name:
                to = random.choice([one for one in shard["replicas"] if one != shard["leader"]])
                options = ["--shard", str(shard["shard"]), "--to", to, *["--cache"] * (shard["kind"] == "cache")]
                self.felixctl("shard", "move", name, *options, "--wait", stderr=subprocess.DEVNULL, timeout=60)
                self.moves += 1
                return

    @contextlib.contextmanager
    def moving_leaders(self) -> Iterator[None]:
        self.seen, self.moves, ended = {}, 0, threading.Event()

        def keep_moving() -> None:
            while not ended.wait(0.2):
                # Checks delete streams and stop brokers.
                with contextlib.suppress(subprocess.SubprocessError):
                    self.move_a_leader()

        thread = threading.Thread(target=keep_moving, daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
        print(f"        {self.moves} leaders moved", flush=True)
        assert self.moves, "no leader moved"


def is_running(pid: int) -> bool:
    """A process that has ended keeps its id until its parent reaps it, but none of its other threads."""
    try:
        status = pathlib.Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False
    return not ("\nState:\tZ" in status and "\nThreads:\t1\n" in status)
