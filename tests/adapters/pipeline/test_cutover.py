"""Moves consumer groups from a topic to its copy, and counts what they skip and repeat.

One Felix cluster plays both sides. In the long cases, groups move from Apache Kafka to three Felix brokers.
"""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import string
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource

from adapters.pipeline.instances import NAMES, QUIET, SECONDS, Instance, Kafka, Pipeline, kafka_of, tally
from adapters.pipeline.servers import between, case
from rig.processes import PROGRAMS, ROOT, Home
from rig.waiting import until

GUIDE = ROOT / "docs/guides/leaving-kafka.md"
FROM_APACHE = case("apache", "shared", long=True)

from_both = between(case("shared", None), FROM_APACHE)


@dataclass
class Sides:
    old: Kafka
    new: Kafka


@pytest.fixture
def sides(server, far) -> Sides:
    return Sides(kafka_of(server), kafka_of(far))


class Mirror(Pipeline):
    """A topic of three partitions, its copy, and a group to move."""

    def __init__(self, sides: Sides, **config: str) -> None:
        self.old, self.new = sides.old, sides.new
        self.source, self.copy, self.group = self.old.topic(**config), self.new.topic(), f"moved{next(NAMES)}"
        # A static member takes its partitions back at once after a kill.
        old = {"brokers": self.old.bootstrap, "properties": {"group.instance.id": "mirror"}}
        super().__init__(
            kafka={"old": old, "new": {"brokers": self.new.bootstrap}},
            source={"cluster": "old", "topic": self.source},
            destinations=[{"cluster": "new", "topic": self.copy, "partition": "preserve", "cutover": True}],
        )

    def copy_all(self, numbers: range) -> None:
        self.old.numbered(self.source, numbers)
        instance = self.start()
        until(lambda: instance.metric("records_delivered_total") == len(numbers), "the copy")
        instance.stop()

    def cutover(self, *flags: str, code: int = 0) -> str:
        return self.command("cutover", more=(self.group, *flags), code=code)

    def read_at_source(self, count: int) -> None:
        self.old.commit(self.group, behind(self.old, self.source, count))

    def commit_at_source(self, offset: int) -> None:
        self.old.commit(self.group, [TopicPartition(self.source, index, offset) for index in range(3)])

    def offsets(self) -> list[int]:
        return self.new.committed(self.group, self.copy)

    def passed(self) -> list[int]:
        return self.new.passed(self.group, self.copy)


def behind(kafka: Kafka, topic: str, count: int) -> list[TopicPartition]:
    """The offset of the record that follows the first `count` in each partition."""
    return [TopicPartition(topic, index, kafka.offsets(topic, index)[count]) for index in range(3)]


def delete_records(kafka: Kafka, before: list[TopicPartition]) -> None:
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap, **QUIET})
    for deleted in admin.delete_records(before).values():
        deleted.result(SECONDS)


@contextlib.contextmanager
def member(kafka: Kafka, group: str, topic: str) -> Iterator[Consumer]:
    """Without a usable offset it fails, so that a reset cannot hide a wrong one."""
    settings = {"group.id": group, "enable.auto.commit": False, "enable.partition.eof": True}
    settings |= {"bootstrap.servers": kafka.bootstrap, "auto.offset.reset": "error", "fetch.wait.max.ms": 10, **QUIET}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe([topic])
        yield consumer


def poll_to_end(consumer: Consumer) -> list[Message]:
    unread, records = {0, 1, 2}, []
    while unread:
        message = consumer.poll(SECONDS)
        assert message is not None
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            unread.discard(message.partition())
        else:
            records.append(message)
    return records


def consume(kafka: Kafka, group: str, topic: str) -> list[Message]:
    """Reads to the end as a member of the group, commits and leaves."""
    with member(kafka, group, topic) as consumer:
        records = poll_to_end(consumer)
        consumer.commit(asynchronous=False)
    return records


@between(case("apache", "single"), case("own_apache", "cluster", long=True))
def test_the_guide_moves_a_group_that_has_read_half_a_topic(sides: Sides, tmp_path) -> None:
    old, new, guide = sides.old, sides.new, GUIDE.read_text()
    file = re.search(r"```yaml\n(.*?)```", guide, re.S)[1]
    file = file.replace("kafka.example:9092", old.bootstrap).replace("felix.example:9092", new.bootstrap)
    run, status, cutover = "".join(re.findall(r"```sh\n(.*?)```", guide, re.S)).splitlines()
    old.topic(name="payments", **{"retention.ms": "86400000"})
    old.numbered("payments", range(450))
    start = behind(old, "payments", 100)
    delete_records(old, start)
    old.commit("billing", start)
    first_half = consume(old, "billing", "payments")
    old.numbered("payments", range(450, 570))

    with Home(tmp_path / "operator") as home:
        (home.home / "leave.yaml").write_text(file + "admin: {listen: '127.0.0.1:0'}")

        def output_of(line: str) -> str:
            program, *words = shlex.split(line)
            command = [PROGRAMS / program, *words]
            return subprocess.check_output(command, env={}, cwd=home.home, text=True, timeout=SECONDS)

        def has_no_lag() -> bool:
            return len(re.findall(r"^payments/\d .* 0$", output_of(status), re.M)) == 3

        instance = Instance(home, "mirror", home.spawn("mirror", shlex.split(run.removesuffix("&")), cwd=home.home))
        until(has_no_lag, "the copy")
        assert output_of(cutover).splitlines()[0].rstrip(string.digits) in guide
        old.numbered("payments", range(570, 600))
        until(has_no_lag, "the last records")
        instance.stop()
    second_half = consume(new, "billing", "payments")
    result = tally(first_half + second_half, set(range(300, 600)))
    assert (len(first_half), result.lost, result.duplicates, result.reordered) == (150, 0, 0, 0)
    admin = AdminClient({"bootstrap.servers": new.bootstrap, **QUIET})
    (settings,) = admin.describe_configs([ConfigResource("topic", "payments")]).values()
    assert settings.result(SECONDS)["retention.ms"].value == "86400000"


@from_both
def test_repeats_after_a_kill_of_the_mirror_make_the_group_skip_nothing(sides: Sides) -> None:
    with Mirror(sides) as mirror:
        mirror.edit(commit_interval="1h")
        sides.old.numbered(mirror.source, range(60))
        instance = mirror.start()
        until(lambda: instance.metric("records_delivered_total") == 60)
        instance.kill()
        sides.old.numbered(mirror.source, range(60, 120))
        instance = mirror.start()
        until(lambda: instance.metric("records_delivered_total") == 120)
        mirror.read_at_source(10)
        mirror.cutover()
        assert mirror.passed() == [10] * 3
        mirror.read_at_source(30)
        mirror.cutover()
        assert mirror.passed() == [50] * 3
        result = tally(consume(sides.new, mirror.group, mirror.copy), set(range(90, 120)))
        assert (result.lost, result.duplicates) == (0, 0)


@from_both
def test_a_group_that_reads_the_copy_is_never_moved_back_or_from_under_its_members(sides: Sides) -> None:
    with Mirror(sides) as mirror:
        mirror.copy_all(range(60))
        mirror.read_at_source(5)
        assert "would move" in mirror.cutover("--dry-run")
        assert mirror.offsets() == [0] * 3
        mirror.cutover()
        mirror.read_at_source(10)
        with member(sides.new, mirror.group, mirror.copy) as consumer:
            poll_to_end(consumer)
            assert "group_active" in mirror.cutover(code=1)
            assert mirror.passed() == [5] * 3
            consumer.commit(asynchronous=False)
        rows = [json.loads(line) for line in mirror.cutover("--json").splitlines()]
        read = sides.old.committed(mirror.group, mirror.source)
        assert [(row["source_offset"], row["offset"]) for row in rows] == list(zip(read, mirror.offsets(), strict=True))
        assert mirror.passed() == [20] * 3


@from_both
def test_what_cannot_be_translated_is_not_skipped_and_is_repeated_only_if_allowed(sides: Sides) -> None:
    with Mirror(sides) as mirror:
        mirror.copy_all(range(30))
        assert "no_offsets" in mirror.cutover(code=1)
        mirror.commit_at_source(99)
        assert "offset_out_of_range" in mirror.cutover(code=1)
        sides.old.numbered(mirror.source, range(30, 60))
        mirror.read_at_source(15)
        assert "mirror_behind" in mirror.cutover(code=1)
        assert mirror.offsets() == [0] * 3
        assert "mirror_behind" in mirror.cutover("--allow-repeats", "--deny-warnings", code=3)
        assert mirror.passed() == [10] * 3
        sides.new.numbered(mirror.copy, range(100, 103))
        instance = mirror.start()
        until(lambda: instance.metric("records_delivered_total") == 30)
        assert "not_translated" in mirror.cutover(code=1)
        assert "not_translated" in mirror.cutover("--allow-repeats", "--deny-warnings", code=3)
        assert mirror.passed() == [10] * 3


@from_both
def test_a_copy_that_lost_unread_records_moves_no_group_unless_told_to(sides: Sides) -> None:
    with Mirror(sides) as mirror:
        mirror.copy_all(range(30))
        start = behind(sides.new, mirror.copy, 6)
        delete_records(sides.new, start)
        mirror.read_at_source(4)
        assert f"has not read {sides.old.place(mirror.source, 0, 4)}" in mirror.cutover(code=1)
        assert mirror.offsets() == [0] * 3
        mirror.cutover("--allow-missing")
        assert mirror.offsets() == [one.offset for one in start]


@from_both
def test_settings_that_the_copy_lacks_or_ignores_are_named(sides: Sides) -> None:
    with Mirror(sides, **{"retention.bytes": "1000000000", "segment.jitter.ms": "5000"}) as mirror:
        mirror.commit_at_source(0)
        said = mirror.cutover("--deny-warnings", code=3)
        assert re.search(r"retention.bytes.*setting_differs", said), said
        assert re.search(r"segment.jitter.ms.*setting_ignored", said), said


@between(FROM_APACHE)
def test_transaction_markers_and_aborted_records_shift_no_group(sides: Sides) -> None:
    with Mirror(sides) as mirror:
        producer = Producer({"bootstrap.servers": sides.old.bootstrap, "transactional.id": mirror.source, **QUIET})
        producer.init_transactions(SECONDS)

        def transact(numbers: range, end) -> None:
            producer.begin_transaction()
            for n in numbers:
                producer.produce(mirror.source, json.dumps({"n": n}), partition=n % 3)
            producer.flush(SECONDS)
            end(SECONDS)

        transact(range(30), producer.commit_transaction)
        transact(range(100, 130), producer.abort_transaction)
        transact(range(30, 60), producer.commit_transaction)
        instance = mirror.start()
        until(lambda: instance.metric("records_delivered_total") == 60)
        for source, copy in ((11, 10), (25, 13), (33, 20)):
            mirror.commit_at_source(source)
            mirror.cutover()
            assert mirror.passed() == [copy] * 3
