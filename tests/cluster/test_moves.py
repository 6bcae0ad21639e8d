"""Moves shards between running brokers, and restores the control plane under them. Nothing may be lost or refused."""

import json
import re
import shutil
import signal

import pytest

from cluster.campaign.load import STREAM, Load
from cluster.placement import refusal
from compat import released_data
from rig import faketime
from rig.cluster import USUAL, Cluster
from rig.waiting import nothing, until

# The published client stays with its first broker until that exits. A call can cross the closing of the connection.
CACHE_CALL_AT_EXIT = re.compile("^(get|put|add): .*closed by peer: shutting down")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_a_drain_a_rebalance_a_removal_and_a_rolling_restart_refuse_no_publish_and_lose_nothing(start):
    cluster = start(4)
    load = Load(cluster)
    load.start()
    load.goes_on()

    first = shard(cluster, STREAM)["leader"]
    cluster.run("broker", "drain", first, "--wait")
    assert broker(cluster, first)["replicas"] == 0
    load.goes_on()

    cluster.run("broker", "restore", first)
    cluster.run("shard", "rebalance", "--wait")
    assert min(broker(cluster, name)["leaders"] for name in cluster.brokers) >= 8
    load.goes_on()

    last = shard(cluster, STREAM)["leader"]
    cluster.run("broker", "remove", last, "--yes")
    until(lambda: nothing(broker(cluster, last)["replicas"]), "the removed broker to be empty")
    load.goes_on()
    assert not load.errors, load.errors

    for name in sorted(set(cluster.brokers) - {last}) * 2:
        with cluster.fault("stop", name):
            pass
        load.goes_on()
    assert not [error for error in load.errors if not CACHE_CALL_AT_EXIT.search(error)], load.errors

    load.finish()
    load.check_stored_records()
    load.check_readers()


@pytest.mark.long
def test_a_single_copy_survives_moves_back_and_forth_and_the_death_of_a_destination(start):
    cluster, published = start(3, failure_timeout=USUAL), []
    cluster.run("stream", "create", "single", "--replication", "1", "--sync", "on_commit")

    def publish_and_read():
        published.append(f"record-{len(published)}")
        cluster.run("pub", "single", published[-1], "--idempotent")
        assert cluster.run("read", "single", "--from", "earliest").split() == published

    here, there, _ = leader_first(cluster, "single")
    publish_and_read()
    for number, to in enumerate((there, here) * 2):
        # This subscription arrives while the shard moves.
        cluster.spawn(f"sub-{number}", ["felixctl", "sub", "single", "--from", "earliest"])
        cluster.run("shard", "move", "single", "--to", to, "--wait")
        assert shard(cluster, "single")["replicas"] == [to]
        publish_and_read()
    until(lambda: all(cluster.output(f"sub-{number}") == published for number in range(4)), "the subscribers")
    assert "single/0" in refusal(cluster, "broker", "remove", here, "--yes")
    cluster.run("shard", "move", "single", "--to", there)
    with cluster.fault("kill", there):
        until(lambda: nothing(rows(cluster, "shard", "moves")), "the move to end")
    until(lambda: shard(cluster, "single")["state"] == "ok", "the shard to settle")
    publish_and_read()


@pytest.mark.long
def test_a_dead_brokers_replicas_are_rebuilt_though_the_clock_steps_back_and_its_single_copy_waits(start, tmp_path):
    clock = tmp_path / "clock"
    clock.write_text("+0")
    environment = faketime.clock_in(clock)
    cluster = start(4, failure_timeout=USUAL, variables=environment | {"FELIX_SHARD_RESTORE_AFTER_MS": "4000"})
    cluster.environment |= environment
    # Forward first, so that the tokens are still valid after the step back.
    clock.write_text("+600")
    for stream, copies in (("orders", "3"), ("single", "1")):
        cluster.run("stream", "create", stream, "--replication", copies)
        cluster.run("pub", stream, "kept", "--idempotent")
    dead = shard(cluster, "single")["leader"]
    if shard(cluster, "orders")["leader"] != dead:
        cluster.run("shard", "move", "orders", "--to", dead, "--wait")
    clock.write_text("+0")
    with cluster.fault("kill", dead):
        until(lambda: nothing(broker(cluster, dead)["replicas"] - 1), "the replicas to be rebuilt")
        assert "is down" in refusal(cluster, "pub", "single", "refused")
        with cluster.fault("kill", shard(cluster, "orders")["leader"]):
            assert cluster.run("read", "orders", "--from", "earliest").split() == ["kept"]
    assert cluster.run("read", "single", "--from", "earliest").split() == ["kept"]


@pytest.mark.long
def test_a_restored_control_plane_learns_the_assignments_from_the_brokers_and_deletes_nothing(cluster):
    ledger, backup = cluster.data / "controlplane", cluster.home / "backup"
    cluster.run("stream", "create", "single", "--replication", "1", "--sync", "on_commit")
    cluster.run("pub", "single", "before", "--idempotent")
    cluster.stop_all(signal.SIGKILL)
    shutil.copytree(ledger, backup)
    cluster.start_all()
    to = leader_first(cluster, "single")[1]
    cluster.run("shard", "move", "single", "--to", to, "--wait")
    generation = shard(cluster, "single")["generation"]
    cluster.run("stream", "create", "later")
    for stream in ("single", "later"):
        cluster.run("pub", stream, "after", "--idempotent")
    cluster.stop_all(signal.SIGKILL)
    shutil.rmtree(ledger)
    backup.rename(ledger)
    cluster.start_all()
    until(lambda: shard(cluster, "single")["replicas"] == [to], "the assignment to be learned")
    assert shard(cluster, "single")["generation"] >= generation
    assert cluster.run("read", "single", "--from", "earliest").split() == ["before", "after"]
    assert sum(b"after" in copy for copy in cluster.replicas("later")) >= 2


def test_the_released_data_grows_to_three_copies_and_loses_its_first_broker(start, tmp_path):
    release = released_data.SINGLE_NODE
    written = released_data.unpack(release.folder / "data.tar.gz", tmp_path / "node")
    clock = faketime.clock_at(written + 3600)
    cluster = start(3, failure_timeout=USUAL, variables=clock)
    cluster.environment |= clock
    for namespace in ("default", "shop"):
        for kind in ("stream", "cache"):
            for row in rows(cluster, kind, "ls", "--namespace", namespace):
                settings = ["--namespace", namespace, "--replication", "3", "--consistency", "quorum"]
                cluster.run(kind, "set", row[kind], *settings)
    cluster.await_shards()
    with cluster.fault("kill", "dev"):
        until(lambda: broker(cluster, "dev")["state"] == "down", "the first broker to be marked down")
        client = released_data.Client(cluster.environment, cluster.brokers["dev-2"].kafka_bootstrap)
        differences = released_data.differences(client, release)
        assert not differences, differences


def rows(cluster: Cluster, *arguments: str) -> list[dict]:
    return [json.loads(line) for line in cluster.run(*arguments, "--output=ndjson").splitlines()]


def shard(cluster: Cluster, stream: str) -> dict:
    return rows(cluster, "shard", "info", stream)[0]


def broker(cluster: Cluster, name: str) -> dict:
    return rows(cluster, "broker", "info", name)[0]


def leader_first(cluster: Cluster, stream: str) -> list[str]:
    leader = shard(cluster, stream)["leader"]
    return sorted(cluster.brokers, key=lambda name: name != leader)
