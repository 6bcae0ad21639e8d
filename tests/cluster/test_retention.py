"""Retention and purges hold on every copy, wherever a shard goes, and leave the state of commits alone."""

import os
import subprocess
import time

import pytest

from cluster.backups import restart_from_backup
from rig.processes import ROOT
from rig.waiting import nothing, until

MIB = 1 << 20
DAY = 24 * 3600
RELEASED = ROOT / "tests/compat/released/c56c73d/data.tar.gz"


def lines(megabytes):
    return [f"{number:06}" + "x" * 9_994 for number in range(megabytes * 100)]


def offsets(cluster, stream):
    return cluster.read(stream, "--format", "%o\\n")


def larger_than(limit, cluster, *streams):
    """The copies whose segments take more than `limit` bytes."""

    def size(name, stream):
        try:
            return sum(segment.stat().st_size for segment in cluster.brokers[name].segments(stream))
        except FileNotFoundError:
            return limit + 1

    return [(name, stream) for name in cluster.brokers for stream in streams if size(name, stream) > limit]


def test_removed_records_never_return_and_every_copy_frees_its_disk(cluster):
    streams = "purged", "sized"
    for stream in streams:
        cluster.create_stream(name=stream)
        cluster.make_leader("dev", stream)
        cluster.publish(stream, lines(12))
    # The follower that misses the removal holds every record, so it may lead without copying anything.
    until(lambda: len(larger_than(12_000_000, cluster, *streams)) >= 6, "every copy to hold the records")
    cluster.kill("dev-3")
    cluster.run("stream", "set", "sized", "--retention-size", "2MiB", "--yes")
    until(lambda: cluster.json("stream", "info", "sized")["size_bytes"] <= 4 * MIB, "the leader to apply the limit")
    cluster.run("stream", "set", "sized", "--retention-size", "default")
    kept = offsets(cluster, "sized")
    cluster.run("stream", "purge", "purged", "--yes", *cluster.via("dev-2"))
    cluster.kill("dev")
    cluster.start("dev-3")

    assert 200 <= len(kept) < 400
    for leader in "dev-3", "dev-2":
        for stream, expected in zip(streams, ([], kept), strict=True):
            until(lambda stream=stream: cluster.leader(stream) != "dev", "a failover")
            cluster.make_leader(leader, stream)
            assert offsets(cluster, stream) == expected
    cluster.start("dev")
    until(
        lambda: nothing(larger_than(4 * MIB, cluster, "sized") + larger_than(0.1 * MIB, cluster, "purged")),
        "free disks",
    )


def test_records_keep_their_age_on_a_broker_that_copied_them_later(cluster):
    cluster.run("stream", "create", "aged", "--replication", "1")
    cluster.publish("aged", ["old"])
    first = cluster.leader("aged")
    cluster.stop(first)
    (segment,) = cluster.brokers[first].segments("aged")
    times = segment.with_name("append.times")
    times.unlink(missing_ok=True)
    os.utime(segment, (time.time() - DAY,) * 2)
    cluster.start(first)
    until(lambda: times.exists(), "the record to be dated")
    cluster.publish("aged", ["new"])

    cluster.make_leader(cluster.others(first)[0], "aged")
    cluster.run("stream", "set", "aged", "--retention-age", "1h", "--yes")
    until(lambda: cluster.attempt("read", "aged").stdout == "new\n", "only the old record to expire")


def test_state_and_idempotency_keys_outlive_the_events_on_every_broker(start):
    cluster = start(4)
    cluster.run("stream", "create", "ledger", "--replication", "3", "--retention-size", "1MiB")

    def commit(line):
        return cluster.json("commit", "ledger", *line.split())["offset"]

    placed = "order-7 placed --put status=placed --once request-1"
    stroke = "page stroke --once request-2"
    first = {line: commit(line) for line in (placed, stroke)}
    paid = commit("order-7 paid --put status=paid --put hold=yes")
    commit("order-7 released --delete hold")
    commit("order-8 placed --put status=placed")
    commit("order-8 cancelled --delete status")
    last = commit("order-9 placed --put status=placed")
    cluster.publish("ledger", lines(12))
    until(lambda: nothing(larger_than(3 * MIB, cluster, "ledger")), "every copy to apply the limit")
    kept = offsets(cluster, "ledger")
    assert int(kept[0]) > last

    def check(expected):
        assert offsets(cluster, "ledger") == expected
        status = cluster.json("state", "get", "ledger", "order-7", "status")
        assert (status["value"], status["version"]) == ("paid", paid)
        for entity, key in ("order-7", "hold"), ("order-8", "status"):
            assert "no_entry" in cluster.attempt("state", "get", "ledger", entity, key, "--json").stderr
        assert {line: commit(line) for line in first} == first

    check(kept)
    leader = cluster.leader("ledger")
    cluster.kill(leader)
    until(lambda: cluster.leader("ledger") != leader, "a failover")
    check(kept)
    cluster.start(leader)

    cluster.run("stream", "purge", "ledger", "--yes")
    (newcomer,) = (name for name in cluster.brokers if not cluster.brokers[name].segments("ledger"))
    cluster.make_leader(newcomer, "ledger")
    check([])
    until(lambda: nothing(larger_than(0.1 * MIB, cluster, "ledger")), "every copy to free the purged records")

    cluster.stop(*cluster.brokers)
    for name in cluster.brokers:
        for snapshot in cluster.brokers[name].data.glob("streams/*/*/ledger@*/0/state"):
            snapshot.unlink()
        cluster.start(name)
    check([])


def test_an_upgrade_removes_nothing_until_confirmed_and_a_backup_then_has_the_state(start, backup, tmp_path):
    (tmp_path / "node").mkdir()
    subprocess.run(["tar", "-xzf", RELEASED, "-C", tmp_path / "node"], check=True)
    single = start(1)
    records, state = single.run("read", "slow"), single.run("state", "ls", "slow", "order-42", "--json")
    single.run("stream", "set", "slow", "--retention-age", "1s", "--yes")
    # This stream gets its first commit after the upgrade, so it needs no confirmation.
    single.run("commit", "events", "page", "stroke", "--once", "request-1")
    single.run("stream", "set", "events", "--retention-age", "1s", "--yes")
    until(lambda: nothing(single.run("read", "events")), "retention to pass")
    assert single.run("read", "slow") == records
    (finding,) = (row for row in single.json("doctor")["items"] if row["check"] == "retention")
    assert "default/slow" in finding["detail"]

    single.run(*finding["advice"].split("`")[-2].removeprefix("felixctl").split(), "--yes")
    until(lambda: nothing(single.run("read", "slow")), "the old events to go")
    assert "retention" not in single.run("doctor")
    single.run("backup", backup)
    restart_from_backup(single, backup)
    assert (single.run("read", "slow"), single.run("state", "ls", "slow", "order-42", "--json")) == ("", state)
    assert single.json("commit", "events", "page", "stroke", "--once", "request-1")["repeated"]


@pytest.mark.long
@pytest.mark.parametrize("later", ["compact_delete", "delete"])
def test_followers_free_a_purged_stream_with_state_that_was_compacted_to_its_end(cluster, later):
    cluster.create_stream(name="ledger", cleanup="compact")
    cluster.run("commit", "ledger", "order-7", "paid", "--put", "status=paid")
    cluster.publish("ledger", lines(2))
    until(lambda: len(larger_than(MIB, cluster, "ledger")) >= 3, "every copy to hold the records")
    manifests = [
        cluster.brokers[name].segments("ledger")[0].with_name("compacted.manifest") for name in cluster.brokers
    ]
    until(lambda: nothing([path for path in manifests if not path.exists()]), "every copy to be compacted")
    cluster.run("stream", "set", "ledger", "--cleanup", later, "--yes")
    until(lambda: cluster.attempt("stream", "purge", "ledger", "--yes").returncode == 0, "the purge")
    until(lambda: nothing(larger_than(0.1 * MIB, cluster, "ledger")), "every copy to free the purged records")
    assert cluster.run("state", "get", "ledger", "order-7", "status").strip() == "paid"


@pytest.mark.long
def test_retention_frees_full_disks_and_keeps_the_state(start):
    cluster = start(3, disk_mib=48)
    cluster.create_stream(name="ledger")
    cluster.run("commit", "ledger", "order-7", "paid", "--put", "status=paid")
    assert "storage_full" in cluster.attempt("pub", "ledger", timeout="20s", stdin="\n".join(lines(50))).stderr
    cluster.run("stream", "set", "ledger", "--retention-size", "8MiB", "--yes")
    until(lambda: nothing(larger_than(11 * MIB, cluster, "ledger")), "every copy to apply the limit")
    until(lambda: cluster.attempt("pub", "ledger", "new").returncode == 0, "writes to resume")
    assert cluster.run("state", "get", "ledger", "order-7", "status").strip() == "paid"
