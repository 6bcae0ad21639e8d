"""A data directory that went back in time never outvotes acknowledged records."""

import json
import os
import shutil
import subprocess
import time

import pytest

from cluster.liveness import await_down, await_live
from cluster.restores import NEW, OLD, back_up, holds, ledger, restore_in_place, restore_one_stream, restore_with_rsync
from rig.cluster import USUAL
from rig.processes import PROGRAMS
from rig.waiting import until


@pytest.fixture
def cluster(start):
    """With a stretched failover, `is_unreadable` could give up before a wrong leader begins to serve."""
    return start(3, failure_timeout=USUAL)


def is_unreadable(cluster, name):
    return cluster.attempt("read", "ledger", "--from", "earliest", *cluster.via(name), timeout="6s").returncode != 0


def all_records_return(cluster, records):
    until(lambda: cluster.attempt("read", "ledger", "--from", "earliest").returncode == 0, "the shard to be served")
    assert cluster.read("ledger") == records


@pytest.mark.parametrize("restore", [restore_with_rsync, restore_in_place, restore_one_stream])
def test_a_restored_follower_does_not_outvote_acknowledged_records(cluster, restore):
    leader, restored, behind = ledger(cluster)
    backup = back_up(cluster, restored)
    cluster.kill(behind)
    cluster.publish("ledger", NEW, *cluster.via(restored))
    cluster.kill(leader)
    await_down(cluster, leader, behind)
    cluster.kill(restored)
    restore(backup, cluster.brokers[restored].data)
    cluster.start(restored)
    cluster.start(behind)
    until(lambda: cluster.leader("ledger") != leader, "another broker to be named leader")
    assert is_unreadable(cluster, behind)
    cluster.start(leader)
    all_records_return(cluster, OLD + NEW)


def test_a_change_of_modes_and_owners_is_no_restore(cluster):
    _, *followers = ledger(cluster)
    cluster.kill(*cluster.brokers)
    for name in followers:
        for file in cluster.brokers[name].data.rglob("*"):
            file.chmod(file.stat().st_mode)
            os.chown(file, file.stat().st_uid, -1)
        cluster.start(name)
    cluster.publish("ledger", NEW, *cluster.via(followers[0]))
    assert cluster.read("ledger", *cluster.via(followers[1])) == OLD + NEW


def test_a_copied_directory_counts_again_once_it_has_caught_up(cluster):
    _, copied, other = ledger(cluster)
    cluster.stop(copied)
    copy = cluster.home / "copy"
    restore_with_rsync(cluster.brokers[copied].data, copy)
    shutil.rmtree(cluster.brokers[copied].data)
    copy.rename(cluster.brokers[copied].data)
    cluster.start(copied)
    until(lambda: cluster.attempt("broker", "can-stop", other).returncode == 0, "the copy to catch up")
    cluster.kill(*cluster.brokers)
    cluster.start(copied)
    cluster.start(other)
    all_records_return(cluster, OLD)


@pytest.mark.parametrize("progress", ["saved", "unsaved"])
def test_going_down_to_one_copy_does_not_choose_a_restored_one(start, progress):
    cluster = start(3, failure_timeout=USUAL, private_network=progress == "unsaved")
    leader, restored = ledger(cluster, copies=2)
    backup = back_up(cluster, restored)
    if progress == "saved":
        cluster.publish("ledger", NEW)
        cluster.kill(leader, restored)
    else:
        # A broker that dies right after a write has told nobody of its progress, and rsync skips its unchanged
        # promises.
        cluster.kill(*cluster.others(leader, restored))
        with cluster.fault("lose-control-plane", restored):
            cluster.publish("ledger", NEW, *cluster.via(leader))
            cluster.kill(leader, restored)
        shutil.copy2(backup / "replication/promises", cluster.brokers[restored].data / "replication/promises")
    restore_with_rsync(backup, cluster.brokers[restored].data)
    cluster.start(restored)
    until(lambda: cluster.leader("ledger") == restored, "the restored broker to be named leader")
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


def test_records_whose_loss_was_accepted_are_kept_when_their_broker_returns(cluster):
    leader, other, survivor = ledger(cluster)
    cluster.kill(survivor)
    cluster.publish("ledger", NEW, *cluster.via(leader))
    cluster.kill(leader, other)
    cluster.start(survivor)
    until(lambda: cluster.leader("ledger") == survivor, "the survivor to be named leader")
    await_down(cluster, leader, other)
    await_live(cluster, survivor)
    cluster.run("shard", "promote", "ledger", "--accept-loss")
    cluster.publish("ledger", ["after"], *cluster.via(survivor))
    cluster.start(leader)
    until(lambda: holds(cluster, leader, "after"), "the former leader to catch up")
    (kept,) = cluster.brokers[leader].data.glob("replication/set-aside/*ledger*data*")
    printed = subprocess.check_output([PROGRAMS / "felix-broker", "inspect", "--records", kept], text=True)
    assert [json.loads(line)["value"] for line in printed.splitlines()][-len(NEW) :] == NEW
    assert cluster.read("ledger", *cluster.via(survivor)) == [*OLD, "after"]


def test_a_quiet_cluster_survives_a_power_cut_that_destroys_one_disk(cluster):
    cluster.create_stream(name="ledger", sync="periodic")
    cluster.publish("ledger", OLD)
    destroyed = cluster.leader("ledger")
    # The promise is about a time without writes, and nothing shows from outside that it has been long enough.
    time.sleep(12)
    cluster.kill(*cluster.brokers)
    cluster.reboot()
    shutil.rmtree(cluster.brokers[destroyed].data)
    for name in cluster.brokers:
        cluster.start(name)
    cluster.publish("ledger", NEW, *cluster.via(destroyed))
    assert cluster.read("ledger") == OLD + NEW
