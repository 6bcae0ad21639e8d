"""A share group is the native group of its name. Requests go through a broker that leads nothing of theirs."""

from __future__ import annotations

import contextlib
import shlex
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Producer

from adapters.kafka.brokers import connect, create
from adapters.kafka.clients import share as clients
from adapters.kafka.clients.rows import fresh
from adapters.kafka.java_tools import at
from adapters.kafka.test_access import Admin, logged_in
from adapters.kafka.test_exactly_once import WORDS, bootstrap, feeding
from ci.docs.pages import blocks_of
from rig.kafka import jvm, protocol, share
from rig.kafka.share import ACCEPT, REJECT, RELEASE, ShareMember
from rig.kafka.wire import Wire, array, text
from rig.processes import ROOT
from rig.waiting import until

INVALID_GROUP_ID, TOPIC_REFUSED, GROUP_REFUSED, INVALID_CONFIG, INVALID_REQUEST = 24, 29, 30, 40, 42
DELETE_GROUPS, NON_EMPTY_GROUP = 42, 68


class Queue:
    """A topic with one partition, and a group that no one has used."""

    def __init__(self, node) -> None:
        self.node, self.stream, self.group = node, fresh("jobs"), fresh("group")
        self.log = create(node, name=self.stream)
        until(lambda: self.log.list_offsets(-1)["error"] == 0, "a leader")

    def add(self, *values: bytes, key: bytes = b"") -> None:
        assert self.log.produce(protocol.batch([(1, value) for value in values], key=key))["error"] == 0

    def member(self, wire: Wire | None = None) -> ShareMember:
        return ShareMember(wire or self.log.wire, self.group, self.log.topic, fresh("member")).join()

    def felixctl(self, command: str, *options: str):
        return self.node.json("group", *command.split(), self.stream, self.group, *options)


def test_a_new_group_starts_at_the_end_and_keeps_no_order_by_key(shared):
    queue = Queue(shared)
    queue.add(b"before")
    member = queue.member()
    assert member.fetch()["records"] == []
    queue.add(b"first", b"second", key=b"same")
    assert member.take(2) == [(1, b"first", 1), (2, b"second", 1)]


def test_an_existing_group_keeps_its_position_and_its_order_by_key(shared):
    queue = Queue(shared)
    queue.add(b"first", b"second", key=b"same")
    queue.felixctl("create")
    member = queue.member()
    assert member.fetch()["records"] == [(0, b"first", 1)]
    assert member.fetch()["records"] == []
    assert member.acknowledge((0, 0, [ACCEPT]))["acknowledged"] == 0
    assert member.take(1) == [(1, b"second", 1)]


def test_only_the_record_that_kills_its_consumer_becomes_a_dead_letter(shared):
    queue = Queue(shared)
    queue.felixctl("create")
    queue.add(*(b"killer" if number == 3 else b"good" for number in range(12)))
    for _ in range(5):
        # The consumer dies with all its records when it gets the killer.
        with Wire(shared) as wire:
            member = queue.member(wire)

            def meets_the_killer(member=member):
                records = member.fetch(most=8)["records"]
                if any(value == b"killer" for _, value, _ in records):
                    return True
                for offset, _, _ in records:
                    member.acknowledge((offset, offset, [ACCEPT]))

            until(meets_the_killer)
    assert [it["offset"] for it in until(lambda: queue.felixctl("dead-letters ls")["items"])] == [3]


def test_native_workers_keep_the_order_by_key_in_a_group_that_a_share_consumer_created(shared):
    queue = Queue(shared)
    member = queue.member()
    member.fetch()
    queue.add(b"first", b"second", key=b"same")
    queue.add(b"other", key=b"other")
    consume = "group", "consume", queue.stream, queue.group, "--count", 1
    shared.run(*consume, "--delay", "1h", "--exec", "false")
    assert shared.run(*consume, "--exec", "cat") == "other"
    queue.add(b"third", key=b"same")
    assert member.fetch()["records"] == []


def test_a_group_with_a_share_consumer_is_not_deleted_even_by_force(shared):
    queue = Queue(shared)
    member = queue.member()
    member.fetch()
    delete = "group", "delete", queue.stream, queue.group, "--yes", "--force"
    for broker in shared.brokers:
        assert "share consumers" in shared.attempt(*delete, *shared.via(broker)).stderr
    member.heartbeat(-1)
    shared.run(*delete)


def test_rejected_and_exhausted_records_are_dead_letters_that_can_be_redriven(shared):
    queue = Queue(shared)
    member = queue.member()
    member.fetch()
    share.prepare(member.wire, queue.group, delivery_count_limit=2)
    queue.add(b"rejected", b"exhausted")
    member.take(2)
    member.acknowledge((0, 1, [REJECT, RELEASE]))
    member.take(1)
    member.acknowledge((1, 1, [RELEASE]))
    assert [one["offset"] for one in queue.felixctl("dead-letters ls")["items"]] == [0, 1]
    queue.felixctl("dead-letters redrive")
    assert member.take(2) == [(0, b"rejected", 1), (1, b"exhausted", 1)]


def test_kafkas_deletion_of_a_group_is_refused_while_it_has_dead_letters(shared):
    def delete() -> int:
        return int.from_bytes(queue.log.wire.ask(DELETE_GROUPS, 0, array(text(queue.group)))[-2:], "big")

    queue = Queue(shared)
    member = queue.member()
    member.fetch()
    queue.add(b"rejected")
    member.take(1)
    member.acknowledge((0, 0, [REJECT]))
    member.acknowledge(epoch=-1)
    member.heartbeat(-1)
    assert delete() == NON_EMPTY_GROUP
    assert [one["offset"] for one in queue.felixctl("dead-letters ls")["items"]] == [0]
    queue.felixctl("dead-letters discard", "--yes")
    assert delete() == 0


def test_a_pause_and_a_limit_on_running_jobs_apply(shared):
    queue = Queue(shared)
    member = queue.member()
    member.fetch()
    queue.felixctl("settings", "--max-running", "1")
    queue.felixctl("pause")
    queue.add(b"first", b"second")
    assert member.fetch()["records"] == []
    queue.felixctl("resume")
    assert until(lambda: member.fetch()["records"]) == [(0, b"first", 1)]
    assert member.fetch()["records"] == []


def test_what_a_share_group_cannot_do_is_refused(shared):
    log = connect(shared, shared.create_topic(durable=False))
    assert ShareMember(log.wire, fresh("group"), log.topic).heartbeat() == INVALID_REQUEST
    assert ShareMember(log.wire, "g" * 129, "orders").heartbeat() == INVALID_GROUP_ID
    for setting in {"share.isolation.level": "read_uncommitted"}, {"errors.deadletterqueue.topic.name": "dead"}:
        assert share.configure(log.wire, fresh("group"), setting) == INVALID_CONFIG


def test_acls_on_the_group_and_the_topic_allow_a_share_consumer_and_nothing_more(module_cluster):
    queue, admin = Queue(module_cluster), Admin(module_cluster)
    share.prepare(queue.log.wire, queue.group, auto_offset_reset="earliest")
    queue.add(b"job")
    group, topic = ("READ", "GROUP", queue.group), ("READ", "TOPIC", queue.log.topic)
    topic_id = queue.member().topic_id
    with logged_in(module_cluster, admin.new_user(topic)) as wire:
        member = ShareMember(wire, queue.group, queue.log.topic, topic_id=topic_id)
        assert (member.heartbeat(), member.fetch()["error"]) == (GROUP_REFUSED, GROUP_REFUSED)
    with logged_in(module_cluster, admin.new_user(group, ("DESCRIBE", *topic[1:]))) as wire:
        assert ShareMember(wire, queue.group, queue.log.topic, topic_id=topic_id).fetch()["fetched"] == TOPIC_REFUSED
    with logged_in(module_cluster, admin.new_user(group, topic)) as wire:
        member = queue.member(wire)
        assert member.take(1) == [(0, b"job", 1)]
        assert member.acknowledge((0, 0, [ACCEPT])) == {"error": 0, "acknowledged": 0}
        assert share.configure(wire, queue.group, {"share.delivery.count.limit": 2}) == GROUP_REFUSED


def test_kafkas_tool_describes_resets_and_deletes_a_share_group(shared):
    queue = Queue(shared)

    def tool(*arguments: str) -> list[list[str]]:
        said = jvm.tool(f"{jvm.TOOLS}.consumer.group.ShareGroupCommand", *at(shared), "--group", queue.group, *arguments)
        return [line.split() for line in said.splitlines() if line.startswith(queue.group)]

    member = queue.member()
    member.fetch()
    queue.add(b"done", b"held", b"waiting")
    member.take(2)
    member.acknowledge((0, 0, [ACCEPT]))
    assert tool("--describe") == [[queue.group, queue.log.topic, "0", "1", "2"]]
    assert [row[1] for row in tool("--describe", "--members")] == [member.id]
    member.acknowledge(epoch=-1)
    member.heartbeat(-1)
    tool("--reset-offsets", "--topic", queue.log.topic, "--to-earliest", "--execute")
    member = queue.member()
    assert member.take(1) == [(0, b"done", 1)]
    member.acknowledge(epoch=-1)
    member.heartbeat(-1)
    tool("--delete")
    assert shared.json("group", "ls", queue.stream)["items"] == []


def test_the_guides_consumer_starts_where_its_setting_says_and_gets_a_released_job_again(shared):
    queue = Queue(shared)
    queue.add(b"early")
    own = {"127.0.0.1:9092": shared.kafka_bootstrap, "billing": queue.group, "orders": queue.log.topic, "\\\n": ""}
    consumer, setting = blocks_of(ROOT / "docs/guides/share-groups.md")
    for printed, replacement in own.items():
        consumer, setting = consumer.replace(printed, replacement), setting.replace(printed, replacement)
    jvm.tool("kafka.admin.ConfigCommand", *shlex.split(setting)[1:])
    bill = "seen = []\ndef bill(value):\n    print(value.decode())\n    seen.append(value)\n    return len(seen) > 1\n"
    shared.spawn(queue.group, [sys.executable, "-u", "-c", bill + consumer])
    until(lambda: shared.output(queue.group) == ["early", "early"], "two deliveries")

    def unfinished():
        (shard,) = queue.felixctl("info")["items"]
        return shard["lag"] + shard["owed"] + shard["in_flight"]

    until(lambda: unfinished() == 0, "the job to be finished")


@pytest.mark.parametrize(
    ("first", "kills"), [("share", 1), *(pytest.param(first, 9, marks=pytest.mark.long) for first in ("share", "native"))]
)
def test_share_and_native_workers_lose_no_job_and_share_no_claim_while_brokers_are_killed(cluster, first, kills):
    stream, group, servers = cluster.create_stream(shards=3), "workers", bootstrap(cluster)
    topic, ended, native = cluster.topic(stream), threading.Event(), cluster.home / "native"
    # Each delivery's value and number, and those whose acknowledgement succeeded.
    delivered, accepted = [], []
    native.touch()

    def natively_delivered() -> list[tuple[str, int]]:
        lines = [line.split(maxsplit=1) for line in native.read_text().split("\n")[:-1]]
        return [(value, int(count)) for count, value in lines]

    def work(client: str) -> None:
        with clients.joined(client, servers, group, topic) as member:
            while not ended.is_set():
                found = member.poll()
                delivered.extend(found)
                if found and member.acknowledge(*[ACCEPT] * len(found)):
                    accepted.extend(found)

    def await_jobs(count: int) -> None:
        def missing() -> bool:
            for worker in workers:
                assert not worker.done(), worker.exception()
            return len({value for value, _ in delivered + natively_delivered()}) < count

        until(lambda: not missing(), f"{count} jobs to be delivered")

    with Wire(cluster) as wire:
        share.prepare(wire, group, auto_offset_reset="earliest", record_lock_duration_ms=5000, delivery_count_limit=100)
        if first == "share":
            ShareMember(wire, group, topic).join().fetch()
        else:
            cluster.run("group", "create", stream, group)
    command = f'echo "$FELIX_ATTEMPTS $(cat)" >> {native}'
    cluster.spawn("worker", ["felixctl", "group", "consume", stream, group, "--visibility", "5s", "--exec", command])
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0})
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
        stack.callback(ended.set)
        workers = [pool.submit(work, client) for client in (clients.CLIENTS if kills > 1 else ["librdkafka"])]
        with feeding(lambda word, count: producer.produce(topic, f"{word} {count}", word)) as written:
            until(lambda: delivered and natively_delivered(), "both kinds of worker to get jobs")
            for number in range(kills):
                with cluster.fault("kill", cluster.assignments(stream)[number % 3]["leader"]):
                    await_jobs(len(written) + WORDS)
                cluster.await_shards()
        await_jobs(len(written))

    deliveries = delivered + natively_delivered()
    assert [one for one, times in Counter(deliveries).items() if times > 1] == []
    last = dict(sorted(deliveries))
    assert [(value, count) for value, count in accepted if count < last[value]] == []
