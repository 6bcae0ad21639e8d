"""Copies the directory of a broker, and puts the copy back."""

import shutil
import subprocess

from rig.waiting import nothing, until

OLD = [f"old-{number}" for number in range(10)]
NEW = [f"new-{number}" for number in range(100)]
# By default rsync skips a file that kept its size and was rewritten within the same second.
RSYNC = ["rsync", "-a", "--delete", "--modify-window=-1"]


def restore_with_rsync(backup, directory):
    subprocess.run([*RSYNC, f"{backup}/", directory], check=True)


def restore_in_place(backup, directory):
    """Like the rollback of a volume, this keeps every inode and its times."""
    subprocess.run([*RSYNC, "--inplace", f"{backup}/", directory], check=True)


def restore_one_stream(backup, directory):
    (stream,) = backup.glob("streams/*/*/ledger@*")
    restore_with_rsync(stream, directory / stream.relative_to(backup))


def ledger(cluster, copies=3):
    cluster.run("stream", "create", "ledger", "--sync", "on_commit", "--replication", str(copies))
    cluster.publish("ledger", OLD)
    leader = cluster.leader("ledger")
    followers = [name for name in cluster.others(leader) if name in cluster.json("shard", "info", "ledger")["replicas"]]
    until(
        lambda: nothing([name for name in followers if not holds(cluster, name, OLD[-1])]), "the followers to catch up"
    )
    return leader, *followers


def holds(cluster, name, value):
    return any(value.encode() in segment.read_bytes() for segment in cluster.brokers[name].segments("ledger"))


def back_up(cluster, name):
    """Copies the directory of a running broker, like a snapshot of its volume."""
    backup = cluster.home / f"{name}.backup"
    with cluster.fault("pause", name):
        shutil.copytree(cluster.brokers[name].data, backup, ignore=shutil.ignore_patterns("ballast"))
    return backup
