"""A `felixctl dev` whose data directory a test may back up, delete and restore."""

import json
import shutil
import subprocess
from types import SimpleNamespace

from brokers import PATIENCE_SECONDS, until
from protocol import Partition
from robot import Wire


class Node:
    """`felixctl dev` on the data directory `home/data`."""

    def __init__(self, programs, home, cleanup):
        self.felixctl, self.home, self.cleanup = programs / "felixctl", home, cleanup
        self.data, self.backup = home / "data", home / "backup"
        self.start()

    def start(self, *options):
        ready = self.home / "ready.json"
        ready.unlink(missing_ok=True)
        command = [self.felixctl, "dev", "--data-dir", self.data, "--port-base", "0", "--ready-file", ready, *options]
        with open(self.home / "node.log", "a") as log:
            self.process = subprocess.Popen(command, env={"HOME": self.home}, stdout=log, stderr=log)
        self.cleanup.callback(self.process.wait)
        self.cleanup.callback(self.process.kill)
        until(lambda: self.process.poll() is None and not ready.exists(), "the node to start")
        self.ready = SimpleNamespace(**json.loads(ready.read_text()))

    def stop(self):
        self.process.terminate()
        self.process.wait(PATIENCE_SECONDS)

    def attempt(self, line, stdin=""):
        command = [self.felixctl, *line.split(), "--timeout", "60s"]
        return subprocess.run(
            command, env={"HOME": self.home}, input=stdin, capture_output=True, text=True, check=False
        )

    def run(self, line, stdin=""):
        done = self.attempt(line, stdin)
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def topic(self, name):
        wire = self.cleanup.enter_context(Wire(self.ready))
        wire.socket.settimeout(PATIENCE_SECONDS)
        return Partition(wire, name)

    def restart_from_backup(self):
        self.stop()
        shutil.rmtree(self.data)
        self.run(f"restore {self.backup} --data-dir {self.data}")
        self.start()
