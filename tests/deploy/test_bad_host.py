"""A host with a faulty network, disk or clock harms no other, and `doctor` names it."""

import json
import re
import ssl

import pytest

from deploy.alerts import firing_on
from deploy.checks import await_problem, kcat, uses_pre_vote
from deploy.faults import FAULTS, PORTS, break_disk, closed, cut_off, give_disk, other_address
from deploy.writers import SHARDS, Writers
from rig.cluster import USUAL
from rig.faketime import Clock
from rig.hosts import NAMES
from rig.waiting import Pending, nothing, until

# These alerts say that users are affected.
OUTAGES = {"ShardsUnavailable", "ShardsRefuseWrites", "LedgerTakesNoWrites"}


def with_role(role, hosts):
    if role == "broker":
        return hosts[-1]
    [leader] = until(lambda: [it for it in hosts[0].items("felixctl controlplane members ls") if it["leads"]])
    return next(host for host in hosts if leader["address"].startswith(f"{host.address}:") == (role == "leader"))


def publish(host, stream, text, options="", **variables):
    """Uses enough keys to reach every shard, and returns the records."""
    values = {f"native-{text}-{number}" for number in range(10 * SHARDS)}
    lines = "\n".join(json.dumps({"key": value, "value": value}) for value in values)
    host.run(f"felixctl pub {stream} --ndjson --idempotent --timeout 60s {options}", stdin=lines, **variables)
    return values


def write_with_new_clients(host):
    """Writes to every shard of the stream `fresh`, natively and through Kafka."""
    record, written = host.log.with_name("record"), publish(host, "fresh", "new")
    for shard in range(SHARDS):
        record.write_text(f"kafka-{shard}")
        kcat(host, f"-P -t fresh -p {shard} {record}")
        written.add(record.read_text())
    return written


def survive(network, count, role, fault):
    """Applies a fault to the host with this role in the control plane. Returns it, and each writer's longest delay."""
    network.failure_timeout = USUAL
    for name in NAMES[:count]:
        fault.prepare(network.add(name))
    hosts, laptop = network.cluster(*NAMES[:count]), network.add("laptop")
    laptop.environment |= {
        "HOME": hosts[0].environment["HOME"],
        "FELIX_BROKERS": ",".join(f"{host.address}:5000" for host in hosts),
        "FELIX_CONTROLPLANE_URL": ",".join(f"https://{host.address}:8443" for host in hosts[:3]),
    }
    laptop.run(f"felixctl stream create fresh --shards {SHARDS}")
    with Writers(laptop, hosts) as writers:
        writers.start()
        bad = with_role(role, hosts)
        other = next(host for host in hosts if host is not bad)
        with fault.apply(bad):
            writers.await_progress()
            await_problem(other, bad, fault.reason, **fault.fields)
            if fault.moves_leaders:
                until(
                    lambda: nothing([it for it in other.items("felixctl shard ls") if it["leader"] == bad.name]),
                    "the others to lead",
                )
            written = write_with_new_clients(other)
            until(lambda: nothing(firing_on(hosts) & OUTAGES), "no alert of an outage")
            writers.await_progress()
        other.await_health()
        assert set(other.run("felixctl read fresh").split()) == written
        return bad, writers.finish()


@pytest.mark.parametrize(
    ("role", "fault"),
    [("leader", "all-incoming"), ("follower", "new-connections"), ("follower", "slow-link"), ("follower", "hung-disk")],
)
def test_the_others_serve_every_shard_and_doctor_names_the_bad_host(network, role, fault):
    survive(network, 3, role, FAULTS[fault])


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    ("count", "role"), [(3, "leader"), (3, "follower"), (5, "leader"), (5, "follower"), (5, "broker")]
)
def test_no_fault_of_one_host_delays_a_record_by_15_seconds(network, count, role, fault):
    """This measures, so it needs a quiet machine."""
    bad, delays = survive(network, count, role, FAULTS[fault])
    print(f"\n{count} hosts, {role}, {fault}:", ", ".join(f"{kind} {it:.1f} s" for kind, it in delays.items()))
    assert max(delays.values()) < 15
    logs = "".join(host.log.read_text() for host in network.hosts.values())
    assert set(re.findall(r'"a broker is down","broker":"(\w+)"', logs)) <= {bad.name}


def test_a_host_that_is_cut_off_is_not_ready_and_doctor_tells_it_from_a_stopped_one(network):
    hosts = network.cluster(*NAMES[:3])
    hosts[0].await_health()
    until(lambda: all(map(uses_pre_vote, hosts)), "pre-vote")
    bad = with_role("leader", hosts)
    other = next(host for host in hosts if host is not bad)

    def readiness():
        urls = " ".join(f"-o /dev/null http://127.0.0.1:{port}/ready" for port in (8080, 8081, 8082))
        return bad.run(f"curl --silent -w '%{{http_code}} ' {urls}").split()

    with cut_off(bad):
        await_problem(other, bad, "unreachable")
        until(lambda: (now := readiness()) == ["503"] * 3 or Pending(now), "the host to be unready")
        pages = OUTAGES | {"MemberMissing"}
        until(lambda: (now := firing_on(hosts) & pages) == {"MemberMissing"} or Pending(now), "the alerts")
    until(lambda: readiness() == ["200"] * 3, "the host to be ready")
    bad.kill()
    await_problem(other, bad, "stopped")


def test_a_kafka_listener_that_reaches_no_other_broker_still_names_every_leader(network):
    one, two, _ = network.cluster(*NAMES[:3])
    one.run(f"felixctl stream create orders --shards {SHARDS}")
    one.await_health()

    def leaders(listener):
        listing = json.loads(" ".join(kcat(listener, "-L -J -t orders -m 60", client=one)))
        return [it["leader"] for it in listing["topics"][0]["partitions"]]

    expected = until(lambda: -1 not in (found := leaders(one)) and found, "every partition to have a leader")
    with FAULTS["outgoing-5000"].apply(two):
        assert leaders(two) == expected and len(set(expected)) == 3


def test_doctor_names_a_disk_that_refuses_writes_and_the_host_waits_for_its_repair(network):
    give_disk(network.add("three"))
    one, _, three = network.cluster(*NAMES[:3])
    one.run(f"felixctl stream create orders --shards {SHARDS}")
    one.await_health()
    written = publish(one, "orders", "before")
    with break_disk(three):
        written |= publish(one, "orders", "during")
        one.run("felixctl stream create other")
        for reason in ("disk_failed", "member_stopped"):
            await_problem(one, three, reason)
        assert "members" in [it["check"] for it in one.findings()]
        three.kill()
        three.start()
        await_problem(one, three, "starting")
        await_problem(one, three, "disk_failed")
    one.await_health()
    assert set(three.run("felixctl read orders").split()) == written


def test_doctor_names_a_changed_address_and_every_port_that_a_firewall_rejects(network):
    hosts = network.cluster(*NAMES[:3])
    hosts[0].await_health()
    bad = with_role("follower", hosts)
    other = next(host for host in hosts if host is not bad)
    with other_address(bad):
        await_problem(other, bad, "address_changed", address=f"{bad.address}:5000")
    other.await_health()
    with closed("outgoing", PORTS, action="REJECT").apply(bad):
        await_problem(other, bad, "outgoing_blocked", ports=PORTS)


def test_doctor_does_not_offer_to_give_up_the_only_copy_on_a_host_that_is_cut_off(network):
    hosts = network.cluster(*NAMES[:3])
    hosts[0].run("felixctl stream create single --replication 1")
    hosts[0].run("felixctl pub single hello --idempotent --timeout 60s")
    bad = network.hosts[json.loads(hosts[0].run("felixctl shard info single --json"))["leader"]]
    other = next(host for host in hosts if host is not bad)
    with cut_off(bad):
        await_problem(other, bad, "unreachable")
        found = until(lambda: [it for it in other.findings() if "single" in it["detail"]], "the shard's problem")
        assert [(it["status"], "--accept-loss" in it["advice"]) for it in found] == [("problem", False)]


def test_doctor_without_a_context_blames_no_server(network):
    assert [it["check"] for it in network.add("laptop").findings()] == ["context"]


def test_a_host_measures_its_memory_files_flushes_and_certificate(network):
    [host] = network.cluster("one")
    host.run("felixctl stream create orders --sync on_commit")

    def metrics():
        lines = host.run("curl --silent http://127.0.0.1:8080/metrics").splitlines()
        return {name: float(value) for name, value in (it.rsplit(" ", 1) for it in lines if it.startswith("felix_"))}

    def has_timed_flushes():
        host.run("felixctl pub orders hello")
        return metrics()["felix_storage_flush_latency_seconds"] > 0

    until(has_timed_flushes, "the flushes to be timed")
    found = metrics()
    assert 10e6 < found["felix_broker_memory_bytes"] < found["felix_broker_memory_limit_bytes"]
    assert 10 < found["felix_broker_open_files"] < found["felix_broker_open_files_limit"]
    expiry = host.run(f"openssl x509 -noout -enddate -in {host.dir}/host.pem").strip().removeprefix("notAfter=")
    assert found["felix_broker_certificate_expiry_timestamp_seconds"] == ssl.cert_time_to_seconds(expiry)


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
    through_one = f"--controlplane-url https://{one.address}:8443"
    written = publish(laptop, "orders", "slow", through_one, FELIX_CREDENTIALS=str(file))
    assert set(two.run("felixctl read orders").split()) == written
    for starts, seconds in enumerate((-1200, 1200, -40 * 86400, 40 * 86400), start=2):
        one.stop()
        clock.set_ahead(seconds)
        one.start()
        until(lambda starts=starts: one.log.read_text().count("the host is ready") == starts, "the host to start")
        publish(laptop, "orders", seconds, through_one, FELIX_CREDENTIALS=str(file))
    clock.set_ahead(0)
    two.await_health()
