"""While each record is intact on some replica, the shard is served and every copy is repaired without an operator."""

import shutil

import pytest

from cluster.flips import flip
from rig.cluster import USUAL
from rig.waiting import nothing, until

RECORDS = [f"record-{number:02}" for number in range(6)]


def fill(cluster, stream):
    cluster.create_stream(name=stream, sync="on_commit")
    for record in RECORDS:
        cluster.publish(stream, [record])
    until(lambda: len(set(cluster.replicas(stream))) <= 1, "the replicas to be equal")


def damage(cluster, broker, stream, record):
    (segment,) = cluster.brokers[broker].segments(stream)
    flip(segment, segment.read_bytes().index(record.encode()))


def kill_all(cluster):
    cluster.kill(*cluster.brokers)
    for broker in cluster.brokers.values():
        broker.remove_write_ahead()


def assert_served_and_repaired(cluster, stream):
    follower = cluster.others(cluster.leader(stream))[0]

    def refusal():
        result = cluster.attempt("read", stream, *cluster.via(follower))
        return result.stdout.split() != RECORDS and f"status {result.returncode}"

    until(lambda: nothing(refusal()), f"{stream} to be served")
    cluster.publish(stream, ["later"], *cluster.via(follower))
    for name in cluster.brokers:
        cluster.make_leader(name, stream)
        assert cluster.read(stream) == [*RECORDS, "later"]
    until(lambda: len(set(cluster.replicas(stream))) <= 1, "the replicas to be equal")


def test_a_follower_with_a_flipped_bit_takes_over(start):
    cluster = start(3, failure_timeout=USUAL)
    for stream in ("moved", "killed"):
        fill(cluster, stream)
        cluster.make_leader("dev", stream)
    damage(cluster, "dev-2", "moved", RECORDS[2])
    cluster.make_leader("dev-2", "moved")
    assert cluster.read("moved") == RECORDS

    damage(cluster, "dev-2", "killed", RECORDS[2])
    damage(cluster, "dev-3", "killed", RECORDS[4])
    cluster.kill("dev")
    until(lambda: cluster.leader("killed") != "dev", "a new leader")
    assert cluster.read("killed", *cluster.via("dev-2")) == RECORDS
    cluster.start("dev")
    for stream in ("moved", "killed"):
        assert_served_and_repaired(cluster, stream)


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
def test_copies_that_are_damaged_in_different_records_repair_each_other(cluster, is_running):
    for stream in ("two", "three"):
        fill(cluster, stream)
    leader = cluster.leader("two")
    if not is_running:
        kill_all(cluster)
    for name, record in zip([leader, cluster.others(leader)[0]], RECORDS[1:], strict=False):
        damage(cluster, name, "two", record)
    for name, record in zip(cluster.brokers, RECORDS[3:], strict=True):
        damage(cluster, name, "three", record)
    if not is_running:
        for name in cluster.brokers:
            cluster.start(name)
    for stream in ("two", "three"):
        assert_served_and_repaired(cluster, stream)


def test_two_damaged_copies_wait_for_the_one_that_has_the_record(start):
    cluster = start(3, failure_timeout=USUAL)
    fill(cluster, "payments")
    kill_all(cluster)
    for name in ("dev", "dev-2"):
        damage(cluster, name, "payments", RECORDS[2])
        cluster.start(name)
    assert cluster.attempt("read", "payments", *cluster.via("dev"), timeout="3s").returncode != 0
    cluster.start("dev-3")
    assert_served_and_repaired(cluster, "payments")


def test_files_that_are_removed_from_one_broker_are_copied_again(start):
    # A small disk has small segments.
    cluster = start(3, disk_mib=64)
    cluster.create_stream(name="oldest")
    large = [record.ljust(900_000, "x") for record in RECORDS]
    cluster.publish("oldest", large)
    for stream in ("idle", "shrinking"):
        fill(cluster, stream)
    for stream in ("oldest", "shrinking"):
        cluster.make_leader("dev", stream)
    cluster.make_leader("dev-2", "idle")
    until(lambda: list(cluster.brokers["dev"].data.glob("streams/*/*/oldest@*/0/data/first.0")), "the marker")
    oldest, *later = cluster.brokers["dev"].segments("oldest")
    assert later

    oldest.unlink()
    for stream in ("idle", "shrinking"):
        shutil.rmtree(cluster.brokers["dev"].segments(stream)[0].parents[2])
    for identity in cluster.brokers["dev"].data.glob("identity.json*"):
        identity.unlink()
    cluster.run("stream", "set", "shrinking", "--replication", "1")

    until(lambda: oldest.exists() and cluster.brokers["dev"].segments("idle"), "the copies to be rebuilt")
    until(lambda: len(cluster.json("shard", "info", "shrinking")["replicas"]) <= 1, "one copy")
    until(lambda: (cluster.brokers["dev"].data / "identity.json.spare").exists(), "the identity")
    cluster.kill("dev")
    (cluster.brokers["dev"].data / "identity.json").unlink()
    cluster.start("dev")
    cluster.run("doctor", "--wait")
    for stream, records in (("oldest", large), ("idle", RECORDS)):
        cluster.make_leader("dev", stream)
        assert cluster.read(stream) == records
    assert cluster.read("shrinking") == RECORDS
