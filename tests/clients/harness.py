"""Starts nodes and runs checks for the tests of the Python and Node.js packages."""

import asyncio
import contextlib
import faulthandler
import json
import os
import subprocess
import sys
import time
import traceback
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.append(str(HERE.parent / "conformance"))
import faketime  # noqa: E402, F401
import node as nodes  # noqa: E402

SECONDS_PER_CHECK = 240
PATIENCE = 120


class Dev:
    """A running `felixctl dev`. Programs find it through `environment`, which selects its context."""

    def __init__(self, home, pid, ready):
        self.home, self.pid, self.ready, self.count = home, pid, ready, 0
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("FELIX_")}
        self.environment["XDG_CONFIG_HOME"] = str(home / "config")

    def felixctl(self, *arguments):
        command = [Path(sys.argv[1], "felixctl"), *map(str, arguments), "--json", "--timeout", "60s"]
        return subprocess.check_output(command, env=self.environment, text=True)

    def make_current(self):
        """Lets `felix.connect()` in this process find the node."""
        os.environ.clear()
        os.environ.update(self.environment)

    def create(self, kind, *options):
        self.count += 1
        name = f"{kind}-{os.getpid()}-{self.count}"
        self.felixctl(kind, "create", name, *options)
        return name

    def stream(self, *options):
        return self.create("stream", *options)

    def cache(self, *options):
        return self.create("cache", *options)


@contextlib.contextmanager
def start_dev(*options, home=None, **variables):
    """Starts a node in `home`, or else in a temporary directory."""
    with nodes.scratch() as scratch:
        home = home or scratch
        ready = home / "ready.json"
        ready.unlink(missing_ok=True)
        command = ["felixctl", "dev", "--data-dir", home / "node", "--ready-file", ready, "--port-base", "0", *options]
        with nodes.running(home, command, variables) as process:
            yield Dev(home, process.pid, nodes.wait_for(process, lambda: json.loads(ready.read_text())))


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
