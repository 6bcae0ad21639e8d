"""Opens the data directories and the backups that releases wrote, and checks that clients read the same from them.

The keys in the archives are those of throwaway nodes.
"""

import contextlib
import gzip
import json
import shutil
import subprocess
from pathlib import Path

import pytest

from compat.release import LAST_RELEASE, RELEASES
from compat.released_data import CLUSTER, SINGLE_NODE, Client, await_migrated_rules, differences, unpack
from rig import faketime
from rig.cluster import Cluster
from rig.processes import PROGRAMS
from rig.waiting import until

pytestmark = pytest.mark.quick

HOUR = 3600
# Each release's programs made the backups in its folder:
# * backup.tar.gz is `felixctl backup` of the first release's data. The third release encrypted it with KEY.
# * cluster-backup.tar.gz is `felixctl cluster backup` of the release's own data. The second release ran on three hosts.
#   The third had a store for history, with the stream `events` in the namespace `archive`.
# * ledger-backup.gz is `felix-controlplane backup`.
KEY = "ab" * 32
WITH_HISTORY = RELEASES[2]


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_released_data_reads_the_same_at_the_first_and_the_second_start(release, tmp_path):
    """The second start reads whatever the first one migrated, before the upgrade is finalized."""
    written = unpack(release.folder / "data.tar.gz", tmp_path / "node")
    for start in (1, 2):
        with serving(tmp_path, written + start * HOUR, brokers=1 if release == SINGLE_NODE else 3) as client:
            assert differences(client, release, finalizes=start == 2) == []
            if start == 2:
                if release != SINGLE_NODE:
                    client.rows("cluster finalize")
                await_migrated_rules(client)


def test_an_upgraded_single_node_with_an_empty_directory_waits_for_its_data(tmp_path):
    written = unpack(SINGLE_NODE.folder / "data.tar.gz", tmp_path / "node")
    directory = tmp_path / "node/broker"
    real = directory.rename(tmp_path / "real")
    clock = faketime.clock_at(written + HOUR)
    with Cluster(tmp_path, 1, variables=clock) as cluster:
        cluster.environment |= clock
        assert cluster.attempt("pub", "orders", "lost", timeout="2s").returncode != 0
        assert "adopt" in cluster.attempt("doctor").stdout
        cluster.stop_all()
    shutil.rmtree(directory)
    real.rename(directory)
    with serving(tmp_path, written + 2 * HOUR) as client:
        assert differences(client, SINGLE_NODE) == []


def test_a_recurring_schedule_without_a_recorded_owner_keeps_running(start, tmp_path):
    """The second release recorded no owners. Its schedule is due on leap days, so the test asks for a run."""
    clock = faketime.clock_at(unpack(CLUSTER.folder / "data.tar.gz", tmp_path / "node") + HOUR)
    cluster = start(3, variables=clock)
    cluster.environment |= clock
    cluster.await_shards()
    [schedule] = [it for it in cluster.json("schedule", "ls", "jobs")["items"] if it["id"] == "leap-day"]
    assert not schedule.get("added_by") and not schedule.get("suspended"), schedule
    assert "report" not in cluster.read("jobs")
    cluster.run("schedule", "run", "jobs", "leap-day")
    until(lambda: "report" in cluster.read("jobs"), "the run")


def test_a_new_backup_of_migrated_data_reads_the_same(tmp_path):
    written = unpack(SINGLE_NODE.folder / "data.tar.gz", tmp_path / "old/node")
    with serving(tmp_path / "old", written + HOUR) as client:
        assert differences(client, SINGLE_NODE) == []
        client.rows(f"backup {tmp_path / 'backup'}")
    run("felixctl", "restore", tmp_path / "backup", f"--data-dir={tmp_path}/node")
    with serving(tmp_path, written + 2 * HOUR) as client:
        assert differences(client, SINGLE_NODE) == []


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_a_released_backup_of_one_node_restores(release, tmp_path):
    unpack(release.folder / "backup.tar.gz", tmp_path / "backup")
    written = unpack(SINGLE_NODE.folder / "data.tar.gz", tmp_path / "original")
    (tmp_path / "key").write_text(KEY)
    key = [f"--key-file={tmp_path}/key"] if release == WITH_HISTORY else []
    run("felixctl", "restore", tmp_path / "backup", f"--data-dir={tmp_path}/node", *key)
    with serving(tmp_path, written + HOUR) as client:
        await_migrated_rules(client)
        assert differences(client, SINGLE_NODE) == []


def test_an_old_backup_of_one_node_restores_its_history(tmp_path):
    """The backup is in the format that the last release's `felixctl backup` writes."""
    unpack(Path(__file__).with_name("node-backup-with-history.tar.gz"), tmp_path / "backup")
    written = json.loads((tmp_path / "backup/cluster-backup.json").read_text())["began_at_ms"] / 1000
    assert "restore it with `felixctl restore`" in attempt("felixctl", "cluster", "restore", tmp_path / "backup").stderr
    restore = ["restore", tmp_path / "backup", f"--data-dir={tmp_path}/node", f"--history-store={tmp_path}/history"]
    assert run("felixctl", *restore, "--dry-run").endswith("B of history\n")
    assert f"of history, which is now in {tmp_path}/history" in run("felixctl", *restore)
    with serving(tmp_path, written + HOUR) as client:
        assert [row["value"] for row in client.rows("read events")] == ["old" * 40_000, "new"]


def test_a_released_backup_of_one_node_that_lost_part_of_itself_is_not_restored(tmp_path):
    def flip(file, position):
        content = bytearray(file.read_bytes())
        content[position] ^= 1
        file.write_bytes(content)

    backup, segment = tmp_path / "backup", f"{0:020}.log"
    for damage, reason in (
        (lambda shard: flip(shard / "group" / segment, -1), "slow@"),
        # The generation of a batch, which its checksum leaves out.
        (lambda shard: flip(shard / "data" / segment, 15), "slow@"),
        (lambda shard: (shard / "group" / segment).unlink(), "slow@"),
        (lambda shard: shutil.rmtree(shard / "group"), "slow@"),
        (lambda shard: (shard / "commits").unlink(), "slow@"),
        (lambda _: (backup / "backup.json").write_bytes(bytes(65 << 20)), "larger than 64 MiB"),
    ):
        unpack(LAST_RELEASE.folder / "backup.tar.gz", backup)
        damage(backup / "broker/streams/dev/default/slow@15/0")
        refused = attempt("felixctl", "restore", backup, f"--data-dir={tmp_path}/node")
        assert refused.returncode == 1 and reason in refused.stderr, refused
        assert not (tmp_path / "node").exists()
        shutil.rmtree(backup)


@pytest.mark.parametrize("release", RELEASES[1:], ids=str)
def test_a_released_backup_of_a_cluster_restores(release, tmp_path):
    unpack(release.folder / "cluster-backup.tar.gz", tmp_path / "backup")
    written = json.loads((tmp_path / "backup/cluster-backup.json").read_text())["began_at_ms"] / 1000
    store = [f"--history-store={tmp_path}/history"] if release == WITH_HISTORY else []
    run("felixctl", "cluster", "restore", tmp_path / "backup", f"--data-dir={tmp_path}/node", *store)
    with serving(tmp_path, written + HOUR, brokers=2) as client:
        await_migrated_rules(client)
        assert differences(client, release, has_hosts=release == CLUSTER) == []
        if store:
            assert [row["value"] for row in client.rows("read events --namespace archive")] == ["old" * 40_000, "new"]


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_a_restored_ledger_begins_with_the_records_of_its_released_backup(release, tmp_path):
    old, new, data = tmp_path / "old.ledger", tmp_path / "new.ledger", f"--data-dir={tmp_path}/ledger"
    old.write_bytes(gzip.decompress((release.folder / "ledger-backup.gz").read_bytes()))
    run("felix-controlplane", data, "restore", old)
    run("felix-controlplane", data, "backup", new)
    before, after = (file.read_bytes().split(b"\n", 2)[2][:-32] for file in (old, new))
    assert before and after.startswith(before)


@contextlib.contextmanager
def serving(home, now, brokers=1):
    # By the real clock, Kafka's group offsets would expire after a week.
    clock = faketime.clock_at(now)
    with Cluster(home, brokers, variables=clock) as cluster:
        yield Client(cluster.environment | clock, cluster.kafka_bootstrap)
        cluster.stop_all()


def attempt(program, *words):
    return subprocess.run([PROGRAMS / program, *map(str, words)], env={}, capture_output=True, text=True)


def run(program, *words):
    done = attempt(program, *words)
    assert done.returncode == 0, f"{program} {words}: {done.stderr}"
    return done.stdout
