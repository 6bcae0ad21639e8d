"""Connects from outside the cluster as docs/guides/connecting.md says, while hosts freeze, die and are replaced."""

import contextlib
import itertools
import re
import signal
import subprocess
from collections.abc import Iterator

import pytest

from clients import packages
from deploy.checks import SYSTEM
from rig.cluster import USUAL
from rig.hosts import SYSTEM_PATH, Host, Network
from rig.processes import PROGRAMS, ROOT
from rig.waiting import PATIENCE, until

TOKEN_SECONDS = 6
JOB_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def commands(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The command of each kind of worker. Those in Python and Node.js come from their guides."""
    work = tmp_path_factory.mktemp("packages")
    python = packages.install_python(packages.wheel_of_library(PROGRAMS / "libfelix_python.so", work), work / "python")
    project = packages.install_node(PROGRAMS / "libfelix_node.so", work / "node")
    for guide, language, file in (("python", "python", work / "worker.py"), ("node", "js", project / "worker.mjs")):
        text = (ROOT / f"docs/guides/{guide}.md").read_text()
        file.write_text(re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)[-1].replace("billing", guide))
    return {
        "felixctl": "felixctl group consume orders felixctl --timeout 3s --ack auto",
        "python": f"{python} {work}/worker.py",
        "node": f"node {project}/worker.mjs",
    }


def add_host(network: Network, name: str) -> Host:
    host = network.add(name)
    host.environment["FELIX_EXCHANGE_TOKEN_TTL_SECONDS"] = str(TOKEN_SECONDS)
    return host


def set_up(network: Network, *names: str) -> tuple[list[Host], Host]:
    """Returns a cluster with the stream `orders`, and a laptop that has only a credentials file."""
    for name in names:
        add_host(network, name)
    cluster, laptop = network.cluster(*names), network.add("laptop")
    cluster[0].run("felixctl stream create orders")
    laptop.environment["FELIX_CREDENTIALS"] = create_account(network, cluster[0], "laptop")
    return cluster, laptop


def create_account(network: Network, admin: Host, name: str) -> str:
    file = network.home / f"{name}.felix"
    admin.run(f"felixctl service-account create {name} --role role:worker --credentials {file}")
    return str(file)


@contextlib.contextmanager
def tunnel(near: Host, near_port: int, far: Host, far_port: int) -> Iterator[None]:
    """Forwards a loopback port of one machine to that of another, as `ssh -L` does."""
    socket = near.log.with_name(f"tunnel-{near_port}")
    # The whole path may be too long for a socket.
    lines = [
        far.command(f"socat UNIX-LISTEN:{socket.name},fork TCP:127.0.0.1:{far_port},nodelay"),
        near.command(f"socat TCP-LISTEN:{near_port},fork,nodelay UNIX-CONNECT:{socket.name}"),
    ]
    ends = [subprocess.Popen(line, cwd=socket.parent) for line in lines]
    try:
        until(lambda: socket.exists() and near.run(f"ss -Hltn sport {near_port}"), "the tunnel")
        yield
    finally:
        for end in ends:
            end.terminate()
            end.wait()


class Workers:
    """One worker of each kind on the laptop, each with its own account and group."""

    def __init__(self, network: Network, admin: Host, commands: dict[str, str]) -> None:
        laptop = network.hosts["laptop"]
        self.logs = {kind: network.home / f"worker-{kind}.log" for kind in commands}
        self.processes = {}
        for kind, line in commands.items():
            environment = laptop.environment | {"FELIX_CREDENTIALS": create_account(network, admin, kind)}
            if kind != "felixctl":
                environment["PATH"] = SYSTEM_PATH
            with open(self.logs[kind], "w") as log:
                self.processes[kind] = subprocess.Popen(laptop.command(line), env=environment, stdout=log, stderr=log)
        self.await_job(admin)

    def assert_running(self) -> None:
        assert {kind: it.returncode for kind, it in self.processes.items() if it.poll() is not None} == {}

    def await_job(self, publisher: Host) -> None:
        def is_done() -> bool:
            self.assert_running()
            return all(job in log.read_text() for log in self.logs.values())

        job = f"job-{next(JOB_NUMBERS)}."
        until(lambda: publisher.attempt(f"felixctl pub orders {job} --idempotent").returncode == 0, "a publish")
        until(is_done, f"every worker to run {job}")

    def await_new_tokens(self, admin: Host) -> None:
        def newest() -> dict[str, int]:
            self.assert_running()
            sessions = sorted(admin.items("felixctl session ls"), key=lambda it: it["refreshed_at_ms"])
            return {it["service_account"]: it["refreshed_at_ms"] for it in sessions}

        until(lambda: admin.attempt("felixctl session ls").returncode == 0, "the control plane")
        before = newest()
        until(lambda: (now := newest()) and all(now[kind] > before[kind] for kind in self.logs), "new tokens")


def test_a_client_library_renews_its_token_without_a_new_session(network: Network, commands: dict[str, str]) -> None:
    [one], _ = set_up(network, "one")
    workers = Workers(network, one, {"python": commands["python"]})

    def is_refreshed(session: dict) -> bool:
        return session["service_account"] == "python" and session["refreshed_at_ms"] > session["created_at_ms"]

    until(lambda: any(map(is_refreshed, one.items("felixctl session ls"))), "a refresh")
    workers.await_job(one)


def test_workers_and_new_clients_outlive_a_frozen_host(network: Network, commands: dict[str, str]) -> None:
    network.failure_timeout = USUAL
    (one, two, _), laptop = set_up(network, "one", "two", "three")
    workers = Workers(network, one, commands)
    one.service.send_signal(signal.SIGSTOP)
    workers.await_new_tokens(two)
    workers.await_job(laptop)


@pytest.mark.parametrize("kinds", [["felixctl"], pytest.param(["python", "node"], marks=pytest.mark.long)], ids=str)
def test_a_worker_that_cannot_renew_its_token_says_so_and_exits(
    network: Network, commands: dict[str, str], kinds: list[str]
) -> None:
    [one], laptop = set_up(network, "one")
    workers = Workers(network, one, {kind: commands[kind] for kind in kinds})
    laptop.run("ip rule add ipproto tcp dport 8443 prohibit")
    for kind, process in workers.processes.items():
        assert process.wait(PATIENCE) > 0, kind
        said = workers.logs[kind].read_text()
        assert "the token was not renewed" in said and f"{one.address}:8443" in said, said


def test_a_kafka_client_needs_only_the_printed_settings(network: Network) -> None:
    _, laptop = set_up(network, "one")
    settings = network.home / "kafka.properties"
    settings.write_text(laptop.run("felixctl credentials kafka"))
    laptop.run(f"kcat -F {settings} -P -t orders", stdin="hello\n")
    assert laptop.run(f"kcat -F {settings} -C -t orders -e") == "hello\n"


def test_a_key_and_one_ca_file_are_enough_and_blocked_udp_falls_back_to_tcp_or_is_named(network: Network) -> None:
    [one], laptop = set_up(network, "one")
    key = network.home / "laptop.key"
    one.run(f"felixctl service-account key add laptop --out {key}")
    del laptop.environment["FELIX_CREDENTIALS"]
    publish = (
        f"felixctl pub orders hello --tenant default --brokers {one.address}:5000 --service-account-key-file {key}"
        f" --controlplane-url https://{laptop.address}:8443,https://{one.address}:8443 --ca-file {one.dir}/ca.pem"
    )
    laptop.run(publish)
    laptop.run("ip rule add ipproto udp blackhole")
    laptop.run(publish)
    laptop.refused(f"{publish} --timeout 2s", 5, "UDP", FELIX_TRANSPORT="quic")
    laptop.run("ip rule add ipproto tcp dport 5000 blackhole")
    laptop.refused(f"{publish} --timeout 2s", 5, "UDP")


def test_one_forwarded_broker_port_and_one_of_the_control_plane_are_enough(network: Network) -> None:
    (one, two, three), laptop = set_up(network, "one", "two", "three")
    one.run("felixctl cache create config --shards 3")
    laptop.refused("felixctl shard ls", 4, "node.view")
    admin = network.home / "admin.felix"
    one.run(f"{SYSTEM} service-account create ada --role role:cluster-admin --credentials {admin}")
    for host in (one, two, three):
        laptop.run(f"ip route add blackhole {host.address}")
    laptop.run("ip rule add ipproto udp blackhole")
    laptop.environment |= {"FELIX_BROKERS": "127.0.0.1:15000", "FELIX_CONTROLPLANE_URL": "https://127.0.0.1:18443"}
    with contextlib.ExitStack() as tunnels:
        for port in (5000, 8443):
            tunnels.enter_context(tunnel(laptop, 10000 + port, one, port))
        for leader in (two, three):
            moved = one.attempt(f"felixctl shard move orders --to {leader.name} --wait")
            assert moved.returncode == 0 or "already_leader" in moved.stderr, moved
            laptop.run(f"felixctl pub orders for-{leader.name}")
            assert laptop.run("felixctl read orders --last 1").split() == [f"for-{leader.name}"]
            assert f"for-{leader.name}" in laptop.run("felixctl group consume orders billing --count 1 --ack auto")
        assert laptop.run("felixctl sub orders --from earliest --count 2").split() == ["for-two", "for-three"]
        for key in "abcdef":
            laptop.run(f"felixctl cache put config {key} dark --ttl 1h")
        rows = laptop.run("felixctl cache ls-keys config").splitlines()[1:]
        assert [row.split()[0] for row in rows] == list("abcdef")
        laptop.environment |= {"FELIX_CREDENTIALS": str(admin), "FELIX_AUTH_TENANT": "default"}
        laptop.run("felixctl stream create payments")
        laptop.run("felixctl pub payments hello")
        assert laptop.items("felixctl shard ls payments")
        assert laptop.run("felixctl read payments").split() == ["hello"]


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_workers_outlive_the_replacement_of_every_host(network: Network, commands: dict[str, str]) -> None:
    network.failure_timeout = USUAL
    cluster, laptop = set_up(network, "one", "two", "three")
    workers = Workers(network, cluster[0], commands)
    for name in ("four", "five", "six"):
        lost, admin = cluster.pop(0), cluster[0]
        lost.lose()
        workers.await_new_tokens(admin)
        invite = f"felixctl cluster invite --replace {lost.name}"
        join = until(lambda admin=admin, invite=invite: admin.attempt(invite).stdout, "an invitation")
        cluster.append(add_host(network, name).start())
        cluster[-1].run(join)
        admin.await_health()
        workers.await_job(admin)
    workers.await_new_tokens(cluster[0])
    # A new process knows only the addresses in its file.
    cluster[0].run(f"felixctl credentials renew {laptop.environment['FELIX_CREDENTIALS']}")
    workers.await_job(laptop)
