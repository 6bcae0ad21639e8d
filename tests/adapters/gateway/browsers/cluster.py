"""Starts the brokers behind the gateway, and chooses which of them lead."""

from __future__ import annotations

import contextlib
import json
import os
import random
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from node import Node, running, scratch, wait_for

NODES = int(os.environ.get("FELIX_TEST_NODES", "3"))
MOVES = os.environ.get("FELIX_TEST_MOVES") == "1"
MOVE_EVERY_SECONDS = 0.2
PATIENCE_SECONDS = 60


@dataclass
class Cluster(Node):
    """`nodes` describes the brokers, as in the ready file. Clients connect to the first."""

    nodes: list[dict] = field(default_factory=list)

    def copies(self, durable: bool = True) -> dict:
        """The settings that replicate a stream or cache on every broker."""
        replicated = durable and len(self.nodes) > 1
        return {"replication_factor": len(self.nodes), "consistency": "Quorum"} if replicated else {}

    def shards(self, prefix: str) -> list[dict]:
        items = self.request("GET", "/v1/shard-assignments?limit=1000")["items"]
        return [shard for shard in items if shard["stream"].startswith(prefix)]

    def start_move(self, shard: dict, destination: str) -> None:
        body = {key: shard[key] for key in ("tenant_id", "namespace", "stream", "kind", "shard")}
        try:
            self.request("POST", "/v1/shard-moves", {**body, "destination": destination})
        except AssertionError as refused:
            # The shard is moving already, or was just deleted.
            if ": 409 " not in str(refused) and ": 404 " not in str(refused):
                raise

    def move_leaders(self, prefix: str, to: list[dict]) -> None:
        """Returns once the brokers in `to` lead every shard whose name starts with `prefix`."""
        names = [node["name"] for node in to]
        deadline = time.monotonic() + PATIENCE_SECONDS
        while waiting := [one for one in self.shards(prefix) if one["leader"] not in names or one["state"] != "active"]:
            assert time.monotonic() < deadline, f"these shards did not move: {waiting}"
            for shard in waiting:
                if shard["leader"] not in names:
                    self.start_move(shard, names[shard["shard"] % len(names)])
            time.sleep(0.02)

    @contextlib.contextmanager
    def moving(self, prefix: str) -> Iterator[None]:
        """Keeps moving the leaders of the replicated shards whose names start with `prefix`."""
        done, failures = threading.Event(), []

        def move() -> None:
            try:
                while not done.wait(MOVE_EVERY_SECONDS):
                    if replicated := [shard for shard in self.shards(prefix) if shard["replicas"]]:
                        shard = random.choice(replicated)
                        self.start_move(shard, random.choice(shard["replicas"]))
            except (AssertionError, OSError) as failure:
                failures.append(failure)

        mover = threading.Thread(target=move)
        mover.start()
        try:
            yield
        finally:
            done.set()
            mover.join()
        assert not failures, failures


@contextlib.contextmanager
def start(nodes: int, environment: dict[str, str]) -> Iterator[Cluster]:
    with scratch() as directory:
        ready = directory / "ready.json"
        command = ["felixctl", "dev", "--nodes", str(nodes), "--port-base", "0"]
        command += ["--data-dir", str(directory / "node"), "--ready-file", str(ready)]
        with running(directory, command, environment) as process:
            fields = wait_for(process, lambda: json.loads(ready.read_text()))
            known = {key: fields[key] for key in Cluster.__dataclass_fields__ if key in fields}
            yield Cluster(secret_file=directory / "node" / "bootstrap.secret", pid=process.pid, **known)
