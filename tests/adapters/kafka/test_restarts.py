"""What Kafka requests see across stops, kills and power cuts of a single broker."""

import signal
import struct

import pytest

from adapters.kafka.brokers import append, connect
from rig import power
from rig.kafka import protocol
from rig.kafka.protocol import Member, Partition
from rig.kafka.wire import FETCH, Wire, array, blob, fetch, fetched, text
from rig.waiting import until

pytestmark = pytest.mark.quick

DESCRIBE_GROUPS, DESCRIBE_LOG_DIRS = 15, 35


def test_every_request_agrees_on_the_leader_epoch_after_a_lost_tail(single):
    log = connect(single, single.create_stream())
    append(log, 60)
    old, lose = log.metadata()["epoch"], power.checkpoint(single, log.topic)
    append(log, 40)
    power.cut_power(single, lose)
    log = connect(single, log.topic)
    new = log.metadata()["epoch"]
    assert new > old >= 0, (old, new)
    assert append(log, 50) == 60
    for epoch, error in ((old, 74), (new, 0), (-1, 0), (new + 1, 75)):
        responses = log.fetch(0, epoch=epoch), log.list_offsets(-1, epoch), log.epoch_end(old, epoch)
        assert [one["error"] for one in responses] == [error] * 3, responses
    assert [log.epoch_end(epoch)["end"] for epoch in (old, new, new + 1)] == [60, 110, -1]
    assert [log.list_offsets(end)["epoch"] for end in (-2, -1)] == [old, new]
    assert [int.from_bytes(one[12:16], "big") for one in log.fetch(0)["batches"]] == [old, new]
    power.restart(single, signal.SIGTERM)
    assert connect(single, log.topic).metadata()["epoch"] == new


def test_producers_that_name_the_same_id_get_different_ones_and_lose_nothing(shared_single):
    log = connect(shared_single, shared_single.create_topic())
    for offset in range(2):
        given = protocol.init_producer_id(log.wire, 0, 0)
        assert log.produce(protocol.batch([(1, b"v")], (given["id"], given["epoch"], 0)))["offset"] == offset


def test_offsets_sizes_and_producers_survive_a_kill(single):
    log = connect(single, single.create_stream())
    sent = [protocol.batch([(1, bytes(100))], (7, 0, sequence)) for sequence in range(10)]
    assert [log.produce(one)["offset"] for one in sent] == list(range(10))
    assert log.produce(sent[4])["error"] == 45
    log.delete_records(3)
    before = log.fetch(3)
    power.restart(single, signal.SIGKILL)
    log = connect(single, log.topic)
    assert log.ask(DESCRIBE_LOG_DIRS, 1, log.named(b"")).skip(8).number("q") >= 7 * len(sent[0])
    assert log.fetch(3) == before
    assert [log.list_offsets(end)["offset"] for end in (-2, -1)] == [3, 10]
    assert (log.produce(sent[4])["error"], log.produce(sent[5])["offset"]) == (45, 5)
    assert append(log, 1) == 10


def test_a_stop_sends_waiting_fetches_and_joins_elsewhere(single):
    topic, first = single.create_stream(), Member("waiting")
    with Wire(single) as fetching, Wire(single) as silent, Wire(single) as wire:
        first.join(wire)
        # The join is behind the fetch, so the rebalance shows that the listener has read both.
        fetching.send(FETCH, 11, fetch(topic, 0, wait=30_000))
        fetching.send(protocol.JOIN_GROUP, 3, Member(first.group).join_request())
        until(lambda: first.heartbeat(wire)["error"] == 27)
        with power.down(single, signal.SIGTERM):
            assert fetched(fetching.receive()[1], topic)[0] == 6
            assert fetching.receive()[1][4:6] == struct.pack(">h", 16)
            assert silent.is_closed()


def test_a_member_of_a_classic_group_commits_after_a_stop_and_after_a_kill(single):
    log, member = connect(single, single.create_stream()), Member("lasting")
    member.join(log.wire)
    member.sync(log.wire, b"\0\0" + array() + blob(b"share"))
    describe = DESCRIBE_GROUPS, 0, array(text(member.group))
    before = log.wire.ask(*describe)
    assert b"share" in before, before
    for offset, by in enumerate((signal.SIGTERM, signal.SIGKILL)):
        power.restart(single, by)
        log = connect(single, log.topic)
        assert log.commit(member, offset) == member.heartbeat(log.wire) == {"error": 0}
        assert log.wire.ask(*describe) == before


def test_a_deletion_beyond_a_lost_tail_does_not_hide_later_records(single):
    log = connect(single, single.create_stream())
    append(log, 900)
    lose = power.checkpoint(single, log.topic)
    append(log, 101)
    assert log.delete_records(1000) == {"start": 1000, "error": 0}
    power.cut_power(single, lose)
    assert append(connect(single, log.topic), 100) == 900
    power.restart(single, signal.SIGTERM)
    assert connect(single, log.topic).list_offsets(-2)["offset"] == 900


def test_the_size_limit_that_is_shown_holds_and_a_refusal_affects_one_request(shared_single):
    log = connect(shared_single, shared_single.create_topic())
    limit = int(log.config("max.message.bytes")["value"])
    over, exact = (protocol.batch([(1, bytes(size - 72))]) for size in (limit + 1, limit))
    assert len(exact) == limit == 1_048_588, limit
    assert [log.produce(one)["error"] for one in (over, exact)] == [10, 0]


def test_an_out_of_order_refusal_on_one_partition_duplicates_nothing_on_another(single):
    first = connect(single, single.create_stream(shards=2))
    producer = protocol.init_producer_id(first.wire)["id"]

    def send(index: int, epoch: int, sequence: int) -> tuple[int, int]:
        log = Partition(connect(single, first.topic).wire, first.topic, index)
        response = log.produce(protocol.batch([(1, b"value")], (producer, epoch, sequence)))
        return response["error"], response["offset"]

    assert send(0, 0, 0) == send(1, 0, 0) == (0, 0)
    power.restart(single, signal.SIGKILL)
    assert send(0, 0, 5) == (45, -1)
    assert send(0, 1, 0) == (0, 1)
    # The producer missed the response from partition 1, and repeats that batch under its old epoch.
    assert send(1, 0, 0) == (0, 0)
    assert send(1, 1, 0) == (0, 1)


def test_metadata_creates_no_logs(single):
    log = connect(single, single.create_stream(shards=64))
    assert log.metadata()["epoch"] == 0
    assert not list(single.data.rglob(f"{log.topic}@*"))
    assert log.fetch(0, epoch=0)["error"] == 0
