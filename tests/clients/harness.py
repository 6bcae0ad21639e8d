"""Starts clusters and runs checks for the tests of the Python and Node.js packages.

A cluster has three brokers. FELIX_TEST_NODES=1 selects one, and with FELIX_TEST_MOVES=1 leaders move all the time.
"""

import asyncio
import contextlib
import faulthandler
import json
import os
import random
import re
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.append(str(HERE.parent / "conformance"))
import faketime  # noqa: E402, F401
import node as nodes  # noqa: E402

SECONDS_PER_CHECK = 240
PATIENCE = 120
BROKERS = int(os.environ.get("FELIX_TEST_NODES", "3"))
LEADERS_MOVE = os.environ.get("FELIX_TEST_MOVES") == "1"


class Dev:
    """A running `felixctl dev`. Programs find it through `environment`, which selects its context."""

    def __init__(self, home, pid, ready):
        self.home, self.pid, self.ready = home, pid, ready
        self.brokers = [node["name"] for node in ready["nodes"]]
        ignored = re.compile("FELIX_(?!TEST_|TRANSPORT$)")
        self.environment = {name: value for name, value in os.environ.items() if not ignored.match(name)}
        self.environment["XDG_CONFIG_HOME"] = str(home / "config")

    def felixctl(self, *arguments):
        command = [Path(sys.argv[1], "felixctl"), *map(str, arguments), "--json", "--timeout", "60s"]
        return subprocess.check_output(command, env=self.environment, text=True)

    def make_current(self):
        """Lets `felix.connect()` in this process find the node."""
        os.environ.clear()
        os.environ.update(self.environment)

    def create(self, kind, *options):
        """Creates a stream or cache, with three shards unless the options differ. The first broker leads none of them."""
        name = f"{kind}-{time.time_ns()}"
        self.felixctl(kind, "create", name, *(options if "--shards" in options else ("--shards", 3, *options)))
        if len(self.brokers) > 1:
            eventually(lambda: self.clear_first_broker(name))
        return name

    def shards(self):
        """The replicated shards. One with a single copy is never moved, so that its offsets have no gaps."""
        return [it for it in json.loads(self.felixctl("shard", "ls"))["items"] if it["wanted"] > 1]

    def clear_first_broker(self, name):
        """Clients connect to the first broker. Returns whether others lead all shards, and else asks for a move."""
        others = self.brokers[1:]
        led = [it for it in self.shards() if it["stream"].endswith(f"/{name}") and it["leader"] not in others]
        for shard in led:
            self.move(shard, others[shard["shard"] % len(others)])
        return not led

    def is_led_by(self, name, broker):
        """Returns whether the broker leads all shards, and else asks for a move."""
        elsewhere = [it for it in self.shards() if it["stream"].endswith(f"/{name}") and it["leader"] != broker]
        for shard in elsewhere:
            self.move(shard, broker)
        return not elsewhere

    def move(self, shard, to):
        """Returns whether the move was accepted. A shard may be moving already, or be deleted."""
        cache = ["--cache"] if shard["kind"] == "cache" else []
        arguments = [shard["stream"].rpartition("/")[2], *cache, "--shard", str(shard["shard"]), "--to", to]
        command = [Path(sys.argv[1], "felixctl"), "shard", "move", *arguments]
        return subprocess.run(command, env=self.environment, capture_output=True, check=False).returncode == 0

    @contextlib.contextmanager
    def moving_leaders(self):
        """Moves the shards of the newest streams and caches for as long as the block lasts."""
        stop, moved = threading.Event(), []

        def move():
            while not stop.is_set():
                shards = [it for it in self.shards() if re.search(r"-\d+$", it["stream"])]
                newest = sorted(shards, key=lambda it: it["stream"].rpartition("-")[2])[-3:]
                for shard in newest:
                    moved.append(self.move(shard, random.choice([it for it in self.brokers if it != shard["leader"]])))
                stop.wait(0.5)

        with ThreadPoolExecutor() as pool:
            mover = pool.submit(move)
            try:
                yield
            finally:
                stop.set()
            mover.result()
        assert any(moved) or not moved, "every move was refused"

    def records(self, stream):
        return [json.loads(line) for line in self.felixctl("read", stream, "--from", "earliest").splitlines()]

    def offsets(self, stream):
        """The offsets of a stream's records. Each new leader of a replicated shard takes one for itself."""
        return [record["offset"] for record in self.records(stream)]

    def is_finished(self, stream, group):
        """Whether the group has committed every record."""
        last = {it["shard"]: it["offset"] for it in self.records(stream)}
        shards = json.loads(self.felixctl("group", "describe", stream, group))["items"]
        return {it["shard"] for it in shards if (it["committed"] or 0) > last.get(it["shard"], -1)} >= set(last)

    def stream(self, *options):
        return self.create("stream", *options)

    def resting_stream(self):
        """A stream whose leaders stay where they are, even if others move all the time."""
        return self.stream("--replication", 1) if LEADERS_MOVE else self.stream()

    def cache(self, *options):
        return self.create("cache", *options)


@contextlib.contextmanager
def start_dev(brokers=BROKERS, moves=LEADERS_MOVE, home=None, **variables):
    """Starts a cluster in `home`, or else in a temporary directory."""
    with nodes.scratch() as scratch:
        home = home or scratch
        ready = home / "ready.json"
        ready.unlink(missing_ok=True)
        command = ["felixctl", "dev", "--data-dir", home / "node", "--ready-file", ready, "--port-base", "0"]
        with nodes.running(home, [*command, "--nodes", str(brokers)], variables) as process:
            dev = Dev(home, process.pid, nodes.wait_for(process, lambda: json.loads(ready.read_text())))
            with dev.moving_leaders() if moves and brokers > 1 else contextlib.nullcontext():
                yield dev


def eventually(attempt):
    """The first true result of `attempt`."""
    deadline = time.monotonic() + PATIENCE
    while not (result := attempt()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)
    return result


@contextlib.contextmanager
def raises(kind, text=""):
    caught = []
    try:
        yield caught
    except kind as error:
        assert text in str(error), error
        caught.append(error)
    else:
        raise AssertionError(f"no {kind.__name__} was raised")


class Checks:
    """Runs the checks whose names contain FELIX_CHECK, and counts them."""

    def __init__(self):
        self.passed = self.failed = 0
        self.wanted = os.environ.get("FELIX_CHECK", "")

    def run(self, check, *arguments, label="", seconds=SECONDS_PER_CHECK):
        name = f"{label} {check.__name__}".replace("_", " ").strip()
        if self.wanted not in name:
            return
        began = time.monotonic()
        faulthandler.dump_traceback_later(seconds, exit=True)
        try:
            if asyncio.iscoroutine(result := check(*arguments)):
                asyncio.run(result)
        except Exception:
            self.failed += 1
            print(f"FAILED  {name}\n{traceback.format_exc()}", flush=True)
        else:
            self.passed += 1
            print(f"ok      {name} ({time.monotonic() - began:.1f} s)", flush=True)
        faulthandler.cancel_dump_traceback_later()

    def run_module(self, module, *arguments, label=""):
        """Runs the functions named `test_…`."""
        for name, check in list(vars(module).items()):
            if name.startswith("test_"):
                self.run(check, *arguments, label=label)

    def finish(self):
        print(f"\n{self.passed} passed, {self.failed} failed", flush=True)
        sys.exit(1 if self.failed else 0)


if __name__ == "__main__":
    # For node.test.mjs: `harness.py PROGRAMS HOME METHOD ARGUMENT...` calls a method of a running `Dev`.
    folder, method, *words = sys.argv[2:]
    running = Dev(Path(folder), 0, json.loads(Path(folder, "ready.json").read_text()))
    print(json.dumps(getattr(running, method)(*words)))
