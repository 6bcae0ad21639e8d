"""One wrong clock deletes nothing, and delivers no job early."""

import json
import os
import time

from cluster.retention import await_retention
from rig.faketime import Clock, clock_at
from rig.waiting import until

EIGHT_DAYS = 8 * 86400


def store_for_a_week(cluster, text):
    cluster.publish("ledger", [text])
    cluster.run("cache", "put", "logins", text, "kept", "--ttl", "7d")


def create(cluster):
    cluster.run("stream", "create", "ledger", "--retention-age", "7d")
    cluster.run("cache", "create", "logins", "--shards", "1")
    cluster.run("pub", "ledger", "early", "--in", "7d")
    store_for_a_week(cluster, "before")


def check_kept(cluster, *texts):
    await_retention(cluster, "dev")
    assert cluster.read("ledger") == [*texts]
    assert [cluster.run("cache", "get", "logins", text).strip() for text in texts] == ["kept"] * len(texts)


def await_problems(cluster, *expected):
    def found():
        findings = json.loads(cluster.attempt("doctor", "--json").stdout)["items"]
        return [(it["check"], it["problem"]["reason"]) for it in findings if it["problem"]]

    until(lambda: found() == [*expected], f"doctor to find {expected}")


def set_clock(cluster, clock, seconds):
    clock.set_ahead(seconds)
    until(lambda: abs(cluster.brokers["dev"].metric("felix_broker_clock_skew_seconds") - seconds) < 5, "the skew")


def backdate_segments(broker):
    """The kernel would date the files by the slow clock too."""
    for segment in broker.segments("ledger"):
        os.utime(segment, (time.time() - EIGHT_DAYS,) * 2)


def test_a_leader_whose_clock_is_fast_and_then_slow_uses_the_time_of_the_others(cluster):
    create(cluster)
    clock = Clock(cluster.home / "clock")
    clock.set_ahead(EIGHT_DAYS)
    cluster.stop("dev")
    cluster.start("dev", variables=clock.environment)
    await_problems(cluster, ("broker dev", "clock_off"))
    cluster.make_leader("dev", "ledger")
    cluster.make_leader("dev", "logins", "--cache")
    check_kept(cluster, "before")

    set_clock(cluster, clock, -EIGHT_DAYS)
    store_for_a_week(cluster, "slow")
    backdate_segments(cluster.brokers["dev"])
    await_retention(cluster, "dev")
    set_clock(cluster, clock, 0)
    check_kept(cluster, "before", "slow")
    await_problems(cluster)


def test_records_that_a_follower_stored_under_a_slow_clock_are_kept_when_it_restarts_and_leads(cluster):
    cluster.run("stream", "create", "ledger", "--retention-age", "7d")
    cluster.make_leader("dev-2", "ledger")
    cluster.stop("dev")
    cluster.start("dev", variables=clock_at(time.time() - EIGHT_DAYS))
    await_problems(cluster, ("broker dev", "clock_off"))
    cluster.publish("ledger", ["fresh"])
    follower = cluster.brokers["dev"]
    until(lambda: any(b"fresh" in it.read_bytes() for it in follower.segments("ledger")), "the follower's copy")
    cluster.stop("dev")
    backdate_segments(follower)
    cluster.start("dev")
    cluster.await_shards()
    cluster.make_leader("dev", "ledger")
    await_retention(cluster, "dev")
    assert cluster.read("ledger") == ["fresh"]


def test_a_backup_from_a_machine_with_a_slow_clock_counts_as_the_newest(cluster, backup):
    cluster.run("cluster", "backup", backup, "--keep", "1")
    [first] = backup.iterdir()
    cluster.environment |= clock_at(time.time() - 1200)
    cluster.run("cluster", "backup", backup, "--keep", "1")
    [second] = backup.iterdir()
    assert second.name > first.name


def test_a_single_node_waits_out_a_jump_of_its_clock_and_says_so(start, tmp_path):
    clock = Clock(tmp_path / "clock")
    single = start(1, variables=clock.environment)
    create(single)
    set_clock(single, clock, EIGHT_DAYS)
    await_problems(single, ("broker dev", "clock_jumped"))
    check_kept(single, "before")
