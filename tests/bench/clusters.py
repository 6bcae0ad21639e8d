"""Starts three servers of Felix, JetStream or Apache Kafka on loopback, and loads them."""

import contextlib
import json
import os
import subprocess
import tempfile
from pathlib import Path
from statistics import median

from rig import processes
from rig.cluster import USUAL, Cluster
from rig.ports import free_ports

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "felix"
NATS_VERSION = "v2.15.3"
REDIS_VERSION = "8.8.0"
GENERATOR = CACHE / "replicated"
# Each run of a Java load deletes its topic, which must free the disk at once.
KAFKA_SETTINGS = {"min.insync.replicas": 2, "log.segment.delete.delay.ms": 0}


def felix_programs() -> Path:
    """The directory named by FELIX_PROGRAMS, or else a fresh `dist` build. The rig runs these programs from now on."""
    target = os.environ["CARGO_TARGET_DIR"]
    # tests/python names the debug build if the caller named none.
    if os.environ["FELIX_PROGRAMS"] != f"{target}/debug":
        return use_programs(Path(os.environ["FELIX_PROGRAMS"]))
    subprocess.run(
        ["cargo", "build", "-q", "--profile=dist", "-pfelixctl", "--target-dir", target], cwd=HERE, check=True
    )
    return use_programs(Path(target, "dist"))


def use_programs(directory: Path) -> Path:
    """Makes the rig's servers and commands come from this directory."""
    processes.PROGRAMS = directory.resolve()
    return processes.PROGRAMS


def nats_server() -> Path:
    program = CACHE / f"nats-{NATS_VERSION}" / "nats-server"
    if not program.exists():
        environment = os.environ | {"GOBIN": str(program.parent)}
        subprocess.run(
            ["go", "install", f"github.com/nats-io/nats-server/v2@{NATS_VERSION}"], env=environment, check=True
        )
    return program


def redis_programs() -> Path:
    prefix = CACHE / f"redis-server-{REDIS_VERSION}"
    if not (prefix / "bin/redis-server").exists():
        options = ["--yes", "--quiet", "--prefix", str(prefix), "--override-channels", "-c", "conda-forge"]
        subprocess.run(["micromamba", "create", *options, f"redis-server={REDIS_VERSION}"], check=True)
    return prefix / "bin"


class Servers:
    def __init__(self, home: Path, cleanup: contextlib.ExitStack) -> None:
        home.mkdir()
        self.home, self.cleanup = home, cleanup
        self.environment = {"HOME": str(home), "PATH": os.environ["PATH"]}

    def spawn(self, command: list) -> subprocess.Popen:
        with open(self.home / "servers.log", "ab") as log:
            process = subprocess.Popen(command, env=self.environment, stdin=subprocess.PIPE, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def output(self, *command: object) -> str:
        return subprocess.check_output(list(map(str, command)), env=self.environment, text=True, timeout=300)


class Felix(Servers):
    def __init__(self, home: Path, cleanup: contextlib.ExitStack) -> None:
        super().__init__(home, cleanup)
        self.felixctl = felix_programs() / "felixctl"
        # The peers do not flush before they answer, unless a benchmark asks both sides to.
        periodic = {"FELIX_DURABLE_FSYNC_MODE": "periodic"}
        self.cluster = cleanup.enter_context(Cluster(home, 3, variables=periodic, failure_timeout=USUAL))
        self.brokers = self.cluster.brokers

    def run(self, *arguments: object) -> dict:
        return json.loads(self.output(self.felixctl, *arguments, "--json"))

    def load(self, stream: str, in_flight: int, seconds: int) -> dict:
        leader = self.brokers[self.cluster.leader(stream)].address
        shape = ["--publishers", 1, "--in-flight", in_flight, "--duration", f"{seconds}s"]
        return self.run("bench", "ingest", "--stream", stream, "--brokers", leader, *shape)


class Peer(Servers):
    def start(self, system: str, ports: list[int], commands: list[list]) -> None:
        subprocess.run(["go", "build", "-o", GENERATOR, "."], cwd=HERE / "replicated", check=True)
        self.system, self.commands = system, commands
        self.addresses = [f"127.0.0.1:{port}" for port in ports]
        self.servers = [self.spawn(command) for command in commands]

    def run(self, address: str, *arguments: object) -> dict:
        return json.loads(self.output(GENERATOR, self.system, address, *arguments))

    def leader(self, stream: str) -> int:
        return self.run(",".join(self.addresses), stream, "leader")["leader"]

    def load(self, stream: str, in_flight: int, seconds: int) -> dict:
        return self.run(self.addresses[self.leader(stream)], stream, "load", in_flight, seconds)

    def failover(self) -> float:
        """Kills the leader and returns how many seconds a publisher at another server waited."""
        leader = self.leader("failover")
        pause = self.run(self.addresses[leader - 1], "failover", "kill", self.servers[leader].pid)
        self.servers[leader].wait()
        self.servers[leader] = self.spawn(self.commands[leader])
        return pause["pause_seconds"]


class JetStream(Peer):
    def __init__(self, home: Path, cleanup: contextlib.ExitStack, sync_interval: str) -> None:
        super().__init__(home, cleanup)
        ports = free_ports(6)
        routes = [f"nats://127.0.0.1:{port}" for port in ports[3:]]
        for n in range(3):
            config = {
                "server_name": f"n{n}",
                "listen": f"127.0.0.1:{ports[n]}",
                "jetstream": {"store_dir": str(home / str(n)), "sync_interval": sync_interval},
                "cluster": {"name": "bench", "listen": f"127.0.0.1:{ports[3 + n]}", "routes": routes},
            }
            (home / f"{n}.conf").write_text(json.dumps(config, indent=1))
        self.start("nats", ports[:3], [[nats_server(), "-c", home / f"{n}.conf"] for n in range(3)])


class Kafka(Peer):
    def __init__(self, home: Path, cleanup: contextlib.ExitStack, settings: dict | None = None) -> None:
        super().__init__(home, cleanup)
        ports = free_ports(6)
        java = ["java", "-cp", (CACHE / "kafka-clients/java/classpath").read_text().strip()]
        java += ["-Xms1g", "-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
        for n in range(3):
            config = {
                "process.roles": "broker,controller",
                "node.id": n,
                "controller.quorum.voters": ",".join(f"{i}@127.0.0.1:{ports[3 + i]}" for i in range(3)),
                "listeners": f"PLAINTEXT://127.0.0.1:{ports[n]},CONTROLLER://127.0.0.1:{ports[3 + n]}",
                "controller.listener.names": "CONTROLLER",
                "log.dirs": home / str(n),
                **(settings or {}),
            }
            file = home / f"{n}.conf"
            file.write_text("".join(f"{key}={value}\n" for key, value in config.items()))
            self.output(*java, "kafka.tools.StorageTool", "format", "-t", "Y2x1c3Rlci1iZW5jaG1hcg", "-c", file)
        self.start("kafka", ports[:3], [[*java, "kafka.Kafka", home / f"{n}.conf"] for n in range(3)])

    def wait_for_brokers(self) -> list[str]:
        """Gives their addresses once a topic with three copies has a leader."""
        self.leader("written")
        return self.addresses


class JavaLoad:
    """A Java program of this folder that prints a rate, and the clusters of Felix and Kafka that it runs against."""

    def __init__(self, program: str, peers: dict[str, dict], cleanup: contextlib.ExitStack) -> None:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        jars = (CACHE / "kafka-clients/java/classpath").read_text().strip()
        subprocess.run(["javac", "-proc:none", "-cp", jars, "-d", home, HERE / f"{program}.java"], check=True)
        self.java = ["java", "-Xmx512m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{home}:{jars}", program]
        self.felix = Felix(home / "felix", cleanup)
        self.systems = {"Felix": [broker.kafka_bootstrap for broker in self.felix.brokers.values()]}
        for number, (name, config) in enumerate(peers.items()):
            self.systems[name] = Kafka(home / f"kafka-{number}", cleanup, config).wait_for_brokers()

    def rates(self, *arguments: object) -> dict[str, float]:
        """Runs the program against each system in turn."""
        return {
            name: float(self.felix.output(*self.java, ",".join(addresses), *arguments))
            for name, addresses in self.systems.items()
        }

    def compare(self, title: str, rounds: int, *arguments: object) -> None:
        """Prints each system's median, its range, and the ratio of Felix's median to it."""
        results = [self.rates(*arguments) for _ in range(rounds)]
        print(title)
        ours = median(one["Felix"] for one in results)
        for system in self.systems:
            rates = [one[system] for one in results]
            spread = f"[{min(rates):,.0f}-{max(rates):,.0f}]"
            print(f"  {system:<16} {median(rates):>10,.0f} {spread} {ours / median(rates):.2f}x", flush=True)
