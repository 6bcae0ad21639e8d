"""A loss that no copy can repair is reported, and the figures and advice after it are right."""

import json
import os
import shutil
import subprocess

import pytest

from cluster.flips import flip
from cluster.liveness import await_down
from cluster.restores import NEW, OLD, back_up, holds, ledger, restore_in_place, restore_one_stream, restore_with_rsync
from rig.waiting import nothing, until


def problems(cluster):
    findings = json.loads(cluster.attempt("doctor", "--json", timeout="30s").stdout)["items"]
    return "\n".join(f"{it['detail']}: {it['advice']}" for it in findings if it["status"] == "problem")


def shard_directory(root):
    (directory,) = root.glob("streams/*/*/ledger@*/0")
    return directory


def single_copy(cluster, sync="on_commit"):
    """Returns the broker that holds OLD and NEW, and a backup from between them."""
    cluster.run("stream", "create", "ledger", "--sync", sync, "--replication", "1")
    cluster.publish("ledger", OLD)
    holder = cluster.leader("ledger")
    backup = back_up(cluster, holder)
    cluster.publish("ledger", NEW)
    return holder, backup


def remove(_, data):
    shutil.rmtree(shard_directory(data))


def move_away(_, data):
    shard_directory(data).rename(data.parent / "moved")


def overwrite(backup, data):
    subprocess.run(["cp", "-a", f"{shard_directory(backup)}/.", shard_directory(data)], check=True)


def truncate(_, data):
    (segment,) = shard_directory(data).glob("data/[0-9]*.log")
    os.truncate(segment, 0)


@pytest.mark.parametrize(
    ("change", "sync", "left"),
    [
        (move_away, "on_commit", []),
        (restore_one_stream, "periodic", OLD),
        (overwrite, "none", OLD),
        (truncate, "on_commit", []),
    ],
)
def test_a_single_copy_whose_files_change_under_it_loses_no_later_write(cluster, change, sync, left):
    holder, backup = single_copy(cluster, sync)
    change(backup, cluster.brokers[holder].data)
    until(lambda: cluster.attempt("pub", "ledger", "after").returncode == 0, "a write to be acknowledged")
    cluster.stop(holder)
    cluster.start(holder)
    # A publish whose outcome was unknown may have been stored as well.
    assert list(dict.fromkeys(cluster.read("ledger", *cluster.via(holder)))) == [*left, "after"]
    until(lambda: f"ledger lost the offsets {len(left)} to 109" in problems(cluster), "doctor to name the loss")
    assert cluster.brokers[holder].metric("felix_broker_losses") == 1


@pytest.mark.parametrize("state", ["idle", "stopped"])
def test_a_removed_single_copy_fails_doctor_until_the_list_is_deleted(cluster, state):
    holder, backup = single_copy(cluster)
    if state == "stopped":
        cluster.stop(holder)
    remove(backup, cluster.brokers[holder].data)
    if state == "stopped":
        cluster.start(holder)
    until(lambda: "ledger lost the offsets 0 to 109" in problems(cluster), "doctor to name the loss")
    (cluster.brokers[holder].data / "losses.txt").unlink()
    cluster.stop(holder)
    cluster.start(holder)
    cluster.publish("ledger", ["after"])
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    assert cluster.brokers[holder].metric("felix_broker_losses") == 0


def test_a_loss_is_reported_although_the_single_copy_gets_more_copies_at_once(cluster):
    holder, backup = single_copy(cluster)
    remove(backup, cluster.brokers[holder].data)
    cluster.run("stream", "set", "ledger", "--replication", "3")
    until(lambda: "ledger lost" in problems(cluster), "doctor to name the loss")


def test_a_damaged_single_copy_is_still_reported_after_its_move_is_cancelled(cluster):
    holder, _ = single_copy(cluster)
    flip(cluster.brokers[holder].segments("ledger")[0], 100)
    cluster.run("shard", "move", "ledger", "--to", cluster.others(holder)[0])
    until(lambda: "is damaged" in problems(cluster), "doctor to name the damage")
    cluster.run("shard", "cancel", "ledger")
    until(lambda: "start the shard empty" in problems(cluster), "the advice for a single copy")


def test_a_directory_that_is_only_moved_or_has_a_damaged_hint_reports_no_loss(cluster):
    holder, _ = single_copy(cluster)
    cluster.stop(holder)
    copy = cluster.home / "copy"
    restore_with_rsync(cluster.brokers[holder].data, copy)
    shutil.rmtree(cluster.brokers[holder].data)
    copy.rename(cluster.brokers[holder].data)
    hint = cluster.brokers[holder].data / "single-copies"
    flip(hint, hint.read_bytes().index(b"110 "), 1)
    cluster.start(holder)
    assert cluster.read("ledger", *cluster.via(holder)) == OLD + NEW
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    assert cluster.brokers[holder].metric("felix_broker_losses") == 0


def test_a_restore_of_the_broker_with_a_single_copy_is_reported(cluster):
    holder, backup = single_copy(cluster)
    # The backup has no trace of this one.
    cluster.run("stream", "create", "audit", "--replication", "1")
    cluster.make_leader(holder, "audit")
    cluster.publish("audit", OLD)
    # Its peers learn of the new run, which the backup never had.
    cluster.stop(holder)
    cluster.start(holder)
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    cluster.stop(holder)
    restore_in_place(backup, cluster.brokers[holder].data)
    cluster.start(holder)
    until(lambda: "restored from an older copy" in problems(cluster), "doctor to name the restore")
    assert "/ledger" in problems(cluster) and "/audit" in problems(cluster)


@pytest.mark.parametrize(
    ("restore", "report"),
    [(restore_one_stream, "ledger lost the offsets"), (restore_with_rsync, "restored from an older copy")],
)
def test_a_restore_of_every_copy_is_reported(cluster, restore, report):
    ledger(cluster)
    backups = {name: back_up(cluster, name) for name in cluster.brokers}
    cluster.publish("ledger", NEW)
    for name in cluster.brokers:
        until(lambda name=name: holds(cluster, name, NEW[-1]), "every copy to hold the records")
    # After a restart of each broker, all of them know that the records are committed.
    for name in cluster.brokers:
        cluster.run("broker", "can-stop", name, "--wait")
        cluster.stop(name)
        cluster.start(name)
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    cluster.stop(*cluster.brokers)
    for name, backup in backups.items():
        restore(backup, cluster.brokers[name].data)
    for name in cluster.brokers:
        cluster.start(name)
    until(lambda: report in problems(cluster), "doctor to name the loss")
    until(lambda: cluster.attempt("read", "ledger", "--from", "earliest").returncode == 0, "the shard to be served")
    assert cluster.read("ledger") == OLD


def test_the_advice_works_when_every_copy_is_removed(cluster):
    ledger(cluster)
    cluster.stop(*cluster.brokers)
    for name in cluster.brokers:
        remove(None, cluster.brokers[name].data)
        cluster.start(name)
    until(lambda: "the copies on dev, dev-2, dev-3 may have lost" in problems(cluster), "doctor to name the copies")

    def advice():
        said = cluster.json("shard", "info", "ledger")["advice"]
        return "leave one copy running" in said and said

    said = until(advice, "the advice")
    cluster.kill("dev-2", "dev-3")
    await_down(cluster, "dev-2", "dev-3")
    cluster.run(*said.split("`")[1].split()[1:])
    cluster.publish("ledger", ["after"], *cluster.via("dev"))
    assert cluster.read("ledger", *cluster.via("dev")) == ["after"]


def test_counts_and_lags_leave_out_the_offsets_that_an_accepted_loss_skips(cluster):
    survivor, *others = ledger(cluster)
    cluster.run("group", "poll", "ledger", "workers", "--ack")
    cluster.kill(*others)
    await_down(cluster, *others)
    cluster.run("shard", "promote", "ledger", "--accept-loss")
    cluster.publish("ledger", NEW, *cluster.via(survivor))
    assert cluster.json("stream", "info", "ledger", *cluster.via(survivor))["records"] == len(OLD + NEW)
    (group,) = cluster.json("group", "describe", "ledger", "workers", *cluster.via(survivor))["items"]
    assert group["lag"] == len(OLD + NEW) - 1


def test_a_new_leader_does_not_take_a_copy_that_is_down_for_empty(cluster):
    leader, *_ = ledger(cluster)
    cluster.publish("ledger", NEW)
    cluster.kill(leader)
    cluster.publish("ledger", ["after"], *cluster.via(cluster.others(leader)[0]))

    lags = []

    def has_lag():
        lags.extend(copy["lag_records"] for copy in cluster.json("shard", "info", "ledger")["lagging"])
        return any(lags)

    until(has_lag, "the lag to be reported")
    assert max(lags) < len(OLD)
