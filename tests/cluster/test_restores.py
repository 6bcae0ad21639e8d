"""A data directory that went back in time never outvotes acknowledged records."""

import json
import os
import shutil
import subprocess
import time

import pytest
from brokers import until

OLD = [f"old-{number}" for number in range(10)]
NEW = [f"new-{number}" for number in range(100)]


def restore_with_rsync(backup, directory):
    subprocess.run(["rsync", "-a", "--delete", f"{backup}/", directory], check=True)


def restore_in_place(backup, directory):
    """Like the rollback of a volume, this keeps every inode and its times."""
    subprocess.run(["rsync", "-a", "--delete", "--inplace", f"{backup}/", directory], check=True)


def restore_one_stream(backup, directory):
    (stream,) = backup.glob("streams/*/*/ledger@*")
    restore_with_rsync(stream, directory / stream.relative_to(backup))


def ledger(cluster, copies=3):
    cluster.run("stream", "create", "ledger", "--sync", "on_commit", "--replication", str(copies))
    cluster.publish("ledger", OLD)
    leader = cluster.leader("ledger")
    followers = [name for name in cluster.others(leader) if name in cluster.json("shard", "info", "ledger")["replicas"]]
    until(lambda: [name for name in followers if not holds(cluster, name, OLD[-1])], "the followers to catch up")
    return leader, *followers


def holds(cluster, name, value):
    return any(value.encode() in segment.read_bytes() for segment in cluster.segments(name, "ledger"))


def back_up(cluster, name):
    """Copies the directory of a running broker, like a snapshot of its volume."""
    backup = cluster.home / f"{name}.backup"
    with cluster.fault("pause", name):
        shutil.copytree(cluster.data(name), backup, ignore=shutil.ignore_patterns("ballast"))
    return backup


def is_unreadable(cluster, name):
    return cluster.attempt("read", "ledger", "--from", "earliest", *cluster.via(name), timeout="6s").returncode != 0


def all_records_return(cluster, records):
    until(lambda: cluster.attempt("read", "ledger", "--from", "earliest").returncode, "the shard to be served")
    assert cluster.read("ledger") == records


@pytest.mark.parametrize("restore", [restore_with_rsync, restore_in_place, restore_one_stream])
def test_a_restored_follower_does_not_outvote_acknowledged_records(cluster, restore):
    leader, restored, behind = ledger(cluster)
    backup = back_up(cluster, restored)
    cluster.kill(behind)
    cluster.publish("ledger", NEW, *cluster.via(restored))
    cluster.kill(leader)
    until(lambda: cluster.run("broker", "ls", "--json").count('"down"') < 2, "the leader to be marked down")
    cluster.kill(restored)
    restore(backup, cluster.data(restored))
    cluster.start(restored)
    cluster.start(behind)
    until(lambda: cluster.leader("ledger") == leader, "another broker to be named leader")
    assert is_unreadable(cluster, behind)
    cluster.start(leader)
    all_records_return(cluster, OLD + NEW)


def test_a_change_of_modes_and_owners_is_no_restore(cluster):
    _, *followers = ledger(cluster)
    cluster.kill(*cluster.nodes)
    for name in followers:
        for file in cluster.data(name).rglob("*"):
            file.chmod(file.stat().st_mode)
            os.chown(file, file.stat().st_uid, -1)
        cluster.start(name)
    cluster.publish("ledger", NEW, *cluster.via(followers[0]))
    assert cluster.read("ledger", *cluster.via(followers[1])) == OLD + NEW


def test_a_copied_directory_counts_again_once_it_has_caught_up(cluster):
    _, copied, other = ledger(cluster)
    cluster.stop(copied)
    copy = cluster.home / "copy"
    restore_with_rsync(cluster.data(copied), copy)
    shutil.rmtree(cluster.data(copied))
    copy.rename(cluster.data(copied))
    cluster.start(copied)
    until(lambda: cluster.attempt("broker", "can-stop", other).returncode, "the copy to catch up")
    cluster.kill(*cluster.nodes)
    cluster.start(copied)
    cluster.start(other)
    all_records_return(cluster, OLD)


@pytest.mark.parametrize("progress", ["saved", "unsaved"])
def test_going_down_to_one_copy_does_not_choose_a_restored_one(cluster, progress):
    leader, restored = ledger(cluster, copies=2)
    backup = back_up(cluster, restored)
    if progress == "saved":
        cluster.publish("ledger", NEW)
        cluster.kill(leader, restored)
    else:
        # A broker that dies right after a write has told nobody of its progress, and rsync skips its unchanged promises.
        cluster.kill(*cluster.others(leader, restored))
        with cluster.fault("lose-control-plane", restored):
            cluster.publish("ledger", NEW, *cluster.via(leader))
            cluster.kill(leader, restored)
        shutil.copy2(backup / "replication/promises", cluster.data(restored) / "replication/promises")
    restore_with_rsync(backup, cluster.data(restored))
    cluster.start(restored)
    until(lambda: cluster.leader("ledger") != restored, "the restored broker to be named leader")
    cluster.run("stream", "set", "ledger", "--replication", "1")
    assert is_unreadable(cluster, restored)
    cluster.start(leader)
    all_records_return(cluster, OLD + NEW)


def test_going_down_to_one_copy_needs_only_one_that_is_complete(cluster):
    leader, follower = ledger(cluster, copies=2)
    cluster.kill(leader)
    cluster.run("stream", "set", "ledger", "--replication", "1")
    cluster.publish("ledger", NEW, *cluster.via(follower))
    assert cluster.read("ledger", *cluster.via(follower)) == OLD + NEW


def test_records_whose_loss_was_accepted_are_kept_when_their_broker_returns(cluster, programs):
    leader, other, survivor = ledger(cluster)
    cluster.kill(survivor)
    cluster.publish("ledger", NEW, *cluster.via(leader))
    cluster.kill(leader, other)
    cluster.start(survivor)
    until(lambda: cluster.leader("ledger") != survivor, "the survivor to be named leader")
    until(lambda: cluster.run("broker", "ls", "--json").count('"down"') != 2, "the others to be marked down")
    cluster.run("shard", "promote", "ledger", "--accept-loss")
    cluster.publish("ledger", ["after"], *cluster.via(survivor))
    cluster.start(leader)
    until(lambda: not holds(cluster, leader, "after"), "the former leader to catch up")
    (kept,) = cluster.data(leader).glob("replication/set-aside/*ledger*data*")
    printed = subprocess.check_output([programs / "felix-broker", "inspect", "--records", kept], text=True)
    assert [json.loads(line)["value"] for line in printed.splitlines()][-len(NEW) :] == NEW
    assert cluster.read("ledger", *cluster.via(survivor)) == [*OLD, "after"]


def test_a_quiet_cluster_survives_a_power_cut_that_destroys_one_disk(cluster):
    cluster.run("stream", "create", "ledger", "--sync", "periodic")
    cluster.publish("ledger", OLD)
    destroyed = cluster.leader("ledger")
    # The promise is about a time without writes, and nothing shows from outside that it has been long enough.
    time.sleep(12)
    cluster.kill(*cluster.nodes)
    cluster.reboot()
    shutil.rmtree(cluster.data(destroyed))
    for name in cluster.nodes:
        cluster.start(name)
    cluster.publish("ledger", NEW, *cluster.via(destroyed))
    assert cluster.read("ledger") == OLD + NEW
