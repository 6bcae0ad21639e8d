"""Checks history in a directory store, as Kafka clients and operators see it. Needs only Python.

python tests/kafka/history.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import pathlib
import signal
import subprocess
import sys
from collections.abc import Iterator

import harness
import protocol
from clients.rows import PATIENCE, fresh, until
from dev import is_running
from harness import check
from node import scratch
from protocol import Partition
from restartable import Machine
from restarts import connect
from robot import Wire
from topics import DEFAULT, OK, SET, create, shown

INVALID_CONFIG, STORAGE_ERROR = {"error": 40}, 56
EARLIEST, EARLIEST_LOCAL, LAST_UPLOADED = -2, -4, -5
HISTORY = {"remote.storage.enable": "true", "local.retention.ms": "1000"}


class Cluster(Machine):
    """Brokers that encrypt their history."""

    def __init__(self, directory: pathlib.Path) -> None:
        (directory / "keys").write_text(os.urandom(32).hex())
        self.store, self.variables = directory / "store", {"FELIX_HISTORY_KEY_FILE": str(directory / "keys")}
        super().__init__(directory)

    def home(self) -> dict[str, str]:
        return {"XDG_CONFIG_HOME": f"{self.directory}/config"}

    def attempt(self, *arguments: str) -> subprocess.CompletedProcess:
        return subprocess.run([f"{sys.argv[1]}/felixctl", *arguments], env=self.home(), text=True, capture_output=True)

    def warns(self, words: str, *arguments: str) -> None:
        """Runs felixctl until it has printed these words on standard error."""
        log = self.directory / "warnings"
        with log.open("w") as file, subprocess.Popen([f"{sys.argv[1]}/felixctl", *arguments], env=self.home(), stderr=file) as run:
            try:
                until(lambda: words in log.read_text())
            finally:
                run.kill()

    def items(self, *arguments: str) -> list[dict]:
        return json.loads(self.attempt(*arguments, "--json").stdout)["items"]

    def finding(self, words: str) -> dict:
        """Waits until the doctor says these words about history."""
        found = lambda: [one for one in self.items("doctor") if one["check"] == "history" and words in one["detail"]]  # noqa: E731
        return until(found)[0]

    def topic(self) -> Partition:
        self.felixctl("history", "set", str(self.store))
        return create(self, HISTORY)

    def move_leader(self, log: Partition) -> None:
        """The next leader has none of the topic's records in memory."""
        successor = next(node.name for node in self.nodes if node.name != self.node.leader(log.topic))
        self.felixctl("shard", "move", log.topic, "--shard", "0", "--to", successor, "--wait", stderr=subprocess.DEVNULL)

    def objects(self, log: Partition, kind: str) -> list[pathlib.Path]:
        # Unlike Path.glob, this tolerates a directory that a broker removes meanwhile.
        return [self.store / name for name in glob.glob(f"dev/default/{log.topic}@*/0/*.{kind}", root_dir=self.store)]


def upload(log: Partition, value: bytes, time: int) -> int:
    """Appends a record, and waits until it has left the disk. Freeing a small record would not be worth a copy."""
    response = log.produce(protocol.batch([(time, value.ljust(100_000))]))
    assert response["error"] == 0, response
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > response["offset"])
    return int(response["offset"])


@check
def history_is_refused_until_an_empty_store_is_named(cluster: Cluster) -> None:
    assert connect(cluster, fresh("topic")).create(replicas=-1, configs=HISTORY) == INVALID_CONFIG
    assert "felixctl history set" in cluster.attempt("stream", "set", "orders", "--history").stderr
    assert "not empty" in cluster.attempt("history", "set", str(cluster.data)).stderr
    assert not (cluster.data / "owner").exists() and cluster.attempt("history", "status").returncode == 3


@check
def kafka_and_felixctl_change_the_same_settings(cluster: Cluster) -> None:
    log = cluster.topic()
    assert [shown(log, name) for name in HISTORY] == [(value, SET) for value in HISTORY.values()]
    assert log.list_offsets(LAST_UPLOADED)["offset"] == -1
    cluster.felixctl("stream", "set", log.topic, "--history=false", "--local-retention-size", "1MiB")
    assert [shown(log, name) for name in HISTORY] == [("false", DEFAULT), ("1000", SET)]
    assert shown(log, "local.retention.bytes") == ("1048576", SET)
    assert log.alter("cleanup.policy", "compact") == INVALID_CONFIG
    assert log.alter("remote.storage.enable", "true") == log.alter("local.retention.ms", "-2") == OK
    info = json.loads(cluster.felixctl("stream", "info", log.topic, "--json"))
    assert (info["history"], info["local_retention_seconds"], info["remote_bytes"]) == (True, 6 * 3600, 0)


@check
def a_reader_may_only_see_where_its_records_are(cluster: Cluster) -> None:
    topic = cluster.topic().topic
    permission = f"stream.subscribe:stream:dev/default/{topic}"
    token = cluster.felixctl("token", "mint", "--data-dir", str(cluster.data), "--permission", permission).strip()
    allowed = [("status", topic)]
    refused = [("status", "orders"), ("status",), ("verify", topic), ("resume", "--store", str(cluster.store), "--yes")]
    statuses = [cluster.attempt("history", *words, "--token", token).returncode for words in allowed + refused]
    assert statuses == [0, 4, 4, 4, 4], statuses


@check
def the_largest_batch_is_fetched_from_the_disk_and_from_the_store(cluster: Cluster) -> None:
    cluster.felixctl("history", "set", str(cluster.store))
    log = create(cluster, {"max.message.bytes": str(15 << 20)})
    assert log.produce(protocol.batch([(1000, bytes((15 << 20) - 100))]))["error"] == 0
    (offset,) = until(log.offsets)
    cluster.felixctl("stream", "set", log.topic, "--history", "--local-retention", "1s")
    cluster.move_leader(log)
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > offset)
    assert until(log.offsets) == [offset]


@check
def a_missing_object_stops_readers_until_an_operator_skips_it(cluster: Cluster) -> None:
    log = cluster.topic()
    lost = upload(log, b"lost", 1000)
    (piece,) = cluster.objects(log, "piece")
    kept = upload(log, b"kept", 2000)
    cluster.move_leader(log)
    # A leader that still had the record would upload it again.
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > kept)
    piece.unlink()
    until(lambda: log.fetch(lost)["error"] == STORAGE_ERROR)
    assert log.list_offsets(EARLIEST)["offset"] <= lost and log.list_offsets(1000)["error"] == STORAGE_ERROR
    assert "history skip" in cluster.finding(piece.name)["advice"]
    verified = cluster.attempt("history", "verify")
    assert verified.returncode == 1 and piece.name in verified.stdout, verified
    assert cluster.attempt("history", "skip", log.topic).returncode == 2
    (skipped,) = cluster.items("history", "skip", log.topic, "--yes")
    assert skipped["skipped_from"] <= lost < skipped["continues_at"] <= kept
    assert until(log.offsets) == [kept] and cluster.attempt("history", "verify").returncode == 0


@check
def while_the_store_hangs_fetches_and_lookups_by_time_fail_and_skip_nothing(cluster: Cluster) -> None:
    log = cluster.topic()
    offset = upload(log, b"old", 1000)
    (piece,) = cluster.objects(log, "piece")
    cluster.move_leader(log)
    # The new leader may still have the record, and would keep it while the store hangs.
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > offset)
    aside, pipe = cluster.directory / "piece", cluster.directory / "pipe"
    os.mkfifo(pipe)
    piece.rename(aside)
    # Opening a pipe blocks until it has a writer.
    piece.symlink_to(pipe)
    try:
        log.wire.socket.settimeout(PATIENCE)
        assert log.list_offsets(1000)["error"] == STORAGE_ERROR
        # This fetch does not wait for its own read to fail.
        assert log.fetch(offset)["error"] == STORAGE_ERROR
        assert log.list_offsets(EARLIEST)["offset"] <= offset
        for command in ("read", "sub"):
            cluster.warns(f"history of {log.topic}: the store fails", command, log.topic, "--from", "earliest")
    finally:
        aside.replace(piece)
    try:
        assert until(log.offsets) == [offset] and log.list_offsets(1000)["offset"] == offset
    finally:
        os.close(os.open(pipe, os.O_RDWR))


@check
def only_a_deleted_streams_objects_are_removed_and_only_under_the_right_owner(cluster: Cluster) -> None:
    log = cluster.topic()
    log.produce(protocol.batch([(1, b"value")]))
    until(lambda: log.list_offsets(LAST_UPLOADED)["offset"] >= 0)
    stranger, owner = cluster.store / "dev/default/forgotten@1/0/piece", cluster.store / "owner"
    stranger.parent.mkdir(parents=True)
    stranger.write_text("records")
    assert cluster.finding("dev/default/forgotten@1/")["status"] == "warning"
    ours = owner.read_text()
    owner.write_text("0" * 32)
    assert cluster.finding("cannot use the store")["status"] == "problem"
    assert "not this cluster's" in cluster.attempt("history", "set", str(cluster.store)).stderr
    owner.write_text(ours)
    cluster.felixctl("stream", "rm", log.topic, "--yes")
    until(lambda: not cluster.objects(log, "*"))
    assert stranger.exists()


@check
def a_new_leader_serves_encrypted_history_and_a_broker_without_the_key_is_named(cluster: Cluster) -> None:
    log = cluster.topic()
    offset = upload(log, b"in the store", 1000)
    assert log.list_offsets(LAST_UPLOADED)["offset"] >= offset >= log.list_offsets(EARLIEST)["offset"]
    (status,) = cluster.items("history", "status", log.topic)
    assert status["remote_bytes"] > 0 and status["waiting_bytes"] == 0 and status["problem"] is None, status
    assert all(sum(one[field] for one in cluster.items("history", "status")) for field in ("local_bytes", "remote_bytes"))
    assert not any(b"in the store" in piece.read_bytes() for piece in cluster.objects(log, "piece"))
    (leader,) = (node for node in cluster.nodes if node.name == cluster.node.leader(log.topic))
    other = next(node for node in cluster.nodes if node is not leader)
    os.kill(leader.pid, signal.SIGKILL)
    until(lambda: not is_running(leader.pid) and other.leader(log.topic) != leader.name)
    log = Partition(cluster.enter_context(Wire(other)), log.topic)
    # A fetch that does not wait is empty until the download ends.
    assert until(log.offsets) == [offset]
    by_time = log.list_offsets(1000)
    assert (by_time["error"], by_time["offset"]) == (0, offset), by_time
    assert "in the store" in cluster.felixctl("read", log.topic)
    cluster.variables = {}
    cluster.start_broker(leader)
    assert leader.name in cluster.finding("lacks the history key")["detail"]


@contextlib.contextmanager
def start() -> Iterator[Cluster]:
    with scratch() as directory, Cluster(directory) as cluster:
        yield cluster


if __name__ == "__main__":
    raise SystemExit(harness.main(start))
