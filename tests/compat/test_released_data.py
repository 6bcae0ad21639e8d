"""Opens the data directories and the backups that releases wrote, and checks that clients read the same from them.

The keys in the archives are those of throwaway nodes.
"""

import contextlib
import gzip
import json
import subprocess

import pytest

from compat.release import RELEASES
from compat.released_data import CLUSTER, SINGLE_NODE, Client, differences, unpack
from rig import faketime
from rig.cluster import Cluster
from rig.processes import PROGRAMS

pytestmark = pytest.mark.quick

HOUR = 3600
# The programs of the second release made this backup of the first one's data.
BACKUP = CLUSTER.folder / "backup.tar.gz"
# They made these two of their own data.tar.gz: `felixctl cluster backup` on three hosts that held its logs and its
# ledger, and `felix-controlplane backup`.
CLUSTER_BACKUP, LEDGER_BACKUP = CLUSTER.folder / "cluster-backup.tar.gz", CLUSTER.folder / "ledger-backup.gz"


@pytest.mark.parametrize("release", RELEASES, ids=str)
def test_released_data_reads_the_same_at_the_first_and_the_second_start(release, tmp_path):
    """The second start reads whatever the first one migrated."""
    written = unpack(release.folder / "data.tar.gz", tmp_path / "node")
    for start in (1, 2):
        with serving(tmp_path, written + start * HOUR, brokers=1 if release == SINGLE_NODE else 3) as client:
            assert differences(client, release) == []


def test_a_new_backup_of_migrated_data_reads_the_same(tmp_path):
    written = unpack(SINGLE_NODE.folder / "data.tar.gz", tmp_path / "old/node")
    with serving(tmp_path / "old", written + HOUR) as client:
        assert differences(client, SINGLE_NODE) == []
        client.rows(f"backup {tmp_path / 'backup'}")
    run("felixctl", "restore", tmp_path / "backup", f"--data-dir={tmp_path}/node")
    with serving(tmp_path, written + 2 * HOUR) as client:
        assert differences(client, SINGLE_NODE) == []


def test_a_released_backup_of_one_node_restores(tmp_path):
    written = unpack(BACKUP, tmp_path / "backup")
    run("felixctl", "restore", tmp_path / "backup", f"--data-dir={tmp_path}/node")
    with serving(tmp_path, written + HOUR) as client:
        assert differences(client, SINGLE_NODE) == []


def test_a_released_backup_of_a_cluster_restores(tmp_path):
    unpack(CLUSTER_BACKUP, tmp_path / "backup")
    written = json.loads((tmp_path / "backup/cluster-backup.json").read_text())["began_at_ms"] / 1000
    run("felixctl", "cluster", "restore", tmp_path / "backup", f"--data-dir={tmp_path}/node")
    with serving(tmp_path, written + HOUR, brokers=2) as client:
        assert differences(client, CLUSTER, has_hosts=True) == []


def test_a_restored_ledger_begins_with_the_records_of_its_released_backup(tmp_path):
    old, new, data = tmp_path / "old.ledger", tmp_path / "new.ledger", f"--data-dir={tmp_path}/ledger"
    old.write_bytes(gzip.decompress(LEDGER_BACKUP.read_bytes()))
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


def run(program, *words):
    done = subprocess.run([PROGRAMS / program, *map(str, words)], env={}, capture_output=True, text=True)
    assert done.returncode == 0, f"{program} {words}: {done.stderr}"
