"""Cuts the power of the brokers under connected clients."""

from __future__ import annotations

import contextlib
import json
import pathlib
import signal
from collections.abc import Callable, Iterator

import harness  # noqa: F401 (makes `node` importable)
import robot
from clients.rows import until
from dev import NODES, Dev
from node import scratch
from protocol import Partition


class Machine(Dev):
    """The brokers and their disks."""

    @contextlib.contextmanager
    def down(self, by: signal.Signals) -> Iterator[None]:
        with super().down(by):
            yield
        if self.count > 1:
            until(self.has_leaders)

    def has_leaders(self) -> bool:
        shards = json.loads(self.felixctl("shard", "ls", "--json"))["items"]
        with robot.Wire(self.node) as wire:
            partitions = (
                Partition(wire, one["stream"].removeprefix("dev/default/"), one["shard"])
                for one in shards
                if one["kind"] == "stream" and one["stream"].startswith("dev/default/")
            )
            return all(one["state"] == "ok" for one in shards) and all(not one.metadata()["error"] for one in partitions)

    def cut_power(self, lose: Callable[[], None] = lambda: None) -> None:
        """Kills the brokers and starts them as after a reboot: their logs were last written under another boot id."""
        with self.down(signal.SIGKILL):
            lose()
            for file in self.data.glob("broker*/**/durable.mark"):
                mark = file.read_bytes()
                mark = mark[:8] + bytes(16) + mark[24:60]
                file.write_bytes(mark + robot.crc32c(mark).to_bytes(4, "big"))

    def log_directory(self, topic: str) -> pathlib.Path:
        marks = self.data.glob("broker*/**/durable.mark")
        (found,) = (mark.parent for mark in marks if any(part.split("@")[0] == topic for part in mark.parts))
        return found

    def checkpoint(self, topic: str) -> Callable[[], None]:
        """Gives a function that undoes every later write to the topic's log, as if none had reached the disk."""
        directory = self.log_directory(topic)
        saved = {file: file.read_bytes() for file in [directory / "durable.mark", *directory.glob("*.log")]}

        def restore() -> None:
            for file, content in saved.items():
                file.write_bytes(content)

        return restore


@contextlib.contextmanager
def start(count: int = NODES) -> Iterator[Machine]:
    with scratch() as directory, Machine(directory, count) as machine:
        yield machine
