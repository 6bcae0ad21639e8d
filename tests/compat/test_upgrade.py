"""Upgrades a cluster of a release under load, one host at a time, as docs/upgrading.md says.

Each release is built from the git history once.
FELIX_RELEASED_PROGRAMS names a directory with the programs of the last release to use instead.
"""

import itertools
import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from compat.release import LAST_RELEASE, ROOT, Release
from compat.upgrade_load import CACHE, STREAMS, Load
from deploy.checks import (
    check_that_a_tenant_reaches_nothing_outside,
    has_key,
    kcat,
    rotate,
    status,
    traffic,
    uses_pre_vote,
)
from rig import faketime
from rig.cluster import USUAL
from rig.hosts import NAMES, SYSTEM_PATH, Host, Network
from rig.processes import scratch
from rig.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(5400)]

# It has no transactions, and its hosts keep their accounts in the applications' tenant.
FIRST_WITH_HOSTS = Release("74363e14")
# Its hosts sign in without keys, and its members hold elections without pre-vote.
WITHOUT_HOST_KEYS = Release("3e0af850")
PROGRAMS = ("felixctl", "felix-host")


@pytest.fixture(scope="module")
def old(release: Release) -> Path:
    """The directory of the release's programs. They are built before `network` hides the registry."""
    if release == LAST_RELEASE and "FELIX_RELEASED_PROGRAMS" in os.environ:
        return Path(os.environ["FELIX_RELEASED_PROGRAMS"]).resolve()
    built = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "released", release.commit).resolve()
    if built.exists():
        return built
    with scratch() as source:
        release.check_out(source)
        build = ["cargo", "build", "--quiet", "--locked", "--target-dir=target", *(f"--bin={it}" for it in PROGRAMS)]
        subprocess.run([*build, "--workspace"], cwd=source, check=True)
        unfinished = built.with_suffix(".unfinished")
        unfinished.mkdir(parents=True, exist_ok=True)
        for program in PROGRAMS:
            shutil.copy(source / "target/debug" / program, unfinished)
    return unfinished.rename(built)


def from_releases(*releases: Release) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("release", releases, ids=lambda release: release.name, scope="module")


def await_health(host: Host) -> None:
    def trouble() -> list[object]:
        problems = [finding for finding in host.findings() if finding["status"] == "problem"]
        shards = host.items("felixctl shard ls")
        return problems or [row for row in shards if row["state"] != "ok"]

    until(lambda: host.attempt("felixctl broker ls").returncode == 0, "the control plane")
    try:
        until(lambda: not trouble(), "a healthy cluster")
    except AssertionError as error:
        raise AssertionError(trouble()) from error


def restart_with(host: Host, programs: Path, load: Load) -> None:
    host.stop()
    load.await_progress()
    host.environment["PATH"] = f"{programs}:{SYSTEM_PATH}"
    await_health(host.start())


def lead_everything(host: Host) -> None:
    for shard in (*STREAMS, f"{CACHE} --cache"):
        if json.loads(host.run(f"felixctl shard info {shard} --json"))["leader"] != host.name:
            host.run(f"felixctl shard move {shard} --to {host.name} --wait --timeout 180s")


def a_new_stream_can_be_used_purged_and_removed(host: Host) -> None:
    host.run("felixctl stream create scratch --retention-size 8MiB")
    host.run("felixctl pub scratch purged --idempotent --timeout 180s")
    host.run("felixctl stream purge scratch --yes")
    until(lambda: not host.run("felixctl read scratch --timeout 180s"), "the purge")
    host.run("felixctl pub scratch kept --idempotent --timeout 180s")
    assert host.run("felixctl read scratch --timeout 180s").split() == ["kept"]
    host.run("felixctl stream rm scratch --yes")


def finalize(host: Host) -> dict[str, list]:
    return json.loads(host.run("felixctl cluster finalize --json"))


def check_that_moves_leave_no_gap(hosts: list[Host]) -> None:
    """`receipts` was written by the release, so it has leaders of both kinds."""
    for host in hosts:
        if json.loads(host.run("felixctl shard info receipts --json"))["leader"] != host.name:
            host.run(f"felixctl shard move receipts --to {host.name} --wait --timeout 180s")
        host.run(f"felixctl pub receipts {host.name} --idempotent --timeout 180s")
    rows = hosts[0].run("felixctl read receipts --json --timeout 180s").splitlines()
    offsets = [json.loads(row)["offset"] for row in rows[-len(hosts) :]]
    assert offsets == list(range(offsets[0], offsets[0] + len(hosts)))


def check_that_a_released_stream_becomes_a_queue(host: Host) -> None:
    records = host.run("felixctl read receipts --timeout 180s").split()
    host.run("felixctl queue create receipts --timeout 180s")
    for is_new in (True, False):
        assert json.loads(host.run("felixctl queue add receipts job --id one --json --timeout 180s"))["added"] == is_new
    assert host.run("felixctl read receipts --timeout 180s").split() == [*records, "job"]


def upgrade_stopped(network: Network, hosts: list[Host]) -> None:
    for host in reversed(hosts):
        host.stop()
    for host in hosts:
        host.environment["PATH"] = f"{network.programs}:{SYSTEM_PATH}"
        host.start()
    await_health(hosts[0])


@from_releases(LAST_RELEASE)
def test_a_cluster_is_upgraded_taken_back_and_finalized_under_load_and_loses_nothing(old: Path, network: Network) -> None:
    network.failure_timeout = USUAL
    for name in ("one", "two", "three"):
        network.add(name, old)
    one, two, three = hosts = network.cluster("one", "two", "three")
    await_health(three)
    features = finalize(one)["enabled"]
    one.run("felixctl stream create receipts")
    numbers = itertools.count()

    def check(state: str) -> None:
        """Each host leads in turn, so every copy is read and takes writes."""
        print(f"        checking {state}", flush=True)
        for host in hosts:
            lead_everything(host)
            load.await_progress()
            load.check(host)
            a_new_stream_can_be_used_purged_and_removed(host)
        # When kcat exits, it commits whatever it has fetched, so there is only one new record.
        receipt = f"receipt-{next(numbers)}"
        one.run(f"felixctl pub receipts {receipt} --idempotent --timeout 180s")
        found = kcat(one, "-G readers -X auto.offset.reset=earliest -c 1 receipts")
        assert found == [receipt], f"the Kafka group went on with {found} instead of {receipt}"

    # The applications keep the released client throughout.
    with Load(network.add("four", old), hosts) as load:
        check("the release")
        restart_with(one, network.programs, load)
        check("one upgraded host")
        restart_with(two, network.programs, load)
        assert finalize(two)["enabled"] == features, "a feature was turned on that an old host lacks"
        assert "cluster finalize" in two.attempt("felixctl queue create receipts").stderr
        check("two upgraded hosts")
        for host in (two, three):
            lead_everything(host)
            host.kill()
            load.await_progress()
            await_health(host.start())
        check("a mixed cluster after the death of a new leader and an old one")
        restart_with(three, network.programs, load)
        check("three upgraded hosts")
        restart_with(one, old, load)
        check("one host taken back")
        restart_with(one, network.programs, load)
        until(lambda: not finalize(one)["lacking"], "every broker to have every feature")
        check(f"the features {finalize(one)['enabled']}")
        for host in hosts:
            host.stop()
        for host in hosts:
            host.start()
        for host in hosts:
            await_health(host)
        check("a restart of all hosts")
        check_that_moves_leave_no_gap(hosts)
        check_that_a_released_stream_becomes_a_queue(one)
        load.finish()


@from_releases(WITHOUT_HOST_KEYS)
def test_five_upgraded_hosts_return_after_400_days_with_every_record(old: Path, network: Network) -> None:
    network.failure_timeout = USUAL
    for name in NAMES[:5]:
        network.add(name, old)
    one, two, three, four, five = hosts = network.cluster(*NAMES[:5])
    await_health(one)
    with Load(network.add("six", old), hosts) as load:
        load.await_progress()
        load.finish()
    upgrade_stopped(network, hosts)
    until(lambda: all(map(uses_pre_vote, hosts[:3])), "pre-vote")
    until(lambda: has_key(one, four) and has_key(one, five), "the keys to be enrolled")
    assert finalize(one)["lacking"] == []
    for host in reversed(hosts):
        host.stop()
    later = faketime.clock_at(time.time() + 400 * 86400)
    for host in hosts:
        host.environment |= later
        host.start()
    await_health(one)
    load.check(one)


@from_releases(WITHOUT_HOST_KEYS)
def test_a_live_upgrade_from_before_the_last_release_is_refused_with_advice(old: Path, network: Network) -> None:
    network.failure_timeout = USUAL
    for name in NAMES[:4]:
        network.add(name, old)
    one, *_, four = network.cluster(*NAMES[:4])
    await_health(one)
    four.stop()
    four.environment["PATH"] = f"{network.programs}:{SYSTEM_PATH}"
    four.start()
    until(lambda: "upgrade to release 55996a6f first" in four.log.read_text(), "the refusal")


def check_that_a_broker_cannot_recall_a_shard(host: Host) -> None:
    incarnation = json.loads(host.run("felixctl stream info orders --json"))["incarnation"]
    broker = json.loads(host.run(f"felixctl broker info {host.name} --json"))["id"]
    request = {"resource": "stream:default/default/orders", "incarnation": incarnation, "shard": 0, "generation": 999}
    request["change"] = {"recall": {"leader": broker, "replicas": [broker], "joining": []}}
    url, token = f"https://{host.address}:8443/v1/nodes/{host.name}/shards", (host.dir / "node.token").read_text()
    assert status(host, url, token, {"broker_id": broker, "requests": [request]}) == 409


@from_releases(FIRST_WITH_HOSTS)
def test_finalize_moves_the_hosts_out_of_the_applications_tenant_under_load(old: Path, network: Network) -> None:
    network.failure_timeout = USUAL
    for name in ("one", "two", "three", "four"):
        network.add(name, old)
    one, two, three, four = hosts = network.cluster("one", "two", "three", "four")
    stolen = network.home / "stolen.key"
    one.run(f"felixctl service-account key add member-2 --out {stolen}")
    invitation = one.run("felixctl cluster invite")
    one.run("felixctl stream create orders")
    await_health(one)
    upgrade_stopped(network, hosts)
    assert "cluster finalize" in one.attempt("felixctl doctor").stdout
    one.run(f"felixctl broker ls --service-account-key-file {stolen}")

    # A member that is down moves when it returns.
    three.stop()
    with traffic(one, two, four):
        done = one.attempt("felixctl cluster finalize")
        assert done.returncode == 0 and "rotate-ca" in done.stderr, done
        three.start()
        until(lambda: three.attempt("felixctl broker ls").returncode == 0, "the administrator of the third host")
        one.await_health()
        one.refused(f"felixctl broker ls --service-account-key-file {stolen}", 4, "")
        network.add("five").start().refused(invitation, 4, "bad_join_token")
        rotate(one, hosts)
    two.run("felixctl cluster connect")
    check_that_a_tenant_reaches_nothing_outside(two, hosts)
    check_that_a_broker_cannot_recall_a_shard(two)
    four.stop()
    four.start()
    one.await_health()
