"""The rules of Kafka transactions that test_differential.py cannot compare with Apache Kafka."""

from __future__ import annotations

import contextlib
import dataclasses
import struct
from collections.abc import Iterator

import confluent_kafka
import pytest

from adapters.kafka.brokers import views
from adapters.kafka.clients.rows import fresh
from rig.cluster import USUAL, Cluster
from rig.kafka import transactional
from rig.kafka.protocol import Member, Partition, Reader
from rig.kafka.transactional import ABORT, COMMIT, NO_TAGS, Producer, delivered, items, name
from rig.kafka.wire import (
    FETCH,
    FIND_COORDINATOR,
    OFFSET_FETCH,
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    Wire,
    blob,
    text,
    whole_batches,
)
from rig.waiting import PATIENCE, until

pytestmark = pytest.mark.quick

RETRY, ILLEGAL_GENERATION, UNSTABLE = 14, 22, 88


@pytest.fixture
def nodes(shared):
    """A view through each broker. The first of them coordinates nothing in a new cluster."""
    return views(shared)[::-1]


def coordinator(wire: Wire, transactional_id: str) -> str:
    reader = Reader(wire.ask(FIND_COORDINATOR, 1, text(transactional_id) + b"\1")).skip(4)
    found = reader.fields(error="h", message="text", id="i", host="text", port="i")
    assert found["error"] == 0, found
    return f"{found['host']}:{found['port']}"


@contextlib.contextmanager
def open_transaction(node: Cluster, token: str = "") -> Iterator[tuple[Producer, Partition]]:
    """A transaction with one record. Other brokers than `node` coordinate it and lead its partition."""
    with Wire(node) as wire:
        if token:
            log_in(wire, node, token)
        log = Partition(wire, node.create_topic())
        producer = Producer(wire, until(lambda: coordinator(wire, one := fresh("id")) != node.kafka_bootstrap and one))
        until(lambda: producer.init() == 0)
        write(producer, log, 0, b"first")
        yield producer, log
        # A successor aborts what is still open, which would otherwise stay for an hour among other tests.
        Producer(wire, producer.name).init()


def write(producer: Producer, log: Partition, sequence: int, value: bytes) -> None:
    until(lambda: producer.add(log.topic, 0) == [0])
    until(lambda: producer.produce(log, sequence, value)["error"] == 0)


def end(producer: Producer, outcome: int) -> None:
    """Ends the transaction, and waits for its markers."""
    until(lambda: producer.end(outcome) == 0)
    until(lambda: producer.describe()["state"].startswith("Complete"))


def values(log: Partition) -> list[bytes]:
    """The value of each committed record. It is the last field but one of its batch."""
    return [batch[67:-1] for batch in delivered(log.fetch(0, isolation=1))]


def log_in(wire: Wire, node: Cluster, token: str) -> None:
    assert wire.ask(SASL_HANDSHAKE, 1, text("PLAIN"))[:2] == b"\0\0"
    assert wire.ask(SASL_AUTHENTICATE, 1, blob(f"\0{node.tenant}\0{token}".encode()))[:2] == b"\0\0"


def test_a_stranded_commit_does_not_end_the_next_transaction(nodes):
    with open_transaction(nodes[0]) as (stranded, log), Wire(nodes[1]) as wire:
        live = dataclasses.replace(stranded, wire=wire)
        assert [live.end(COMMIT), live.end(COMMIT)] == [RETRY, 0]
        write(live, log, 1, b"second")
        assert stranded.end(COMMIT) == RETRY
        end(live, ABORT)
        assert values(log) == [b"first"]


def test_a_stranded_request_to_add_offsets_opens_no_transaction(nodes):
    with open_transaction(nodes[0]) as (stranded, _), Wire(nodes[1]) as wire:
        end(dataclasses.replace(stranded, wire=wire), ABORT)
        assert stranded.add_offsets("group") == RETRY
        assert stranded.describe()["state"] == "CompleteAbort"


def test_stranded_offsets_do_not_replace_those_of_the_next_transaction(nodes):
    with open_transaction(nodes[0]) as (live, log), Wire(nodes[1]) as wire:
        stranded, member = dataclasses.replace(live, wire=wire), Member(fresh("group"))
        assert (live.add_offsets(member.group), live.commit_offset(member, log, 9)) == (0, 0)
        assert stranded.commit_offset(member, log, 5) == ILLEGAL_GENERATION
        assert stranded.commit_offset(member, log, 9) == 0
        assert live.commit_offset(member, log, 10) == 0
        end(live, COMMIT)
        assert transactional.committed(log, member.group, stable=True)["offset"] == 10


def test_a_pending_offset_is_unstable_until_its_transaction_aborts(nodes):
    with open_transaction(nodes[0]) as (producer, log):
        member = Member(fresh("group"))

        def all_offsets() -> dict[str, object]:
            reader = transactional.ask(log.wire, OFFSET_FETCH, 7, name(member.group) + b"\0\1")
            return reader.first_partition().fields(offset="q", epoch="i", metadata="text", error="h")

        until(lambda: log.commit(member, 3) == {"error": 0})
        assert (producer.add_offsets(member.group), producer.commit_offset(member, log, 9)) == (0, 0)
        assert all_offsets()["error"] == UNSTABLE
        end(producer, ABORT)
        assert all_offsets() == {"offset": 3, "epoch": -1, "metadata": "", "error": 0}


def test_a_renewed_login_continues_its_transaction(nodes):
    node = nodes[0]
    with open_transaction(node, node.token) as (producer, log):
        member = Member(fresh("group"))
        assert (producer.add_offsets(member.group), producer.commit_offset(member, log, 1)) == (0, 0)
        log_in(producer.wire, node, node.token)
        assert (producer.commit_offset(member, log, 2), producer.end(COMMIT)) == (0, 0)


def test_transaction_requests_of_one_connection_run_in_order(nodes):
    with open_transaction(nodes[0]) as (producer, _):
        for _ in range(10):
            producer.wire.send(transactional.END, 2, producer.named() + bytes([COMMIT]))
            producer.wire.send(transactional.ADD_OFFSETS, 2, producer.named() + text("group"))
        assert [producer.wire.receive()[1][4:] for _ in range(20)] == [b"\0\0"] * 20


def test_a_fetch_session_gets_the_stable_offset_and_the_aborted_transactions(nodes):
    with open_transaction(nodes[0]) as (producer, log):
        wanted = transactional.named(log, struct.pack(">iqiqi", -1, 0, -1, -1, 2**20) + NO_TAGS)

        def fetch(session: int, epoch: int, topics: bytes) -> dict[str, int]:
            body = struct.pack(">iiiibii", -1, 0, 1, 2**20, 1, session, epoch) + topics + items() + name("")
            reader = transactional.ask(log.wire, FETCH, 12, body)
            found = reader.fields(error="h", session="i")
            found |= reader.first_partition().fields(error="h", end="q", stable="q", start="q")
            entries = [reader.fields(producer="q", first="q", tags="b") for _ in range(reader.count())]
            found["aborted"] = [(one["producer"], one["first"]) for one in entries]
            return found | {"batches": whole_batches(reader.take(reader.skip(4).count()))}

        before = fetch(0, 0, wanted)
        assert before["stable"] < before["end"] and delivered(before) == []
        end(producer, ABORT)
        after = fetch(before["session"], 1, items())
        assert after["stable"] == after["end"] and after["aborted"] == [(producer.id, log.offsets()[0])]
        assert delivered(after) == []


def test_every_step_needs_the_permission_for_its_transactional_id(nodes):
    node = nodes[0]
    actions = ("stream.publish", "stream.subscribe", "group.consume")
    rights = [f"{action}:stream:dev/{node.namespace}/*" for action in actions]
    with open_transaction(node) as (owner, log), Wire(node) as wire:
        log_in(wire, node, node.mint([*rights, "transaction.use:transaction:dev/mine-*"]))
        other, its_log = dataclasses.replace(owner, wire=wire), Partition(wire, log.topic)
        assert owner.add_offsets("group") == 0
        errors = [other.init(), *other.add(log.topic, 0), other.produce(its_log, 1, b"other")["error"]]
        errors += [other.add_offsets("group"), other.commit_offset(Member("group"), log, 1)]
        assert [*errors, other.end(ABORT), other.describe()["error"]] == [53] * 7
        # Its own id does not let it write under the owner's producer id.
        assert dataclasses.replace(other, name="mine-1").produce(its_log, 1, b"other")["error"] == 49
        end(owner, COMMIT)
        assert values(log) == [b"first"]


def test_a_refused_partition_adds_none(nodes):
    node = nodes[0]
    rights = [f"stream.subscribe:stream:dev/{node.namespace}/*", "transaction.use:transaction:dev/*"]
    with Wire(node) as wire, Wire(node) as limited:
        producer, topic = Producer(wire, fresh("id")), node.create_topic()
        until(lambda: producer.init() == 0)
        log_in(limited, node, node.mint(rights))
        assert dataclasses.replace(producer, wire=limited).add(topic, 0) == [29]
        assert producer.add(topic, 0, 1) == [55, 3]
        assert producer.describe()["state"] == "Empty"
        assert Producer(wire, "x" * 513).init() == 42


def test_each_id_is_listed_by_one_listener(nodes):
    with contextlib.ExitStack() as stack:
        wires = [stack.enter_context(Wire(node)) for node in nodes]
        producers = [Producer(wires[0], fresh("id")) for _ in range(10)]
        for producer in producers:
            until(lambda: producer.init() == 0)  # noqa: B023 (called at once)
        ids = [one.id for one in producers]
        listed = [one for wire in wires for one in transactional.list_transactions(wire, producers=ids)["states"]]
        assert sorted(listed) == sorted((one.name, "Empty") for one in producers)


def test_a_transaction_commits_after_its_coordinator_is_killed(start):
    cluster = start(3, failure_timeout=USUAL)
    with open_transaction(cluster.through("dev-3")) as (producer, log):
        address = coordinator(producer.wire, producer.name)
        cluster.kill(next(one.name for one in cluster.brokers.values() if one.kafka_bootstrap == address))
        errors = []
        until(lambda: errors.append(producer.end(COMMIT)) or errors[-1] != RETRY)
        assert errors[-1] == 0, errors
        until(lambda: values(log) == [b"first"])


def test_a_write_to_a_topic_in_memory_fails_with_its_cause_and_the_transaction_can_abort(shared):
    topic, errors = shared.create_topic(durable=False), []
    producer = confluent_kafka.Producer({"bootstrap.servers": shared.kafka_bootstrap, "transactional.id": fresh("id")})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    producer.produce(topic, b"value", on_delivery=lambda error, _: errors.append(error.name()))
    with pytest.raises(confluent_kafka.KafkaException) as refused:
        producer.commit_transaction(PATIENCE)
    assert errors == ["POLICY_VIOLATION"] and refused.value.args[0].txn_requires_abort()
    producer.abort_transaction(PATIENCE)
