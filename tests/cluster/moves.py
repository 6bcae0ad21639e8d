"""Moves shards between running brokers, and restores the control plane under them. Nothing may be lost or refused.

Usage: moves.py PROGRAMS [--only WORD]
"""

import argparse
import contextlib
import json
import re
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

from brokers import Cluster, until
from faults import acknowledged_records_are_stored_once_and_in_order, every_client_goes_on, every_reader_saw_the_log
from load import CACHE, STREAM, Load

sys.path.extend(str(Path(__file__).parents[1] / name) for name in ("compat", "conformance"))

import faketime
import released_data

# The published client stays with its first broker until that exits. A call can cross the closing of the connection.
CACHE_CALL_AT_EXIT = re.compile("^(get|put|add): .*closed by peer: shutting down")


def test_a_drain_a_rebalance_a_removal_and_a_rolling_restart_refuse_no_publish_and_lose_nothing(home, cleanup):
    cluster = start(home, cleanup, nodes=4)
    for kind, name in (("stream", STREAM), ("cache", CACHE)):
        cluster.run(kind, "create", name)
    load = Load(cluster, rate=5)
    cleanup.callback(load.stopped.set)
    cleanup.callback(load.stopping.set)
    every_client_goes_on(load)

    first = shard(cluster, STREAM)["leader"]
    cluster.run("broker", "drain", first, "--wait")
    assert broker(cluster, first)["replicas"] == 0
    every_client_goes_on(load)

    cluster.run("broker", "restore", first)
    cluster.run("shard", "rebalance", "--wait")
    assert min(broker(cluster, name)["leaders"] for name in cluster.nodes) >= 8
    every_client_goes_on(load)

    last = shard(cluster, STREAM)["leader"]
    cluster.run("broker", "remove", last, "--yes")
    until(lambda: broker(cluster, last)["replicas"], "the removed broker to be empty")
    every_client_goes_on(load)
    assert not load.errors, load.errors

    for name in sorted(set(cluster.nodes) - {last}) * 2:
        with cluster.fault("terminate", name):
            pass
        every_client_goes_on(load)
    assert not [error for error in load.errors if not CACHE_CALL_AT_EXIT.search(error)], load.errors

    load.stopping.set()
    until(lambda: [writer.name for writer in load.writers if writer.is_alive()], "the writers to finish")
    log = cluster.run("read", STREAM, "--from", "earliest").splitlines()
    acknowledged_records_are_stored_once_and_in_order(load, log)
    every_reader_saw_the_log(load, log)
    load.stopped.set()
    until(lambda: [reader.name for reader in load.readers if reader.is_alive()], "the readers to finish")


def test_a_single_copy_survives_moves_back_and_forth_and_the_death_of_a_destination(home, cleanup):
    cluster, published = start(home, cleanup), []
    cluster.run("stream", "create", "single", "--replication", "1", "--sync", "on_commit")

    def publish_and_read():
        published.append(f"record-{len(published)}")
        cluster.run("pub", "single", published[-1], "--idempotent")
        assert cluster.run("read", "single", "--from", "earliest").split() == published

    here, there, _ = leader_first(cluster, "single")
    publish_and_read()
    for number, to in enumerate((there, here) * 2):
        # This subscription arrives while the shard moves.
        cluster.spawn(f"sub-{number}", ["sub", "single", "--from", "earliest"])
        cluster.run("shard", "move", "single", "--to", to, "--wait")
        assert shard(cluster, "single")["replicas"] == [to]
        publish_and_read()
    until(lambda: [number for number in range(4) if cluster.output(f"sub-{number}") != published], "the subscribers")
    assert "single/0" in refusal(cluster, "broker", "remove", here, "--yes")
    cluster.run("shard", "move", "single", "--to", there)
    with cluster.fault("kill", there):
        until(lambda: rows(cluster, "shard", "moves"), "the move to end")
    until(lambda: shard(cluster, "single")["state"] != "ok", "the shard to settle")
    publish_and_read()


def test_a_dead_brokers_replicas_are_rebuilt_though_the_clock_steps_back_and_its_single_copy_waits(home, cleanup):
    clock = home / "clock"
    clock.write_text("+0")
    environment = faketime.clock_in(clock)
    cluster = start(home, cleanup, nodes=4, environment=environment | {"FELIX_SHARD_RESTORE_AFTER_MS": "4000"})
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
        until(lambda: broker(cluster, dead)["replicas"] - 1, "the replicas to be rebuilt")
        assert "is down" in refusal(cluster, "pub", "single", "refused")
        with cluster.fault("kill", shard(cluster, "orders")["leader"]):
            assert cluster.run("read", "orders", "--from", "earliest").split() == ["kept"]
    assert cluster.run("read", "single", "--from", "earliest").split() == ["kept"]


def test_a_restored_control_plane_learns_the_assignments_from_the_brokers_and_deletes_nothing(home, cleanup):
    ledger, backup = home / "node/controlplane", home / "backup"
    with stopped_afterwards(home) as cluster:
        cluster.run("stream", "create", "single", "--replication", "1", "--sync", "on_commit")
        cluster.run("pub", "single", "before", "--idempotent")
    shutil.copytree(ledger, backup)
    with stopped_afterwards(home) as cluster:
        to = leader_first(cluster, "single")[1]
        cluster.run("shard", "move", "single", "--to", to, "--wait")
        generation = shard(cluster, "single")["generation"]
        cluster.run("stream", "create", "later")
        for stream in ("single", "later"):
            cluster.run("pub", stream, "after", "--idempotent")
    shutil.rmtree(ledger)
    backup.rename(ledger)
    cluster = start(home, cleanup)
    until(lambda: shard(cluster, "single")["replicas"] != [to], "the assignment to be learned")
    assert shard(cluster, "single")["generation"] >= generation
    assert cluster.run("read", "single", "--from", "earliest").split() == ["before", "after"]
    assert sum(b"after" in copy for copy in cluster.replicas("later")) >= 2


def test_the_released_data_grows_to_three_copies_and_loses_its_first_broker(home, cleanup):
    release = released_data.SINGLE_NODE
    written = released_data.unpack(release.folder / "data.tar.gz", home / "node")
    cluster = start(home, cleanup, environment=faketime.clock_at(written + 3600))
    for namespace in ("default", "shop"):
        for kind in ("stream", "cache"):
            for row in rows(cluster, kind, "ls", "--namespace", namespace):
                settings = ["--namespace", namespace, "--replication", "3", "--consistency", "quorum"]
                cluster.run(kind, "set", row[kind], *settings)
    until(lambda: [row for row in rows(cluster, "shard", "ls") if row["state"] != "ok"], "the copies to be made")
    with cluster.fault("kill", "dev"):
        until(lambda: broker(cluster, "dev")["state"] != "down", "the first broker to be marked down")
        client = released_data.Client(cluster.environment, cluster.nodes["dev-2"]["kafka_address"])
        differences = released_data.differences(client, release)
        assert not differences, differences


def start(home: Path, cleanup: contextlib.ExitStack, nodes: int = 3, environment: dict | None = None) -> Cluster:
    """Starts a cluster whose data is in home/node, where it may exist already."""

    class Custom(Cluster):
        def spawn(self, name, arguments, *rest, **options):
            self.environment.update(environment or {})
            if arguments[0] == "dev":
                arguments[arguments.index("--nodes") + 1] = str(nodes)
                arguments += ["--data-dir", str(home / "node")]
            return super().spawn(name, arguments, *rest, **options)

    (home / "ready.json").unlink(missing_ok=True)
    return Custom(OPTIONS.programs.resolve(), home, cleanup)


@contextlib.contextmanager
def stopped_afterwards(home: Path):
    with contextlib.ExitStack() as cleanup:
        yield start(home, cleanup)


def rows(cluster: Cluster, *arguments: str) -> list[dict]:
    return [json.loads(line) for line in cluster.run(*arguments, "--output=ndjson").splitlines()]


def shard(cluster: Cluster, stream: str) -> dict:
    return rows(cluster, "shard", "info", stream)[0]


def broker(cluster: Cluster, name: str) -> dict:
    return rows(cluster, "broker", "info", name)[0]


def leader_first(cluster: Cluster, stream: str) -> list[str]:
    leader = shard(cluster, stream)["leader"]
    return sorted(cluster.nodes, key=lambda name: name != leader)


def refusal(cluster: Cluster, *arguments: str) -> str:
    command = [cluster.felixctl, *arguments]
    done = subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)
    assert done.returncode != 0, f"{arguments} succeeded"
    return done.stderr


def run(test) -> bool:
    home, began = Path(tempfile.mkdtemp(prefix="felix-moves-")), time.monotonic()
    try:
        with contextlib.ExitStack() as cleanup:
            test(home, cleanup)
    except Exception:
        print(f"FAILED  {test.__name__}; logs are in {home}\n{traceback.format_exc()}", flush=True)
        return False
    shutil.rmtree(home)
    print(f"ok      {test.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--only", default="")
    OPTIONS = parser.parse_args()
    passed = [run(test) for name, test in list(globals().items()) if name.startswith("test_") and OPTIONS.only in name]
    print(f"{passed.count(True)} passed, {passed.count(False)} failed")
    sys.exit(not all(passed))
