"""A full disk refuses new records and nothing else."""

import contextlib
import os
import re

import confluent_kafka as kafka
import pytest

from cluster.disks import (
    DISK_MIB,
    MIB,
    eventually,
    fill_to_the_last_byte,
    fill_with_records,
    records,
    stored_bytes,
    wait_until_full,
)
from rig.waiting import nothing, until

WRITES = [
    ["pub", "orders", "new"],
    ["pub", "orders", "new", "--in", "1h"],
    ["schedule", "add", "orders", "nightly", "new", "--cron", "@daily"],
    ["commit", "accounts", "ann", "paid", "--put", "status=paid"],
    ["cache", "put", "keys", "new", "value"],
    ["counter", "add", "keys", "hits"],
]


def wait_for_record(cluster, value, *names):
    def is_behind(name):
        with contextlib.suppress(FileNotFoundError):
            return not any(value.encode() in path.read_bytes() for path in cluster.brokers[name].segments("orders"))
        return True

    until(lambda: nothing([name for name in names if is_behind(name)]), "the copies to catch up")


def kafka_settings(cluster):
    return {"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 2}


def check_refused(cluster, *command):
    """Clients wait for room until their timeout, so it is short. A busy machine may need several tries."""

    def is_refused():
        result = cluster.attempt(*command, timeout="2s")
        assert result.returncode, command
        return "storage_full" in result.stderr

    until(is_refused, f"the refusal of {command}")


def check_refusals(cluster, *via):
    for command in WRITES:
        check_refused(cluster, *command, *via)
    errors = []
    producer = kafka.Producer(kafka_settings(cluster) | {"retries": 0})
    producer.produce("orders", "new", on_delivery=lambda error, _: errors.append(error and error.code()))
    producer.flush(60)
    assert errors == [kafka.KafkaError.KAFKA_STORAGE_ERROR]


def check_consumers(cluster, stored, turn):
    """Reads everything, and moves a native and a Kafka group on to their record number `turn`."""
    assert eventually(cluster, "read", "orders", "--from", "earliest").splitlines() == stored
    assert stored[turn] in eventually(cluster, "group", "poll", "orders", "billing", "--ack", "--wait", "5s")
    consumer = kafka.Consumer(kafka_settings(cluster) | {"group.id": "audit"})
    consumer.commit(offsets=[kafka.TopicPartition("orders", 0, turn + 1)], asynchronous=False)
    assert consumer.committed([kafka.TopicPartition("orders", 0)], 60)[0].offset == turn + 1
    consumer.close()
    assert eventually(cluster, "cache", "get", "keys", f"old-{turn}").strip() == "value"
    cluster.run("cache", "rm", "keys", f"old-{turn}")


@pytest.fixture
def small(start):
    """Three brokers on small disks, with two streams and a cache."""
    return with_content(start(3, disk_mib=DISK_MIB))


def with_content(cluster):
    for stream in ("orders", "accounts"):
        cluster.create_stream(name=stream)
    cluster.create_cache(name="keys")
    for turn in range(3):
        cluster.run("cache", "put", "keys", f"old-{turn}", "value")
    return cluster


def test_full_disks_refuse_only_new_records_until_retention_frees_them(small):
    stored = fill_with_records(small, "orders")
    before = small.json("shard", "info", "orders")["generation"]
    check_refusals(small, *small.via(small.others(small.leader("orders"))[0]))
    check_consumers(small, stored, 0)
    # A leader that fills a moment before the others may hand over once.
    assert small.json("shard", "info", "orders")["generation"] <= before + 1

    leader = small.leader("orders")
    small.kill(leader)
    check_consumers(small, stored, 1)
    small.kill(*small.others(leader))
    for name in small.brokers:
        fill_to_the_last_byte(small.brokers[name].data)
        small.start(name)
    check_consumers(small, stored, 2)
    check_refusals(small)

    small.run("stream", "set", "orders", "--retention-size", "8MiB", "--yes")
    until(
        lambda: nothing([n for n in small.brokers if stored_bytes(small, n, "streams/*/*/orders") > 12 * MIB]),
        "retention",
    )
    for command in WRITES:
        eventually(small, *command)
    assert stored[-1] in small.read("orders")


def test_a_single_broker_on_a_full_disk_serves_consumers_and_frees_space(small_single):
    node = with_content(small_single)
    stored = fill_with_records(node, "orders")
    check_refusals(node)
    check_consumers(node, stored, 0)
    node.kill("dev")
    node.start("dev")
    check_consumers(node, stored, 1)
    node.run("stream", "set", "orders", "--retention-size", "16MiB", "--yes")
    eventually(node, "pub", "orders", "after retention")

    fill_to_the_last_byte(node.data)
    wait_until_full(node, "dev")
    node.kill("dev")
    fill_to_the_last_byte(node.data)
    node.start("dev")
    check_refusals(node)
    node.run("stream", "purge", "orders", "--yes")
    eventually(node, "pub", "orders", "after the purge")
    assert node.read("orders") == ["after the purge"]

    # These two commands need the control plane to write.
    for free in (["set", "orders", "--retention-size", "1MiB", "--yes"], ["rm", "orders", "--yes"]):
        node.run("stream", "set", "orders", "--retention-size", "16MiB", "--yes")
        node.publish("orders", records(300))
        foreign = node.data / "foreign"
        size = foreign.stat().st_size
        fill_to_the_last_byte(node.data)
        node.run("stream", *free)
        until(lambda: stored_bytes(node, "dev", "streams/*/*/orders") <= 2 * MIB, "the freed space")
        os.truncate(foreign, size)


@pytest.mark.long
def test_an_idempotent_producer_that_waited_in_vain_names_the_full_disk(small):
    fill_with_records(small, "orders")
    check_refused(small, "pub", "orders", "new", "--idempotent")


def test_purge_and_deletion_free_disks_that_another_program_filled(small):
    for free in (["stream", "purge", "orders", "--yes"], ["stream", "rm", "orders", "--yes"]):
        stored = [*records(1_000), f"the last before {free[1]}"]
        small.publish("orders", stored)
        wait_for_record(small, stored[-1], *small.brokers)
        for name in small.brokers:
            fill_to_the_last_byte(small.brokers[name].data)
        wait_until_full(small, *small.brokers)
        check_refused(small, "pub", "accounts", "refused")
        assert small.read("orders") == stored
        small.run(*free)
        eventually(small, "pub", "accounts", "taken")
        for name in small.brokers:
            (small.brokers[name].data / "foreign").unlink()
    assert small.read("accounts") == ["taken", "taken"]


@pytest.mark.long
def test_deleting_keys_frees_disks_that_a_cache_filled(small):
    keys = []
    while not (result := small.attempt("cache", "put", "keys", f"key-{len(keys)}", stdin="x" * 1_000_000)).returncode:
        keys.append(f"key-{len(keys)}")
    assert "storage_full" in result.stderr, result.stderr
    for key in keys[::4]:
        small.run("cache", "rm", "keys", key)
    eventually(small, "cache", "put", "keys", "new", "value")
    assert small.run("cache", "get", "keys", keys[1]).strip() == "x" * 1_000_000


@pytest.mark.long
def test_a_full_follower_of_a_cache_catches_up_once_keys_are_deleted(small):
    full = small.others(small.json("shard", "info", "keys", "--cache")["leader"])[0]
    (small.brokers[full].data / "foreign").write_bytes(bytes(20 * MIB))
    for number in range(30):
        assert not small.attempt(
            "cache", "put", "keys", f"key-{number}", timeout="60s", stdin="x" * 1_000_000
        ).returncode
    # The six keys that stay do not fit beside the follower's log.
    for number in range(6, 30):
        small.run("cache", "rm", "keys", f"key-{number}")
    until(lambda: 6_000_000 < stored_bytes(small, full, "caches/*/*/keys") < 15 * MIB, f"{full} to get the copy")
    small.run("shard", "move", "keys", "--cache", "--to", full, "--wait")
    assert re.findall(r"key-\d+", small.run("cache", "ls-keys", "keys")) == [f"key-{number}" for number in range(6)]


@pytest.mark.parametrize("role", [pytest.param("leader", marks=pytest.mark.long), "follower"])
def test_one_full_broker_stops_no_write_and_catches_up_once_retention_frees_its_disk(small, role):
    leader = small.leader("orders")
    full = leader if role == "leader" else small.others(leader)[0]
    (small.brokers[full].data / "foreign").write_bytes(bytes(20 * MIB))
    stored = records(3_000)
    # In small steps, so that the leader hands over before it has used up its margin.
    for first in range(0, len(stored), 100):
        small.publish("orders", stored[first : first + 100])
        if "is full" in small.log(full):
            until(lambda: small.leader("orders") != full, "another leader")
    assert stored_bytes(small, full, "streams/*/*/orders") < 10_000 * len(stored)
    assert small.read("orders") == stored

    small.run("stream", "set", "orders", "--retention-size", "4MiB", "--yes")
    small.publish("orders", ["the last record"])
    wait_for_record(small, "the last record", full)
    until(lambda: stored_bytes(small, full, "streams/*/*/orders") <= 8 * MIB, f"{full} to free its disk")
    small.kill(small.others(full)[0])
    eventually(small, "pub", "orders", "after", "--idempotent")
    assert small.read("orders")[-3:] == [stored[-1], "the last record", "after"]
