"""A careless operator works on four loaded brokers. Nothing acknowledged is lost, and `doctor` tells the truth.

Set FELIX_STEPS and FELIX_SEED to change the long run.
"""

import contextlib
import json
import os
import random
import shutil
import subprocess
import time
from collections import Counter

import pytest

from cluster.probe import CACHE, STREAMS, Probe
from rig.cluster import USUAL
from rig.waiting import nothing, until

TRUTH_WITHIN_SECONDS = 60


class Operator:
    """Each step is a generator: it does something, yields while that lasts, and undoes it."""

    def __init__(self, cluster, seed):
        self.cluster, self.choices, self.probe = cluster, random.Random(seed), Probe(cluster)
        self.steps, self.slowest = Counter(), 0.0

    def broker(self):
        return self.choices.choice(list(self.cluster.brokers))

    def stream(self):
        return self.choices.choice(list(STREAMS))

    def attempt(self, *command):
        """A command may be refused, for example because it would cost a majority."""
        result = self.cluster.attempt(*command)
        print("   ", *command, f"refused: {result.stderr.strip()}" if result.returncode else "")
        return result.returncode == 0

    def move(self):
        self.attempt("shard", "move", self.stream(), "--shard", "0", "--to", self.broker())
        yield

    def change_settings(self):
        sync = self.choices.choice(["on_commit", "periodic", "none"])
        size = f"{self.choices.randint(1, 9)}GiB"
        self.attempt("stream", "set", self.stream(), "--sync", sync, "--retention-size", size, "--yes")
        yield

    def change_copies(self):
        name = self.choices.choice([*STREAMS, CACHE])
        self.set_copies(name, self.choices.choice([1, 2, 4]))
        yield
        self.set_copies(name, 3)

    def set_copies(self, name, copies):
        if self.attempt("cache" if name == CACHE else "stream", "set", name, "--replication", str(copies)):
            self.probe.wanted[name] = copies

    def drain(self):
        name = self.broker()
        is_draining = self.attempt("broker", "drain", name)
        yield
        if is_draining:
            self.attempt("broker", "restore", name)

    def kill(self):
        with self.cluster.fault(self.choices.choice(["kill", "stop"]), self.broker()):
            yield

    def cut_links(self):
        kind, name = self.choices.choice(["block-peers", "partition"]), self.broker()
        self.probe.cut_off = name if kind == "partition" else None
        with self.cluster.fault(kind, name):
            yield
        self.probe.cut_off = None

    def remove(self):
        name = self.broker()
        self.cluster.kill(name)
        self.attempt("broker", "remove", name, "--yes")
        yield
        for entry in self.cluster.brokers[name].data.iterdir():
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
        self.cluster.start(name)

    def fill_disks(self):
        names = self.choices.sample(list(self.cluster.brokers), self.choices.choice([1, 2, 4]))
        print("    filling", *names)
        files = [self.cluster.brokers[name].data / "foreign" for name in names]
        for file in files:
            with open(file, "wb", buffering=0) as out, contextlib.suppress(OSError):
                while True:
                    out.write(bytes(1 << 20))
        yield
        for file in files:
            file.unlink()

    def restore_directory(self):
        name, backup = self.broker(), self.cluster.home / "backup"
        with self.cluster.fault("pause", name):
            subprocess.run(["rsync", "-a", "--delete", f"{self.cluster.brokers[name].data}/", backup], check=True)
        self.probe.problems()
        with self.cluster.fault("kill", name):
            how = self.choices.choice(["--inplace", "--no-inplace"])
            subprocess.run(["rsync", "-a", "--delete", how, f"{backup}/", self.cluster.brokers[name].data], check=True)
        yield

    def flip_bit(self):
        """Flips a bit in a record, and has that copy read by making it lead."""
        stream = self.stream()
        name = self.choices.choice(self.cluster.json("shard", "info", stream)["replicas"])
        segment = self.choices.choice(
            [file for file in self.cluster.brokers[name].segments(stream) if file.stat().st_size]
        )
        position = self.choices.randrange(segment.stat().st_size)
        print("    flipping byte", position, "of", segment)
        with open(segment, "r+b") as file:
            intact = os.pread(file.fileno(), 1, position)[0]
            os.pwrite(file.fileno(), bytes([intact ^ 1 << self.choices.randrange(8)]), position)

        def is_damaged():
            if self.cluster.leader(stream) != name:
                self.cluster.attempt("shard", "move", stream, "--shard", "0", "--to", name)
            self.cluster.attempt("read", stream, "--from", "earliest")
            with contextlib.suppress(FileNotFoundError):
                return segment.read_bytes()[position : position + 1] not in (b"", bytes([intact]))

        until(lambda: not is_damaged(), "the copy to be repaired")
        yield

    def play(self, step, *meanwhile):
        """Takes a step, and others while it lasts."""
        print(f"{self.steps.total():4} {time.strftime('%T')} {step.__name__}", flush=True)
        self.steps[step.__name__] += 1
        with contextlib.contextmanager(step)():
            self.doctor_tells_the_truth()
            for other in meanwhile:
                self.play(other)

    def doctor_tells_the_truth(self, is_healthy=False):
        """Waits until `doctor` and the probe agree twice in a row, and until both are content if nothing is broken."""
        began, agreements = time.monotonic(), 0

        def agree_twice():
            nonlocal agreements
            found = self.probe.problems()
            report = json.loads(self.cluster.attempt("doctor", "--json").stdout)["items"]
            said = [item["detail"] for item in report if (item["check"], item["status"]) == ("shards", "problem")]
            agree = bool(found) == bool(said) and not (is_healthy and found)
            agreements = agreements + 1 if agree else 0
            if not agree:
                print(f"    the probe found {found}, and doctor said {said}")
            return agreements == 2

        until(agree_twice, "doctor and the probe to agree")
        self.slowest = max(self.slowest, time.monotonic() - began)

    def run(self, faults):
        """Only one fault lasts at a time, which three copies can bear. Commands come on top of it."""
        commands = [self.move, self.change_settings, self.change_copies, self.drain]
        for fault in faults:
            self.play(fault, *self.choices.sample(commands, self.choices.choice([0, 1, 1, 2])))
            self.doctor_tells_the_truth(is_healthy=True)
            self.probe.check_nothing_is_lost()
        self.probe.stopping.set()
        self.probe.producer.join()
        self.probe.check_nothing_is_lost()
        until(lambda: nothing(self.probe.unconsumed()), "the group to be given every record")
        records = sum(map(len, self.probe.acknowledged.values()))
        print(f"{dict(self.steps)}; {records} records; doctor was right within {self.slowest:.0f} s")

    def faults(self):
        disks = [self.fill_disks, self.restore_directory, self.flip_bit]
        return [*disks, self.kill, self.cut_links, self.remove, self.move]


def test_a_few_careless_steps_lose_nothing_and_doctor_tells_the_truth(start):
    operator = Operator(start(4, failure_timeout=USUAL, disk_mib=64), seed=1)
    operator.run([operator.restore_directory, operator.kill])


@pytest.mark.long
@pytest.mark.timeout(6 * 3600)
def test_hundreds_of_careless_steps_lose_nothing_and_doctor_tells_the_truth(start):
    steps, seed = int(os.environ.get("FELIX_STEPS", 300)), int(os.environ.get("FELIX_SEED", 1))
    operator = Operator(start(4, failure_timeout=USUAL, disk_mib=256, private_network=True), seed)

    def faults():
        while operator.steps.total() < steps:
            yield operator.choices.choice(operator.faults())

    operator.run(faults())
    assert operator.slowest < TRUTH_WITHIN_SECONDS
