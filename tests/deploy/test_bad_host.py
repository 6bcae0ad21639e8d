"""A host with a firewall or a wrong clock harms no other, and `doctor` names it."""

import json

import pytest

from deploy.checks import kcat
from rig.cluster import USUAL
from rig.faketime import Clock
from rig.hosts import NAMES
from rig.waiting import nothing, until

PORTS = [5000, 5001, 8443, 8444, 8445, 9092]
TO_FELIX = [f"INPUT -i eth0 -p tcp --dport {port}" for port in PORTS]
FIREWALLS = {
    "all-incoming": [*TO_FELIX, "INPUT -i eth0 -p udp --dport 5000"],
    "new-connections": [*(f"{rule} --syn" for rule in TO_FELIX), "INPUT -i eth0 -p udp --dport 5000"],
}
SHARDS = 6


def with_role(role, hosts):
    if role == "broker":
        return hosts[-1]
    [leader] = until(lambda: [it for it in hosts[0].items("felixctl controlplane members ls") if it["leads"]])
    return next(host for host in hosts if leader["address"].startswith(f"{host.address}:") == (role == "leader"))


def publish(host, text, options="", **variables):
    """Uses enough keys to reach every shard, and returns the records."""
    values = {f"native-{text}-{number}" for number in range(10 * SHARDS)}
    lines = "\n".join(json.dumps({"key": value, "value": value}) for value in values)
    host.run(f"felixctl pub orders --ndjson --idempotent --timeout 60s {options}", stdin=lines, **variables)
    return values


def write_to_every_shard(host, text):
    """Uses new native and Kafka clients, and returns the records."""
    record, written = host.log.with_name("record"), publish(host, text)
    for shard in range(SHARDS):
        record.write_text(f"kafka-{text}-{shard}")
        kcat(host, f"-P -t orders -p {shard} {record}")
        written.add(record.read_text())
    return written


@pytest.mark.parametrize(
    ("count", "role", "firewall"),
    [
        (3, "leader", "all-incoming"),
        (3, "follower", "new-connections"),
        pytest.param(3, "leader", "new-connections", marks=pytest.mark.long),
        pytest.param(3, "follower", "all-incoming", marks=pytest.mark.long),
        *(pytest.param(5, role, it, marks=pytest.mark.long) for role in ("leader", "broker") for it in FIREWALLS),
    ],
)
def test_the_others_serve_every_shard_while_a_host_accepts_no_connections(network, count, role, firewall):
    network.failure_timeout = USUAL
    hosts = network.cluster(*NAMES[:count])
    hosts[0].run(f"felixctl stream create orders --shards {SHARDS}")
    hosts[0].await_health()
    written = write_to_every_shard(hosts[0], "before")
    blocked = with_role(role, hosts)
    other = next(host for host in hosts if host is not blocked)

    with blocked.firewall(*FIREWALLS[firewall]):
        found = until(lambda: other.problems("incoming_blocked"), "doctor to name the host")
        assert {check: it["ports"] for check, it in found.items()} == {f"broker {blocked.name}": PORTS}
        until(
            lambda: nothing([it for it in other.items("felixctl shard ls") if it["leader"] == blocked.name]),
            "the others to lead",
        )
        written |= write_to_every_shard(other, "during")
    other.await_health()
    assert set(other.run("felixctl read orders").split()) == written


def test_a_member_whose_clock_is_off_starts_and_issues_tokens_that_all_hosts_accept(network):
    clock = Clock(network.home / "clock")
    network.add("one").environment |= clock.environment
    one, two, _ = network.cluster("one", "two", "three")
    file = network.home / "app.felix"
    one.run(f"felixctl service-account create app --role role:worker --credentials {file}")
    one.run(f"felixctl stream create orders --shards {SHARDS}")
    two.await_health()

    clock.set_ahead(-1200)
    assert [*until(lambda: two.problems("clock_off"), "doctor to name the host")] == ["broker one"]
    laptop = network.add("laptop")
    written = publish(laptop, "slow", f"--controlplane-url https://{one.address}:8443", FELIX_CREDENTIALS=str(file))
    assert set(two.run("felixctl read orders").split()) == written
    for starts, seconds in ((2, -1200), (3, 1200)):
        one.stop()
        clock.set_ahead(seconds)
        one.start()
        until(lambda starts=starts: one.log.read_text().count("the host is ready") == starts, "the host to start")
        publish(laptop, seconds, f"--controlplane-url https://{one.address}:8443", FELIX_CREDENTIALS=str(file))
    clock.set_ahead(0)
    two.await_health()
