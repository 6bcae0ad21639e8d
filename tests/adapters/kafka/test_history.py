"""History in a directory store, as Kafka clients and operators see it."""

from __future__ import annotations

import glob
import json
import os
import pathlib
import shutil

import pytest

from adapters.kafka.brokers import DEFAULT, OK, SET, connect, create, set_history_store, shown
from adapters.kafka.clients.rows import fresh
from rig.cluster import USUAL, Cluster
from rig.kafka import protocol
from rig.kafka.protocol import Partition
from rig.processes import end
from rig.waiting import until

pytestmark = pytest.mark.quick

INVALID_CONFIG, STORAGE_ERROR = {"error": 40}, 56
EARLIEST, EARLIEST_LOCAL, LAST_UPLOADED = -2, -4, -5
HISTORY = {"remote.storage.enable": "true", "local.retention.ms": "1000"}


def encryption(directory: pathlib.Path) -> dict[str, str]:
    """The variables of brokers that encrypt their history."""
    (directory / "keys").write_text(os.urandom(32).hex())
    return {"FELIX_HISTORY_KEY_FILE": str(directory / "keys")}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Three brokers with a store. Clients enter at the last one."""
    home = tmp_path_factory.mktemp("history")
    with Cluster(home, 3, variables=encryption(home)) as cluster:
        set_history_store(cluster)
        yield cluster.through("dev-3")


def store(node: Cluster) -> pathlib.Path:
    return node.home / "history"


def warns(node: Cluster, words: str, *arguments: str) -> None:
    """Runs felixctl until it has printed these words on standard error."""
    name = fresh("felixctl")
    process = node.spawn(name, ["felixctl", *arguments])
    until(lambda: words in node.log(name), words)
    end(process)


def items(node: Cluster, *arguments: str) -> list[dict]:
    return json.loads(node.attempt(*arguments, "--json", timeout="60s").stdout)["items"]


def finding(node: Cluster, words: str) -> dict:
    """Waits until the doctor says these words about history."""

    def found() -> list[dict]:
        return [one for one in items(node, "doctor") if one["check"] == "history" and words in one["detail"]]

    return until(found, f"the doctor to say {words!r}")[0]


def leader(node: Cluster, log: Partition) -> str:
    return node.assignments(log.topic)[0]["leader"]


def move_leader(node: Cluster, log: Partition) -> None:
    """The next leader has none of the topic's records in memory."""
    node.make_leader(node.others(leader(node, log))[0], log.topic, "--shard", "0")


def objects(node: Cluster, log: Partition, kind: str) -> list[pathlib.Path]:
    # Unlike Path.glob, this tolerates a directory that a broker removes meanwhile.
    return [store(node) / name for name in glob.glob(f"dev/default/{log.topic}@*/0/*.{kind}", root_dir=store(node))]


def upload(log: Partition, value: bytes, time: int) -> int:
    """Appends a record, and waits until it has left the disk. Freeing a small record would not be worth a copy."""
    response = log.produce(protocol.batch([(time, value.ljust(100_000))]))
    assert response["error"] == 0, response
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > response["offset"])
    return int(response["offset"])


def test_history_is_refused_until_an_empty_store_is_named(cluster):
    assert connect(cluster, fresh("topic")).create(replicas=-1, configs=HISTORY) == INVALID_CONFIG
    assert "felixctl history set" in cluster.attempt("stream", "set", "orders", "--history").stderr
    assert "not empty" in cluster.attempt("history", "set", str(cluster.data)).stderr
    assert not (cluster.data / "owner").exists() and cluster.attempt("history", "status").returncode == 3


def test_kafka_and_felixctl_change_the_same_settings(node):
    log = create(node, HISTORY)
    assert [shown(log, name) for name in HISTORY] == [(value, SET) for value in HISTORY.values()]
    assert log.list_offsets(LAST_UPLOADED)["offset"] == -1
    node.run("stream", "set", log.topic, "--history=false", "--local-retention-size", "1MiB")
    assert [shown(log, name) for name in HISTORY] == [("false", DEFAULT), ("1000", SET)]
    assert shown(log, "local.retention.bytes") == ("1048576", SET)
    assert log.alter("cleanup.policy", "compact") == INVALID_CONFIG
    assert log.alter("remote.storage.enable", "true") == log.alter("local.retention.ms", "-2") == OK
    info = node.json("stream", "info", log.topic)
    assert (info["history"], info["local_retention_seconds"], info["remote_bytes"]) == (True, 6 * 3600, 0)


def test_a_setting_that_history_cannot_obey_is_refused(node):
    log = create(node, HISTORY | {"retention.bytes": "1000000"})
    for name, value in ("local.retention.bytes", "1000001"), ("local.retention.ms", "-3"), ("remote.log.copy.disable", "true"):
        assert log.alter(name, value) == INVALID_CONFIG, name
    assert log.alter("local.retention.ms", "60000") == OK
    assert log.alter("retention.ms", "1000") == INVALID_CONFIG


def test_a_reader_may_only_see_where_its_records_are(node):
    topic = create(node, HISTORY).topic
    permission = f"stream.subscribe:stream:dev/default/{topic}"
    token = node.run("token", "mint", "--data-dir", str(node.data), "--permission", permission).strip()
    allowed = [("status", topic)]
    refused = [("status", "orders"), ("status",), ("verify", topic), ("resume", "--store", store(node), "--yes")]
    statuses = [node.attempt("history", *words, "--token", token).returncode for words in allowed + refused]
    assert statuses == [0, 4, 4, 4, 4], statuses


def test_the_largest_batch_is_fetched_from_the_disk_and_from_the_store(node):
    log = create(node, {"max.message.bytes": str(15 << 20)})
    assert log.produce(protocol.batch([(1000, bytes((15 << 20) - 100))]))["error"] == 0
    (offset,) = until(log.offsets)
    node.run("stream", "set", log.topic, "--history", "--local-retention", "1s")
    move_leader(node, log)
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > offset)
    assert until(log.offsets) == [offset]


def test_a_missing_object_stops_readers_until_an_operator_skips_it(node):
    log = create(node, HISTORY)
    lost = upload(log, b"lost", 1000)
    (piece,) = objects(node, log, "piece")
    kept = upload(log, b"kept", 2000)
    move_leader(node, log)
    # A leader that still had the record would upload it again.
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > kept)
    piece.unlink()
    until(lambda: log.fetch(lost)["error"] == STORAGE_ERROR)
    assert log.list_offsets(EARLIEST)["offset"] <= lost and log.list_offsets(1000)["error"] == STORAGE_ERROR
    assert "history skip" in finding(node, piece.name)["advice"]
    verified = node.attempt("history", "verify", timeout="60s")
    assert verified.returncode == 1 and piece.name in verified.stdout, verified
    assert node.attempt("history", "skip", log.topic).returncode == 2
    (skipped,) = items(node, "history", "skip", log.topic, "--yes")
    assert skipped["skipped_from"] <= lost < skipped["continues_at"] <= kept
    assert until(log.offsets) == [kept] and node.attempt("history", "verify", timeout="60s").returncode == 0


def test_while_the_store_hangs_fetches_and_lookups_by_time_fail_and_skip_nothing(node):
    log = create(node, HISTORY)
    offset = upload(log, b"old", 1000)
    (piece,) = objects(node, log, "piece")
    move_leader(node, log)
    # The new leader may still have the record, and would keep it while the store hangs.
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > offset)
    aside, pipe = node.home / "piece", node.home / "pipe"
    os.mkfifo(pipe)
    piece.rename(aside)
    # Opening a pipe blocks until it has a writer.
    piece.symlink_to(pipe)
    try:
        log.wire.socket.settimeout(60)
        assert log.list_offsets(1000)["error"] == STORAGE_ERROR
        # This fetch does not wait for its own read to fail.
        assert log.fetch(offset)["error"] == STORAGE_ERROR
        assert log.list_offsets(EARLIEST)["offset"] <= offset
        for command in ("read", "sub"):
            warns(node, f"history of {log.topic}: the store fails", command, log.topic, "--from", "earliest")
    finally:
        aside.replace(piece)
    try:
        assert until(log.offsets) == [offset] and log.list_offsets(1000)["offset"] == offset
    finally:
        os.close(os.open(pipe, os.O_RDWR))


def test_only_a_deleted_streams_objects_are_removed_and_only_under_the_right_owner(node):
    log = create(node, HISTORY)
    log.produce(protocol.batch([(1, b"value")]))
    until(lambda: log.list_offsets(LAST_UPLOADED)["offset"] >= 0)
    stranger, owner = store(node) / "dev/default/forgotten@1/0/piece", store(node) / "owner"
    stranger.parent.mkdir(parents=True)
    stranger.write_text("records")
    assert finding(node, "dev/default/forgotten@1/")["status"] == "warning"
    ours = owner.read_text()
    owner.write_text("0" * 32)
    assert finding(node, "cannot use the store")["status"] == "problem"
    assert "not this cluster's" in node.attempt("history", "set", store(node)).stderr
    owner.write_text(ours)
    node.run("stream", "rm", log.topic, "--yes")
    until(lambda: not objects(node, log, "*"))
    assert stranger.exists()
    shutil.rmtree(stranger.parents[1])


def test_a_new_leader_serves_encrypted_history_and_a_broker_without_the_key_is_named(start, tmp_path):
    node = start(3, variables=encryption(tmp_path), failure_timeout=USUAL).through("dev-3")
    set_history_store(node)
    log = create(node, HISTORY)
    offset = upload(log, b"in the store", 1000)
    assert log.list_offsets(LAST_UPLOADED)["offset"] >= offset >= log.list_offsets(EARLIEST)["offset"]
    (status,) = items(node, "history", "status", log.topic)
    assert status["remote_bytes"] > 0 and status["waiting_bytes"] == 0 and status["problem"] is None, status
    streams = items(node, "history", "status")
    assert all(sum(one[field] for one in streams) for field in ("local_bytes", "remote_bytes")), streams
    assert not any(b"in the store" in piece.read_bytes() for piece in objects(node, log, "piece"))
    victim = leader(node, log)
    node.kill(victim)
    until(lambda: leader(node, log) != victim, "a new leader")
    log = connect(node.through(node.others(victim)[0]), log.topic)
    # A fetch that does not wait is empty until the download ends.
    assert until(log.offsets) == [offset]
    by_time = log.list_offsets(1000)
    assert (by_time["error"], by_time["offset"]) == (0, offset), by_time
    assert "in the store" in node.run("read", log.topic)
    node.whole.variables = {}
    node.start(victim)
    assert victim in finding(node, "lacks the history key")["detail"]
