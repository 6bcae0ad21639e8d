"""A cluster of real processes, and what an operator can do to it."""

import contextlib
import ctypes
import json
import shutil
import signal
import subprocess
import uuid
from pathlib import Path

import pytest
from brokers import PATIENCE_SECONDS, Cluster

CLONE_NEWNS = 0x20000


def private_mounts():
    """From now on, only this process and its later children see what it mounts."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
        pytest.skip("mounting needs root")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)


class System(Cluster):
    """`felixctl dev` with brokers named dev, dev-2, dev-3 and so on. With `disk_mib`, each has a tmpfs of that size."""

    def __init__(self, programs, home, cleanup, brokers=3, disk_mib=None):
        super().__init__(programs, home, cleanup, brokers)
        if disk_mib:
            self.kill(*self.nodes)
            for name in self.nodes:
                self.mount_disk(name, disk_mib)
                self.start(name)

    def json(self, *arguments):
        """Runs felixctl, which must succeed, and parses its answer."""
        return json.loads(self.run(*arguments, "--json"))

    def attempt(self, *arguments, timeout="10s", stdin=None):
        """Runs felixctl, which may fail. Returns the finished process."""
        command = [self.felixctl, *arguments, "--timeout", timeout]
        return subprocess.run(command, env=self.environment, input=stdin, capture_output=True, text=True, check=False)

    def publish(self, stream, values, *options):
        """Publishes each value as one record. All must be acknowledged."""
        lines = "".join(f"{value}\n" for value in values)
        result = self.attempt("pub", stream, "--idempotent", *options, timeout="60s", stdin=lines)
        assert result.returncode == 0, result.stderr

    def read(self, stream, *options):
        return self.run("read", stream, "--from", "earliest", *options).splitlines()

    def leader(self, stream):
        """The leader of a stream's first shard."""
        return self.json("shard", "info", stream)["leader"]

    def make_leader(self, broker, name, *options):
        """Moves a shard to a broker, unless that leads it already."""
        result = self.attempt("shard", "move", name, *options, "--to", broker, "--wait", timeout="60s")
        assert result.returncode == 0 or "already_leader" in result.stderr, result.stderr

    def others(self, *names):
        return [name for name in self.nodes if name not in names]

    def via(self, name):
        """The options that make felixctl send everything through one broker."""
        return ["--forward", "--brokers", self.nodes[name]["address"]]

    def data(self, name):
        return Path(self.nodes[name]["data_dir"])

    def segments(self, name, stream):
        """The segment files of a stream's first shard on one broker."""
        return sorted(self.data(name).glob(f"streams/*/*/{stream}@*/0/data/[0-9]*.log"))

    def log(self, name):
        return (self.home / f"{name}.log").read_text()

    def kill(self, *names, how=signal.SIGKILL):
        """Signals the brokers at the same time, and waits for them to end."""
        for name in names:
            self.brokers[name].send_signal(how)
        for name in names:
            self.brokers[name].wait(PATIENCE_SECONDS)

    def stop(self, *names):
        self.kill(*names, how=signal.SIGTERM)

    def mount_disk(self, name, mib):
        """Moves a stopped broker's directory to a tmpfs."""
        private_mounts()
        directory, aside = self.data(name), self.home / f"{name}.before"
        directory.rename(aside)
        directory.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", directory], check=True)
        self.cleanup.callback(subprocess.run, ["umount", "--lazy", directory], check=True)
        shutil.copytree(aside, directory, dirs_exist_ok=True)
        shutil.rmtree(aside)

    def reboot(self):
        """Brokers that start from now on see a new boot id, as after a power cut."""
        private_mounts()
        boot_id, target = self.home / "boot-id", "/proc/sys/kernel/random/boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        subprocess.run(["mount", "--bind", boot_id, target], check=True)
        self.cleanup.callback(subprocess.run, ["umount", "--lazy", target], check=True)

    @contextlib.contextmanager
    def peers_blocked(self, name):
        """Other brokers cannot connect to this one. Clients and the control plane notice nothing."""
        if not self.private_network:
            pytest.skip("a firewall needs root")
        with self.fault("block-peers", name):
            yield
