"""Checks the names, settings and partitions of topics. Needs only Python.

python tests/kafka/topics.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]
"""

from __future__ import annotations

import json
import signal

import harness
import protocol
import restartable
from clients.rows import fresh, until
from harness import check
from node import send
from protocol import Partition
from restartable import Machine
from restarts import append, connect

OK = {"error": 0}
SET, DEFAULT = 1, 5


def create(machine: Machine, configs: dict[str, str] | None = None, name: str = "") -> Partition:
    log = connect(machine, name or fresh("topic"))
    assert log.create(replicas=-1, configs=configs) == OK
    return log


def records_before_one_more(log: Partition) -> int:
    offset = append(log, 1)
    return log.offsets().index(offset)


def shown(log: Partition, name: str) -> tuple[str, int]:
    found = log.config(name)
    return found["value"], found["source"]


@check
def names_may_begin_with_an_underscore_and_have_249_characters(machine: Machine) -> None:
    names = ["_schemas", "__debezium-heartbeat.db", "_groups", "a" * 234, "a" * 235, "a" * 249]
    for count, name in enumerate(names, 1):
        append(create(machine, name=name), count)
    assert connect(machine, "a" * 250).create() == {"error": 17}
    machine.restart(signal.SIGKILL)

    def found_on_disk() -> set[str]:
        lists = (send("GET", f"{node.broker_admin_url}/shards", None, {})["shards"] for node in machine.nodes)
        shards = [one for of_broker in lists for one in of_broker]
        return {one["stream"].rsplit("/", 1)[-1] for one in shards if one["state"] == "open"}

    until(lambda: found_on_disk() >= set(names))
    machine.node.delete_stream(names.pop())
    assert [records_before_one_more(connect(machine, name)) for name in names] == [1, 2, 3, 4, 5]


@check
def settings_read_back_as_they_were_set(machine: Machine) -> None:
    configs = {
        "cleanup.policy": "delete,compact",
        "retention.ms": "1500",
        "retention.bytes": "-1",
        "max.message.bytes": "1048576",
        "message.timestamp.type": "CreateTime",
        "compression.type": "zstd",
        "segment.ms": "60000",
        "message.format.version": "3.0-IV1",
    }
    topic = create(machine, configs).topic
    machine.restart(signal.SIGTERM)
    log = connect(machine, topic)
    assert [shown(log, name) for name in configs] == [(value, SET) for value in configs.values()]
    assert log.alter("segment.ms", None) == log.alter("retention.ms", str(2**63 - 1)) == OK
    assert log.alter("segment.ms", "soon") == log.alter("retention.ms", str(2**63)) == {"error": 40}
    assert shown(log, "segment.ms") == ("604800000", DEFAULT)
    assert shown(log, "retention.ms") == (str(2**63 - 1), SET)
    machine.felixctl("stream", "set", topic, "--retention-age", "1h")
    assert shown(log, "retention.ms") == ("3600000", SET)


@check
def the_size_limit_holds_for_a_batch_of_several_records(machine: Machine) -> None:
    log = create(machine, {"max.message.bytes": "2000"})
    sizes = ([5000, 1], [1000, 1000], [900, 900])
    batches = [protocol.batch([(1, bytes(size)) for size in of_batch]) for of_batch in sizes]
    assert [log.produce(one)["error"] for one in batches] == [10, 10, 0]


@check
def a_namespace_sets_the_retention_of_new_topics(machine: Machine) -> None:
    machine.felixctl("namespace", "create", "shop")
    old = create(machine, name="shop.old")
    machine.felixctl("quota", "set", "--of-namespace", "shop", "--topic-retention", "7d")
    new, own = create(machine, name="shop.new"), create(machine, {"retention.ms": "-1"}, "shop.own")
    week = ("604800000", DEFAULT)
    found = [shown(log, "retention.ms") for log in (old, new, own, create(machine))]
    assert found == [("-1", SET), week, ("-1", SET), ("-1", DEFAULT)], found
    assert own.alter("retention.ms", None) == OK and shown(own, "retention.ms") == week


@check
def a_topic_is_compacted_and_expires_too(machine: Machine) -> None:
    log = create(machine, {"cleanup.policy": "compact,delete"}, "windows")
    assert log.produce(protocol.batch([(1, b"no key")]))["error"] == 87
    for value in (b"old" * 200_000, b"new" * 200_000):
        assert log.produce(protocol.batch([(1, value)], key=b"key"))["error"] == 0
    # A fetch may still get the old value from memory, so this looks at the log.
    until(lambda: json.loads(machine.felixctl("stream", "info", "windows", "--json"))["records"] == 1)
    assert b"newnew" in b"".join(log.batches())
    end = log.list_offsets(-1)["offset"]
    assert log.alter("retention.ms", "1") == OK
    until(lambda: log.list_offsets(-2)["offset"] == end)


@check
def added_partitions_take_records_and_old_ones_keep_theirs(machine: Machine) -> None:
    log = create(machine)
    append(log, 5)
    assert log.grow(9, validate_only=True)["error"] == 0
    for count in (2, 4):
        assert log.grow(count)["error"] == 0
        last = Partition(log.wire, log.topic, count - 1)
        until(lambda last=last: last.metadata()["error"] == 0)
        append(last, count)
    assert [log.grow(count)["error"] for count in (4, 3, -1, 2**20)] == [37] * 4
    machine.restart(signal.SIGKILL)
    wire = connect(machine, log.topic).wire
    assert [records_before_one_more(Partition(wire, log.topic, index)) for index in range(4)] == [5, 2, 0, 4]


@check
def compaction_and_commits_forbid_more_partitions(machine: Machine) -> None:
    compacted, committed = create(machine, {"cleanup.policy": "compact"}), create(machine)
    machine.felixctl("commit", committed.topic, "account", "opened", "--put", "balance=1")
    for log, reason in ((compacted, "compacted"), (committed, "commits")):
        refusal = log.grow(2)
        assert refusal["error"] == 37 and reason in refusal["message"], refusal


if __name__ == "__main__":
    raise SystemExit(harness.main(restartable.start))
