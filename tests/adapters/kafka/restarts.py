"""Checks what Kafka requests see across stops, kills and power cuts of a single broker. Needs only Python.

python tests/kafka/restarts.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]
"""

from __future__ import annotations

import signal
import struct

import harness
import protocol
import restartable
import robot
from clients.rows import until
from harness import check
from protocol import Member, Partition
from restartable import Machine
from robot import Wire

DESCRIBE_GROUPS, DESCRIBE_LOG_DIRS = 15, 35


def connect(machine: Machine, topic: str) -> Partition:
    return Partition(machine.enter_context(Wire(machine.node)), topic)


def append(log: Partition, count: int) -> int:
    response = log.produce(protocol.batch([(1, b"value")] * count))
    assert response["error"] == 0, response
    return int(response["offset"])


@check
def every_request_agrees_on_the_leader_epoch_after_a_lost_tail(machine: Machine) -> None:
    log = connect(machine, machine.node.create_stream())
    append(log, 60)
    old, lose = log.metadata()["epoch"], machine.checkpoint(log.topic)
    append(log, 40)
    machine.cut_power(lose)
    log = connect(machine, log.topic)
    new = log.metadata()["epoch"]
    assert new > old >= 0, (old, new)
    assert append(log, 50) == 60
    for epoch, error in ((old, 74), (new, 0), (-1, 0), (new + 1, 75)):
        responses = log.fetch(0, epoch=epoch), log.list_offsets(-1, epoch), log.epoch_end(old, epoch)
        assert [one["error"] for one in responses] == [error] * 3, responses
    assert [log.epoch_end(epoch)["end"] for epoch in (old, new, new + 1)] == [60, 110, -1]
    assert [log.list_offsets(end)["epoch"] for end in (-2, -1)] == [old, new]
    assert [int.from_bytes(one[12:16], "big") for one in log.fetch(0)["batches"]] == [old, new]
    machine.restart(signal.SIGTERM)
    assert connect(machine, log.topic).metadata()["epoch"] == new


@check
def producers_that_name_the_same_id_get_different_ones_and_lose_nothing(machine: Machine) -> None:
    log = connect(machine, machine.node.create_stream())
    for offset in range(2):
        given = protocol.init_producer_id(log.wire, 0, 0)
        assert log.produce(protocol.batch([(1, b"v")], (given["id"], given["epoch"], 0)))["offset"] == offset


@check
def offsets_sizes_and_producers_survive_a_kill(machine: Machine) -> None:
    log = connect(machine, machine.node.create_stream())
    sent = [protocol.batch([(1, bytes(100))], (7, 0, sequence)) for sequence in range(10)]
    assert [log.produce(one)["offset"] for one in sent] == list(range(10))
    assert log.produce(sent[4])["error"] == 45
    log.delete_records(3)
    before = log.fetch(3)
    machine.restart(signal.SIGKILL)
    log = connect(machine, log.topic)
    assert log.ask(DESCRIBE_LOG_DIRS, 1, log.named(b"")).skip(8).number("q") >= 7 * len(sent[0])
    assert log.fetch(3) == before
    assert [log.list_offsets(end)["offset"] for end in (-2, -1)] == [3, 10]
    assert (log.produce(sent[4])["error"], log.produce(sent[5])["offset"]) == (45, 5)
    assert append(log, 1) == 10


@check
def a_stop_sends_waiting_fetches_and_joins_elsewhere(machine: Machine) -> None:
    topic, first = machine.node.create_stream(), Member("waiting")
    with Wire(machine.node) as fetching, Wire(machine.node) as silent, Wire(machine.node) as wire:
        first.join(wire)
        # The join is behind the fetch, so the rebalance shows that the listener has read both.
        fetching.send(robot.FETCH, 11, robot.fetch(topic, 0, wait=30_000))
        fetching.send(protocol.JOIN_GROUP, 3, Member(first.group).join_request())
        until(lambda: first.heartbeat(wire)["error"] == 27)
        with machine.down(signal.SIGTERM):
            assert robot.fetched(fetching.receive()[1], topic)[0] == 6
            assert fetching.receive()[1][4:6] == struct.pack(">h", 16)
            assert silent.is_closed()


@check
def a_member_of_a_classic_group_commits_after_a_stop_and_after_a_kill(machine: Machine) -> None:
    log, member = connect(machine, machine.node.create_stream()), Member("lasting")
    member.join(log.wire)
    member.sync(log.wire, b"\0\0" + robot.array() + robot.blob(b"share"))
    describe = DESCRIBE_GROUPS, 0, robot.array(robot.text(member.group))
    before = log.wire.ask(*describe)
    assert b"share" in before, before
    for offset, by in enumerate((signal.SIGTERM, signal.SIGKILL)):
        machine.restart(by)
        log = connect(machine, log.topic)
        assert log.commit(member, offset) == member.heartbeat(log.wire) == {"error": 0}
        assert log.wire.ask(*describe) == before


@check
def a_deletion_beyond_a_lost_tail_does_not_hide_later_records(machine: Machine) -> None:
    log = connect(machine, machine.node.create_stream())
    append(log, 900)
    lose = machine.checkpoint(log.topic)
    append(log, 101)
    assert log.delete_records(1000) == {"start": 1000, "error": 0}
    machine.cut_power(lose)
    assert append(connect(machine, log.topic), 100) == 900
    machine.restart(signal.SIGTERM)
    assert connect(machine, log.topic).list_offsets(-2)["offset"] == 900


@check
def the_size_limit_that_is_shown_holds_and_a_refusal_affects_one_request(machine: Machine) -> None:
    log = connect(machine, machine.node.create_stream())
    limit = int(log.config("max.message.bytes")["value"])
    over, exact = (protocol.batch([(1, bytes(size - 72))]) for size in (limit + 1, limit))
    assert len(exact) == limit == 1_048_588, limit
    assert [log.produce(one)["error"] for one in (over, exact)] == [10, 0]


@check
def an_out_of_order_refusal_on_one_partition_duplicates_nothing_on_another(machine: Machine) -> None:
    first = connect(machine, machine.node.create_stream(shards=2))
    producer = protocol.init_producer_id(first.wire)["id"]

    def send(index: int, epoch: int, sequence: int) -> tuple[int, int]:
        log = Partition(connect(machine, first.topic).wire, first.topic, index)
        response = log.produce(protocol.batch([(1, b"value")], (producer, epoch, sequence)))
        return response["error"], response["offset"]

    assert send(0, 0, 0) == send(1, 0, 0) == (0, 0)
    machine.restart(signal.SIGKILL)
    assert send(0, 0, 5) == (45, -1)
    assert send(0, 1, 0) == (0, 1)
    # The producer missed the response from partition 1, and repeats that batch under its old epoch.
    assert send(1, 0, 0) == (0, 0)
    assert send(1, 1, 0) == (0, 1)


@check
def metadata_creates_no_logs(machine: Machine) -> None:
    log = connect(machine, machine.node.create_stream(shards=64))
    assert log.metadata()["epoch"] == 0
    assert not list(machine.data.rglob(f"{log.topic}@*"))
    assert log.fetch(0, epoch=0)["error"] == 0


if __name__ == "__main__":
    raise SystemExit(harness.main(lambda: restartable.start(1)))
