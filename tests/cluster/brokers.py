"""Runs `felixctl dev --nodes N` and injects faults into its brokers."""

import contextlib
import ctypes
import json
import os
import signal
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

NETWORK_FAULTS = ["isolate", "block-peers", "partition"]
CLONE_NEWNET = 0x40000000
# Each broker runs under a group id of its own, by which the firewall knows its packets.
FIRST_GROUP = 61000
PATIENCE_SECONDS = 180


def until(missing: Callable[[], object], what: str) -> None:
    """Waits until `missing` returns nothing. Fails when its answer stays the same for too long."""
    before, deadline = None, 0.0
    while left := missing():
        if left != before:
            before, deadline = left, time.monotonic() + PATIENCE_SECONDS
        assert time.monotonic() < deadline, f"timed out waiting for {what}: {left}"
        time.sleep(0.2)


def pause(process: subprocess.Popen) -> None:
    """Stops a process and waits for that. On a busy machine its threads keep running for a while after the signal."""
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


class Cluster:
    """Several brokers. As root, this process and its children move into a private network, where cuts are possible."""

    def __init__(self, programs: Path, home: Path, cleanup: contextlib.ExitStack, brokers: int = 3) -> None:
        self.private_network = ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
        if self.private_network:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.felixctl, self.home, self.cleanup = str(programs / "felixctl"), home, cleanup
        self.environment = {"HOME": str(home), "PATH": os.environ["PATH"]}
        self.environment |= {name: value for name, value in os.environ.items() if name == "FELIX_TRANSPORT"}
        ready = home / "ready.json"
        # Fixed ports lie below those of outgoing connections, which could take the port of a stopped broker.
        ports = "20000" if self.private_network else "0"
        dev = self.dev = self.spawn("control-plane", ["dev", "--nodes", str(brokers), "--port-base", ports, "--ready-file", str(ready)])
        until(lambda: dev.poll() is None and not ready.exists(), "the cluster to start")
        self.ready = json.loads(ready.read_text())
        self.nodes = {node["name"]: node for node in self.ready["nodes"]}
        self.brokers: dict[str, subprocess.Popen] = {}
        for name, node in self.nodes.items():
            os.kill(node["pid"], signal.SIGKILL)
            until(Path(f"/proc/{node['pid']}").exists, f"{name} to end")
            self.start(name)

    def spawn(self, name: str, arguments: list[str], group: int | None = None, program: str = "") -> subprocess.Popen:
        """Starts felixctl or another program, which writes to NAME.out and NAME.log."""
        with open(self.home / f"{name}.out", "w") as out, open(self.home / f"{name}.log", "a") as log:
            process = subprocess.Popen(
                [program or self.felixctl, *arguments],
                env=self.environment,
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=log,
                group=group,
                bufsize=0,
            )
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def output(self, name: str) -> list[str]:
        """The complete lines that a spawned process has printed."""
        return (self.home / f"{name}.out").read_text().split("\n")[:-1]

    def follow(self, name: str) -> Iterator[str]:
        """The lines of a spawned process, as it prints them."""
        with open(self.home / f"{name}.out") as file:
            line = ""
            while True:
                line += file.readline()
                if line.endswith("\n"):
                    yield line[:-1]
                    line = ""
                else:
                    time.sleep(0.1)

    def run(self, *arguments: str) -> str:
        return subprocess.check_output([self.felixctl, *arguments, "--timeout", "60s"], env=self.environment, text=True)

    def metric(self, broker: str, name: str) -> float:
        with urllib.request.urlopen(f"{self.nodes[broker]['admin_url']}/metrics") as page:
            (line,) = (line for line in page.read().decode().splitlines() if line.startswith(f"felix_broker_{name} "))
        return float(line.split()[1])

    def group(self, name: str) -> int | None:
        return FIRST_GROUP + list(self.nodes).index(name) if self.private_network else None

    def start(self, name: str) -> None:
        command = self.nodes[name]["command"]
        broker = self.brokers[name] = self.spawn(name, command[1:], self.group(name))
        until(lambda: broker.poll() is None and not self.output(name), f"{name} to start")
        assert broker.poll() is None, f"{name} did not start"

    def restart_with(self, environment: dict[str, str]) -> None:
        """Adds variables, and restarts one broker after the other."""
        self.environment |= environment
        for name in self.nodes:
            with self.fault("stop", name):
                pass

    @contextlib.contextmanager
    def fault(self, kind: str, name: str) -> Iterator[None]:
        """The fault lasts as long as the block."""
        broker = self.brokers[name]
        if kind == "pause":
            pause(broker)
            yield
            broker.send_signal(signal.SIGCONT)
        elif kind == "isolate":
            # Dropped on arrival, because a drop on the way out gives the sender an error.
            self.firewall(f"-A OUTPUT -m owner --gid-owner {self.group(name)} -j MARK --set-mark 1")
            self.firewall("-A INPUT -m mark --mark 1 -j DROP")
            yield
            self.firewall("-F")
        elif kind == "block-peers":
            # The broker can still call its peers, and clients and the control plane notice nothing.
            self.firewall(f"-A INPUT -p tcp --dport {self.peer_port(name)} -j DROP")
            yield
            self.firewall("-F")
        elif kind == "lose-control-plane":
            port = self.ready["controlplane_url"].rpartition(":")[2]
            self.firewall(f"-A OUTPUT -p tcp --dport {port} -m owner --gid-owner {self.group(name)} -j REJECT --reject-with tcp-reset")
            yield
            self.firewall("-F")
        elif kind == "partition":
            # Clients still reach the broker, but it reaches neither its peers nor the control plane.
            for port in (*map(self.peer_port, self.nodes), self.ready["controlplane_url"].rpartition(":")[2]):
                self.firewall(f"-A OUTPUT -p tcp --dport {port} -m owner --gid-owner {self.group(name)} -j MARK --set-mark 1")
            self.firewall("-A INPUT -m mark --mark 1 -j DROP")
            self.firewall(f"-A INPUT -p tcp --dport {self.peer_port(name)} -j DROP")
            yield
            self.firewall("-F")
        else:
            broker.send_signal(signal.SIGKILL if kind == "kill" else signal.SIGTERM)
            broker.communicate(timeout=PATIENCE_SECONDS)
            yield
            self.start(name)

    def peer_port(self, name: str) -> str:
        plan = json.loads(Path(self.nodes[name]["command"][-1]).read_text())
        return plan["ports"]["peer"].rpartition(":")[2]

    def firewall(self, rule: str) -> None:
        if not self.private_network:
            raise RuntimeError("network faults need a private network")
        subprocess.run(["iptables", *rule.split()], check=True)

    def replicas(self, stream: str) -> list[bytes]:
        """The bytes of the stream's first shard on each broker."""
        pattern = f"streams/*/*/{stream}@*/0/data/[0-9]*.log"
        segments = [sorted(Path(node["data_dir"]).glob(pattern)) for node in self.nodes.values()]
        return [b"".join(map(Path.read_bytes, files)) for files in segments]
