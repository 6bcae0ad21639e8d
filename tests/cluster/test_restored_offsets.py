"""A restored stream gives out no offset again, and the gap that it leaves misleads no reader and no count."""

import contextlib
import json

import confluent_kafka as kafka
import pytest

from cluster import disks
from cluster.backups import history_of, restart_from_backup
from cluster.open_transactions import begin, producer_of
from rig.kafka import share
from rig.kafka.wire import Wire
from rig.waiting import PATIENCE, nothing, until


@pytest.fixture(params=["whole node", "one stream"])
def restoring(request, backup):
    """Felix with the stream `jobs`, and a function that puts the backup in its place."""
    felix = request.getfixturevalue("single" if request.param == "whole node" else "cluster")
    felix.create_stream(name="jobs")

    def restore():
        if request.param == "whole node":
            return restart_from_backup(felix, backup)
        felix.delete_stream("jobs")
        felix.run("stream", "restore", "jobs", "--from", backup)
        until(lambda: len(felix.replicas("jobs")) == 3, "three copies")
        felix.await_shards()
        # The copies got the gap from their leader.
        return felix.make_leader(felix.others(felix.leader("jobs"))[0], "jobs")

    return felix, restore


def rows(felix, *options, stream="jobs"):
    return [json.loads(row) for row in felix.run("read", stream, "--json", *options).splitlines()]


def unfinished(felix):
    (shard,) = felix.json("group", "describe", "jobs", "workers")["items"]
    return shard["lag"] + shard["in_flight"] + shard["owed"]


def read_with_kafka(felix):
    """Returns the committed values, once the consumer has reached the end."""
    settings = {"bootstrap.servers": felix.kafka_bootstrap, "group.id": "g", "enable.partition.eof": True, "log_level": 0}
    with contextlib.closing(kafka.Consumer(settings)) as consumer:
        consumer.assign([kafka.TopicPartition("jobs", 0, kafka.OFFSET_BEGINNING)])
        values = []
        while not (message := consumer.poll(PATIENCE)).error():
            values.append(message.value().decode())
        assert message.error().code() == kafka.KafkaError._PARTITION_EOF
        return values


def test_offsets_and_versions_rise_across_restores(restoring, backup):
    felix, restore = restoring

    def commit():
        felix.run("commit", "jobs", "order", "event", "--put", "status=new")
        return rows(felix, "--last", 1)[0]["offset"]

    kept = commit()
    felix.run("backup", backup)
    given = max(commit() for _ in range(3))
    for _ in range(2):
        restore()
        assert [it["offset"] for it in rows(felix)] == [kept]
        assert felix.attempt("commit", "jobs", "order", "late", "--expected-offset", kept + 1).returncode != 0
        earlier, given = given, commit()
        assert earlier < given < 2**53
        assert felix.attempt("commit", "jobs", "order", "late", "--if", f"status={earlier}").returncode != 0


def test_a_claim_from_before_a_restore_settles_no_new_job(restoring, backup):
    felix, restore = restoring
    felix.publish("jobs", ["done", "waiting"])
    felix.run("group", "poll", "jobs", "workers", "--max", 1, "--ack")
    felix.run("backup", backup)
    felix.publish("jobs", ["lost"])
    assert felix.run("group", "poll", "jobs", "workers", "--max", 2).split() == ["waiting", "lost"]
    claim = f"{rows(felix)[-1]['offset']}:1"

    restore()
    assert unfinished(felix) == 1
    felix.publish("jobs", ["new"])
    assert unfinished(felix) == 2
    for value in "waiting", "new":
        assert felix.run("group", "poll", "jobs", "workers", "--max", 1).split() == [value]
    felix.attempt("group", "ack", "jobs", "workers", claim)
    assert unfinished(felix) == 2
    felix.run("group", "ack", "jobs", "workers", *(it["offset"] for it in rows(felix, "--last", 2)))
    assert unfinished(felix) == 0


@pytest.mark.parametrize("has_aborted", [False, True])
def test_every_kind_of_reader_crosses_the_gap(restoring, backup, has_aborted):
    felix, restore = restoring
    felix.publish("jobs", ["a", "b"])
    if has_aborted:
        producer = producer_of(felix.kafka_bootstrap, "aborts")
        begin(producer, "jobs", [("key", "aborted")])
        producer.abort_transaction(PATIENCE)
    felix.run("backup", backup)

    restore()
    for values in ["a", "b"], ["a", "b", "c"]:
        if "c" in values:
            felix.publish("jobs", ["c"])
        assert felix.read("jobs") == read_with_kafka(felix) == values
        assert felix.run("read", "jobs", "--last", 2).split() == values[-2:]
        assert felix.run("sub", "jobs", "--from", "earliest", "--count", len(values)).split() == values
        assert felix.json("stream", "info", "jobs")["records"] == len(values)
    with Wire(felix) as wire:
        share.prepare(wire, "sharers", auto_offset_reset="earliest")
        assert [it[1] for it in share.ShareMember(wire, "sharers", "jobs").join().take(3)] == [b"a", b"b", b"c"]


def test_a_reader_that_was_past_the_backup_is_told_and_misses_no_new_record(single, backup):
    single.create_stream(name="jobs")
    single.publish("jobs", ["kept"])
    single.run("backup", backup)
    single.publish("jobs", ["lost", "lost"])
    seen = json.loads(single.run("sub", "jobs", "--last", 1, "--count", 1, "--json"))

    restart_from_backup(single, backup)
    single.publish("jobs", ["new"])
    assert single.run("read", "jobs", "--from", seen["offset"] + 1).split() == ["new"]
    resumed = single.attempt("sub", "jobs", "--shard", 0, "--from", seen["position"], "--count", 1)
    assert resumed.stdout == "new\n" and "continuing at offset 1 instead of 3" in resumed.stderr


def test_no_count_includes_the_gaps_of_repeated_restores(single, tmp_path):
    single.create_stream(name="jobs")
    single.publish("jobs", ["first"])
    single.run("group", "poll", "jobs", "workers", "--ack")
    for name in "second", "third":
        single.run("backup", tmp_path / name)
        restart_from_backup(single, tmp_path / name)
        single.publish("jobs", [name])
    assert single.json("stream", "info", "jobs")["records"] == 3

    single.run("stream", "purge", "jobs", "--yes")
    single.publish("jobs", ["fourth"])
    assert "removed an unknown number of records" in single.attempt("group", "poll", "jobs", "workers").stderr


def test_history_holds_the_records_on_both_sides_of_the_gap(single, backup):
    def await_upload():
        end = rows(single, "--last", 1, stream="events")[0]["offset"]
        until(lambda: nothing(history_of(single)["local_start"] <= end), "the records to leave the disk")

    single.run("history", "set", single.home / "store")
    single.run("stream", "create", "first", "--history", "--local-retention", "1s")
    values = list(disks.records(20))
    single.publish("first", values[:10])
    single.run("backup", backup)
    single.run("stream", "restore", "first", "--from", backup, "--as", "events")
    single.publish("events", values[10:])
    await_upload()

    single.stop_all()
    single.start_all()
    assert single.read("events") == values
    assert single.run("read", "events", "--last", 12).split() == values[-12:]
    single.run("history", "verify", "events")
