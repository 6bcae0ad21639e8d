"""Runs `felixctl dev` on fixed ports, so that tests can kill and restart it under connected clients."""

from __future__ import annotations

import contextlib
import json
import pathlib
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator

import harness  # noqa: F401 (makes `node` importable)
import robot
from node import Node, free_ports, running, scratch, wait_for

PORTS = 9


class Machine(contextlib.ExitStack):
    """One node and its disk."""

    def __init__(self, directory: pathlib.Path) -> None:
        super().__init__()
        self.directory, self.data, self.port_base = directory, directory / "node", free_ports(PORTS)[0]
        self.node = self.start()

    def start(self) -> Node:
        ready = self.directory / "ready.json"
        ready.unlink(missing_ok=True)
        options = ["--data-dir", str(self.data), "--ready-file", str(ready), "--port-base", str(self.port_base)]
        self.process = self.enter_context(running(self.directory, ["felixctl", "dev", *options], {}))
        fields = wait_for(self.process, lambda: json.loads(ready.read_text()))
        known = {key: fields[key] for key in Node.__dataclass_fields__ if key in fields}
        return Node(secret_file=self.data / "bootstrap.secret", **known)

    @contextlib.contextmanager
    def down(self, by: signal.Signals) -> Iterator[None]:
        self.process.send_signal(by)
        self.process.wait()
        try:
            yield
        finally:
            self.start()

    def restart(self, by: signal.Signals) -> None:
        with self.down(by):
            pass

    def cut_power(self, lose: Callable[[], None] = lambda: None) -> None:
        """Kills the node and starts it as after a reboot: its logs were last written under another boot id."""
        with self.down(signal.SIGKILL):
            lose()
            for file in (self.data / "broker").rglob("durable.mark"):
                mark = file.read_bytes()
                mark = mark[:8] + bytes(16) + mark[24:60]
                file.write_bytes(mark + robot.crc32c(mark).to_bytes(4, "big"))

    def felixctl(self, *arguments: str) -> str:
        home = {"XDG_CONFIG_HOME": f"{self.directory}/config", "XDG_DATA_HOME": f"{self.directory}/data"}
        return subprocess.check_output([f"{sys.argv[1]}/felixctl", *arguments], env=home, text=True)

    def log_directory(self, topic: str) -> pathlib.Path:
        marks = (self.data / "broker").rglob("durable.mark")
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
def start() -> Iterator[Machine]:
    with scratch() as directory, Machine(directory) as machine:
        yield machine
