"""Runs `felixctl dev`, with one broker or several, and injects faults into it."""

import contextlib
import copy
import json
import os
import signal
import subprocess
import uuid
from dataclasses import dataclass
from pathlib import Path

from rig import namespaces
from rig.api import NUMBERS, Api
from rig.ports import free_ports
from rig.processes import Home, metric, pause, stop
from rig.waiting import nothing, until

BROKERS = int(os.environ.get("FELIX_TEST_NODES", "3"))
NETWORK_FAULTS = ["isolate", "block-peers", "partition"]
# Values of `failure_timeout_ms`: what users get, one that a busy machine does not reach, and the largest.
USUAL, STRETCHED, NEVER = 1_500, 4_500, 60_000
# Each broker runs under a group id of its own, by which the firewall knows its packets.
FIRST_GROUP = 61000
# Enough for seven brokers, so that a cluster can grow.
PORTS = 40


@dataclass
class Broker:
    name: str
    address: str
    kafka_bootstrap: str
    admin_url: str
    data: Path
    process: subprocess.Popen

    def metric(self, name):
        return metric(self.admin_url, name)

    def remove_write_ahead(self):
        """Keeps a killed broker from mending its newest records by itself."""
        for file in self.data.glob("write-ahead.?"):
            file.unlink()

    def segments(self, stream):
        """The segment files of a stream's first shard."""
        return sorted(self.data.glob(f"streams/*/*/{stream}@*/0/data/[0-9]*.log"))


class Cluster(Home, Api):
    """Entering its `with` block starts the control plane and the brokers, which are named dev, dev-2, dev-3 and so on.

    `variables` go to the servers, and `options` to `felixctl dev`. With `disk_mib`, each broker has a tmpfs of that
    size. Network faults need `private_network`, which hides every server that was started before.
    A single broker shares the process of its control plane.
    """

    def __init__(
        self,
        home,
        brokers=BROKERS,
        *,
        variables=None,
        options=(),
        failure_timeout=STRETCHED,
        disk_mib=None,
        private_network=False,
    ):
        super().__init__(home)
        assert brokers > 1 or not disk_mib, "only the brokers of a cluster get disks of their own"
        self.count, self.variables, self.options = brokers, dict(variables or {}), list(options)
        self.failure_timeout, self.disk_mib, self.private_network = failure_timeout, disk_mib, private_network
        self.data = self.home / "node"
        self.brokers = {}
        # The only broker that clients are told of, in a view that `through` returns.
        self.entry = None
        # A view starts servers through this, so that they outlive the view.
        self.whole = self

    # Starting and stopping

    def set_up(self):
        if self.private_network:
            self.cleanup.enter_context(namespaces.private_network())
        self.port_base = free_ports(PORTS)[0]
        self.start_all()

    def start_all(self, variables=None):
        """Starts `felixctl dev` and its brokers on the data directory as it is, and on the same ports as before."""
        ready = self.home / "ready.json"
        names = ["dev", *(f"dev-{number}" for number in range(2, self.count + 1))]
        for file in ready, *map(self.plan_file, names):
            file.unlink(missing_ok=True)
        command = ["felixctl", "dev", "--data-dir", self.data, "--port-base", self.port_base, "--ready-file", ready]
        command += ["--nodes", self.count, "--manual-brokers", *self.options]
        timeout = {"FELIX_CONTROLPLANE_FAILURE_TIMEOUT_MS": str(self.failure_timeout)}
        dev_name = "dev" if self.count == 1 else "control-plane"
        self.dev = self.spawn(dev_name, command, timeout | self.variables | (variables or {}))
        processes = {"dev": self.dev}
        for name in names if self.count > 1 else []:
            self.started(dev_name, self.dev, self.plan_file(name).exists)
            self.mount_disk(name)
            processes[name] = self.spawn_broker(name, variables)
        self.started(dev_name, self.dev, ready.exists)
        self.connect(json.loads(ready.read_text()), self.data / "bootstrap.secret")
        self.kafka_bootstrap = self.ready["kafka_bootstrap"]
        for node in self.ready["nodes"]:
            name = node["name"]
            addresses = node["address"], node["kafka_address"], node["admin_url"]
            self.brokers[name] = Broker(name, *addresses, Path(node["data_dir"]), processes[name])

    def stop_all(self, how=signal.SIGTERM):
        """Ends the control plane and every broker."""
        # `felixctl dev` stops its brokers itself, after its gateway.
        stop(self.dev, *(broker.process for broker in self.brokers.values() if how == signal.SIGKILL), how=how)
        self.kill(*self.brokers, how=how)

    def start(self, *names, variables=None):
        """Starts brokers that have ended. `variables` hold for this start only."""
        if self.count == 1:
            self.whole.start_all(variables)
            self.dev = self.whole.dev
        else:
            for name in names:
                self.brokers[name].process = self.whole.spawn_broker(name, variables)

    def spawn_broker(self, name, variables=None):
        command = ["felixctl", "dev-broker", self.plan_file(name)]
        process = self.spawn(name, command, self.variables | (variables or {}), group=self.group(name))
        self.started(name, process, lambda: self.output(name))
        return process

    def kill(self, *names, how=signal.SIGKILL):
        """Signals the brokers at the same time, and waits for them to end."""
        stop(*(self.brokers[name].process for name in names), how=how)

    def stop(self, *names):
        self.kill(*names, how=signal.SIGTERM)

    def plan_file(self, name):
        return self.data / "cluster" / f"{name}.json"

    def plan(self, name):
        return json.loads(self.plan_file(name).read_text())

    # Views, which share the processes

    def through(self, name):
        """A view whose `addresses` and `kafka_bootstrap` name one broker. Others lead the streams that it creates."""
        view, broker = copy.copy(self), self.brokers[name]
        view.entry, view.addresses, view.kafka_bootstrap = name, [broker.address], broker.kafka_bootstrap
        return view

    @contextlib.contextmanager
    def new_namespace(self):
        """A view in a namespace that is deleted after the block."""
        view = copy.copy(self)
        view.namespace = f"test{next(NUMBERS)}"
        view.environment = self.environment | {"FELIX_NAMESPACE": view.namespace}
        view.cleanup = contextlib.ExitStack()
        self.request("POST", f"/v1/tenants/{self.tenant}/namespaces", {"namespace": view.namespace})
        with view.cleanup:
            view.cleanup.callback(self.request, "DELETE", view.path())
            yield view

    def create_stream(self, *, name=None, tenant="dev", **settings):
        """In a view through one broker, another leads a stream that has one shard and no given name."""
        is_free = not name and tenant == self.tenant and settings.get("shards", 1) == 1 and self.count > 1
        while True:
            stream = super().create_stream(name=name, tenant=tenant, **settings)
            # A move would take an offset. Each attempt adds to the broker's load, so a later one goes elsewhere.
            if not is_free or not self.entry or self.assignments(stream)[0]["leader"] != self.entry:
                return stream

    # Commands of felixctl

    def publish(self, stream, values, *options):
        """Publishes each value as one record. All must be acknowledged."""
        self.run("pub", stream, "--idempotent", *options, stdin="".join(f"{value}\n" for value in values))

    def read(self, stream, *options):
        return self.run("read", stream, "--from", "earliest", *options).splitlines()

    def leader(self, stream):
        """The leader of a stream's first shard."""
        return self.json("shard", "info", stream)["leader"]

    def make_leader(self, broker, name, *options):
        """Moves a shard to a broker, unless that leads it already."""
        result = self.attempt("shard", "move", name, *options, "--to", broker, "--wait", timeout="60s")
        assert result.returncode == 0 or "already_leader" in result.stderr, result.stderr

    def await_shards(self):
        """Waits until every shard is served and has all its copies."""

        def unwell():
            return [one["stream"] for one in self.json("shard", "ls")["items"] if one["state"] != "ok"]

        until(lambda: nothing(unwell()), "healthy shards")

    def others(self, *names):
        return [name for name in self.brokers if name not in names]

    def via(self, name):
        """The options that make felixctl send everything through one broker."""
        return ["--forward", "--brokers", self.brokers[name].address]

    def replicas(self, stream):
        """The bytes of the stream's first shard on each broker."""
        return [b"".join(map(Path.read_bytes, broker.segments(stream))) for broker in self.brokers.values()]

    # Faults

    @contextlib.contextmanager
    def fault(self, kind, name):
        """The fault lasts as long as the block: kill, stop, pause, or one of the kinds in `firewall_rules`."""
        if kind in ("kill", "stop"):
            self.kill(name, how=signal.SIGKILL if kind == "kill" else signal.SIGTERM)
            yield
            self.start(name)
        elif kind == "pause":
            pause(self.brokers[name].process)
            yield
            self.brokers[name].process.send_signal(signal.SIGCONT)
        else:
            for rule in self.firewall_rules(kind, name):
                self.firewall(rule)
            yield
            self.firewall("-F")

    def firewall_rules(self, kind, name):
        sent, control_plane = f"-m owner --gid-owner {self.group(name)}", self.controlplane_url.rpartition(":")[2]
        # Packets are dropped on arrival, because a drop on the way out gives the sender an error.
        drop_marked = "-A INPUT -m mark --mark 1 -j DROP"
        drop_from_peers = f"-A INPUT -p tcp --dport {self.peer_port(name)} -j DROP"
        servers = [*map(self.peer_port, self.brokers), control_plane]
        return {
            "isolate": [f"-A OUTPUT {sent} -j MARK --set-mark 1", drop_marked],
            # The broker can still call its peers, and clients and the control plane notice nothing.
            "block-peers": [drop_from_peers],
            "lose-control-plane": [
                f"-A OUTPUT -p tcp --dport {control_plane} {sent} -j REJECT --reject-with tcp-reset"
            ],
            # Clients still reach the broker, but it reaches neither its peers nor the control plane.
            "partition": [
                *(f"-A OUTPUT -p tcp --dport {port} {sent} -j MARK --set-mark 1" for port in servers),
                drop_marked,
                drop_from_peers,
            ],
        }[kind]

    def firewall(self, rule):
        assert self.private_network, "network faults need `private_network=True`"
        subprocess.run(["iptables", *rule.split()], check=True)

    def group(self, name):
        return FIRST_GROUP + int(name.partition("-")[2] or 1) if self.private_network else None

    def peer_port(self, name):
        return self.plan(name)["ports"]["peer"].rpartition(":")[2]

    def mount_disk(self, name):
        directory = Path(self.plan(name)["data_dir"])
        if self.disk_mib and not directory.is_mount():
            directory.mkdir(exist_ok=True)
            options = "-t", "tmpfs", "-o", f"size={self.disk_mib}m", "tmpfs"
            self.cleanup.enter_context(namespaces.mounted(*options, at=directory))

    def reboot(self):
        """Brokers that start from now on see a new boot id, as after a power cut."""
        boot_id = self.home / f"boot-id-{next(NUMBERS)}"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        self.cleanup.enter_context(namespaces.mounted("--bind", boot_id, at="/proc/sys/kernel/random/boot_id"))
