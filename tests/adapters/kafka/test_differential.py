"""Sends the same seeded requests to Apache Kafka and to Felix, and compares responses and stored records.

Any difference that INTENDED does not list fails.
"""

from __future__ import annotations

import dataclasses
import random
import struct
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from adapters.kafka import differential_transactions as transactions
from rig.cluster import Cluster
from rig.kafka import apache, protocol
from rig.kafka.protocol import Member, Partition, Response
from rig.kafka.wire import Wire, array, blob, text
from rig.waiting import until

Step = tuple[str, object, Response]


@dataclasses.dataclass
class Difference:
    """Fields of a response that may differ when `applies(kafka, felix)` holds."""

    request: str
    fields: set[str]
    applies: Callable[[Response, Response], bool]
    why: str


def both_refuse_with(*ours: int) -> Callable[[Response, Response], bool]:
    return lambda kafka, felix: kafka["error"] != 0 and felix["error"] in ours


STEPS = 300
APPEND, SUBTRACT = 2, 3
# The sources of the defaults that the cluster and the configuration file of Apache Kafka have changed.
CONFIGURED = (3, 4)
# The version of Kafka that this test runs does not have them yet.
SINCE_4_4 = {
    "errors.deadletterqueue.group.enable", "max.decompressed.message.bytes", "remote.copy.lag.bytes", "remote.copy.lag.ms"
}  # fmt: skip

# One more is out of reach of these requests: after a lost tail, OffsetFetch gives librdkafka and kafka-python the cut.
INTENDED = [
    Difference(
        "produce",
        {"start"},
        both_refuse_with(45, 47, 87),
        "A refusal has no log start. Clients need it only with error 59, which neither broker sends.",
    ),
    Difference(
        "produce",
        {"append_time"},
        lambda kafka, felix: kafka["error"] == 0 and felix["append_time"] == -1,
        "A duplicate has no append time. Kafka reports the batch's largest timestamp, even under CreateTime.",
    ),
    Difference("produce", {"error"}, both_refuse_with(21), "Of two faults, invalid acks is reported first."),
    Difference(
        "fetch",
        {"error"},
        lambda kafka, felix: (kafka["error"], felix["error"]) == (75, 1),
        "Of two faults, a negative offset is reported before an unknown leader epoch.",
    ),
    Difference("commit", {"error"}, both_refuse_with(12), "Of two faults, oversized metadata is reported first."),
    Difference(
        "commit",
        {"error"},
        lambda kafka, felix: (kafka["error"], felix["error"]) == (25, 22),
        "A refused commit creates no group, so a stranger's next commit finds no group rather than no member.",
    ),
    Difference(
        "committed fetch",
        {"aborted"},
        lambda kafka, felix: Counter(name for name, _ in felix["aborted"]) <= Counter(n for n, _ in kafka["aborted"]),
        "Fetch lists only aborted transactions with records in the response, each at its first batch there.",
    ),
    Difference(
        "committed fetch",
        {"kafkajs"},
        lambda kafka, felix: felix["kafkajs"] == kafka["Java"],
        "kafkajs gets the same records as other clients. It misreads Kafka's list of aborted transactions.",
    ),
    Difference(
        "on another connection",
        {"first"},
        lambda kafka, felix: felix["first"] == 14,
        "EndTxn and AddOffsetsToTxn may be late copies until their connection has heard from the coordinator.",
    ),
    Difference(
        "offsets on a second connection",
        {"error"},
        lambda kafka, felix: (kafka["error"], felix["error"]) == (0, 22),
        "A transaction takes a group's offsets from one connection, because another may carry a late copy.",
    ),
    Difference(
        "after the init of a fenced producer",
        {"state", "commit"},
        lambda kafka, felix: (kafka["commit"], felix["state"], felix["commit"]) == (90, "Ongoing", 0),
        "A zombie's InitProducerId changes nothing. Kafka aborts its successor's transaction, and fences both.",
    ),
    Difference(
        "batch of an earlier transaction",
        {"error", "offset"},
        lambda kafka, felix: (kafka["error"], felix["error"]) == (0, 45),
        "A duplicate is acknowledged only in its own transaction. kafkajs reuses a sequence after an abort.",
    ),
    Difference(
        "static join with other topics",
        {"generation", "leads", "members"},
        lambda kafka, felix: felix["generation"] == kafka["generation"] + 1,
        "A static member that returns with other topics causes a rebalance. Kafka leaves the new topics unread.",
    ),
]


class Session:
    """Draws the requests of one seed for one broker. Equal responses lead to equal requests."""

    def __init__(self, wire: Wire, seed: int) -> None:
        self.wire, self.random = wire, random.Random(seed)
        self.log = Partition(wire, f"seed-{seed}")
        self.member = Member(f"group-{seed}")
        self.given: list[int] = []
        # Brokers take any producer id. Fixed ones make the stored batches equal byte for byte.
        self.producers = dict.fromkeys((7001, 7002, 7003), (0, 0))
        self.sent: list[tuple[object, bytes]] = []
        self.end = 0

    def steps(self, count: int) -> Iterator[Step]:
        configs = {"max.message.bytes": "2000", "retention.ms": str(2**63 - 1), "compression.gzip.level": "5"}
        yield "create", configs, self.log.create(configs=configs)
        until(lambda: self.log.list_offsets(-1)["error"] == 0)
        yield "create", "again, with 3 replicas", self.log.create(replicas=3)
        for name in ("max.message.bytes", "retention.ms", "cleanup.policy"):
            yield "config", name, self.log.config(name)
        yield "metadata", None, {"epoch": self.log.metadata()["epoch"]}
        weights = {
            self.init_producer_id: 2, self.produce: 3, self.produce_idempotent: 10, self.resend: 5, self.fetch: 6,
            self.list_offsets: 4, self.epoch_end: 2, self.delete_records: 1, self.commit: 4, self.committed: 3,
            self.membership: 3,
        }  # fmt: skip
        for step in self.random.choices(list(weights), list(weights.values()), k=count):
            yield step()
        yield "fetch", "everything", self.log.fetch(self.log.list_offsets(-2)["offset"])

    def mostly(self, usual: int, *others: int) -> int:
        return usual if self.random.random() < 0.85 else self.random.choice(others)

    def partition(self) -> Partition:
        return dataclasses.replace(self.log, index=self.mostly(0, 0, 1))

    def offset(self) -> int:
        return self.mostly(self.random.randint(0, self.end), -2, -1, self.end, self.end + 1)

    def records(self) -> list[tuple[int, bytes]]:
        draw = self.random
        return [(draw.randint(1, 1000), draw.randbytes(draw.randint(0, 30))) for _ in range(draw.randint(1, 4))]

    def send(self, to: Partition, what: object, batch: bytes, acks: int = -1) -> Step:
        response = to.produce(batch, acks)
        self.end = self.log.list_offsets(-1)["offset"]
        return "produce", what, response | {"end": self.end}

    def init_producer_id(self) -> Step:
        named = self.random.choice([-1, -1, -2, 0, *self.given[-2:]]), self.random.choice([-1, -1, -2, 0, 32767])
        response = protocol.init_producer_id(self.wire, *named)
        if response["error"] == 0:
            self.given.append(response["id"])
            response["id"] = "new" if self.given.count(response["id"]) == 1 else "reused"
        return "init_producer_id", named, response

    def produce(self) -> Step:
        good = protocol.batch(self.records())
        shapes = {
            "good": good,
            "bad checksum": good[:-1] + b"\1",
            "two batches": good + good,
            "at the size limit": protocol.batch([(1, bytes(1930))]),
            "over the size limit": protocol.batch([(1, bytes(1931))]),
            "no sequence": protocol.batch(self.records(), (7000, 0, -1)),
        }
        shape, acks = self.random.choice(["good", "good", *shapes]), self.mostly(-1, 2)
        return self.send(self.partition(), (shape, acks), shapes[shape], acks)

    def produce_idempotent(self) -> Step:
        producer, records, before = self.random.choice(list(self.producers)), self.records(), self.end
        current, expected = self.producers[producer]
        epoch = self.mostly(current, current, current + 1, max(current - 1, 0))
        first = self.mostly(expected if epoch == current else 0, 0, expected + 1, abs(expected - 1), 2**31 - 2) % 2**31
        self.sent.append(((producer, epoch, first, len(records)), protocol.batch(records, (producer, epoch, first))))
        step = self.send(self.log, *self.sent[-1])
        if self.end > before:
            self.producers[producer] = (epoch, first + len(records))
        return step

    def resend(self) -> Step:
        return self.send(self.log, *self.random.choice(self.sent[-25:])) if self.sent else self.produce()

    def fetch(self) -> Step:
        asked = self.offset(), self.random.choice([0, 1, 300, 2**20]), self.mostly(0, -1, 1), self.mostly(0, 1)
        return "fetch", asked, self.partition().fetch(*asked)

    def list_offsets(self) -> Step:
        asked = self.random.choice([-1, -2, self.random.randint(0, 1100)]), self.mostly(0, -1, 1)
        return "list_offsets", asked, self.partition().list_offsets(*asked)

    def epoch_end(self) -> Step:
        asked = self.random.randint(-1, 1), self.mostly(0, -1, 1)
        return "epoch_end", asked, self.partition().epoch_end(*asked)

    def delete_records(self) -> Step:
        before = self.offset()
        return "delete_records", before, self.partition().delete_records(before)

    def caller(self) -> Member:
        """The group's member, or now and then a caller with a wrong generation or id."""
        generation = self.mostly(self.member.generation, -1, 0, self.member.generation + 1)
        return Member(self.member.group, generation, [self.member.id, "", "stranger"][self.mostly(0, 1, 2)])

    def commit(self) -> Step:
        metadata = self.random.choice([None, "", "größe", "x" * 4096, "x" * 4097])
        asked = self.caller(), self.offset(), self.mostly(0, -1, 5), metadata
        return "commit", asked, self.partition().commit(*asked)

    def committed(self) -> Step:
        return "committed", None, self.partition().committed(self.member.group)

    def membership(self) -> Step:
        caller = self.caller()
        requests: dict[str, Callable[[], Response]] = {
            "join": lambda: self.member.join(self.wire),
            "sync": lambda: caller.sync(self.wire, self.random.randbytes(4)),
            "heartbeat": lambda: caller.heartbeat(self.wire),
            "leave": lambda: self.member.leave(self.wire),
        }
        request = self.random.choice(["sync", *requests])
        return request, caller, requests[request]()


def static_restarts(wire: Wire) -> Iterator[Step]:
    """A static leader restarts three times: unchanged, with other user data, and with another topic."""
    group, instance = text("static"), text("pod")
    for topic, user_data in [("a", b""), ("a", b""), ("a", b"changed"), ("b", b"changed")]:
        protocols = array(text("range") + blob(b"\0\0" + array(text(topic)) + blob(user_data)))
        join = group + struct.pack(">ii", 600_000, 600_000) + text("") + instance + text("consumer") + protocols
        reader = protocol.Reader(wire.ask(protocol.JOIN_GROUP, 5, join)).skip(4)
        found = reader.fields(error="h", generation="i", protocol="text", leader="text", id="text", members="i")
        member = Member("static", found["generation"], found.pop("id"))
        found["leads"] = found.pop("leader") == member.id
        yield "static join" if topic == "a" else "static join with other topics", user_data, found
        sync = member.named() + instance + array(text(member.id) + blob(b"partitions"))
        yield "static sync", topic, protocol.Reader(wire.ask(protocol.SYNC_GROUP, 3, sync)).skip(4).fields(error="h")


def settings(wire: Wire) -> Iterator[Step]:
    log = Partition(wire, "settings")
    yield "create", None, log.create(configs={"max.message.bytes": "100000000", "segment.ms": "60000"})
    until(lambda: log.list_offsets(-1)["error"] == 0)
    synonyms = log.synonyms()
    defaults = {name: {it for it in found if it[1] not in CONFIGURED} for name, found in synonyms.items()}
    yield "synonyms", None, {name: found for name, found in defaults.items() if name not in SINCE_4_4}
    for name in sorted(set(synonyms) - SINCE_4_4):
        for value in ("-3", "-1", "0", "1", "2", "10", "1048576", "3000000000", "0.5", "false", "*", "0:1, 1:2"):
            yield "alter", (name, value), log.alter(name, value)
        yield "alter", (name, None), log.alter(name, None)
    for operation, items, expected in (
        (APPEND, "compact", "delete,compact"),
        (APPEND, "compact,delete", "delete,compact"),
        (SUBTRACT, "delete,other", "compact"),
        (APPEND, "shred", "compact"),
    ):
        yield "edit", items, log.edit("cleanup.policy", operation, items)
        until(lambda expected=expected: log.config("cleanup.policy")["value"] == expected, expected)
    yield "edit", "a number", log.edit("retention.ms", APPEND, "5")


def compare(brokers, run: Callable[[object, Wire], Iterator[Step]]) -> None:
    """Runs the same steps on both brokers, and fails at the first difference that is not intended."""
    kafka, felix = brokers
    with Wire(kafka) as to_kafka, Wire(felix) as to_felix:
        steps = zip(run(kafka, to_kafka), run(felix, to_felix), strict=True)
        for number, ((request, asked, theirs), (_, _, ours)) in enumerate(steps):
            differing = {name for name in theirs if theirs[name] != ours[name]}
            for intended in INTENDED:
                if intended.request == request and differing & intended.fields and intended.applies(theirs, ours):
                    differing -= intended.fields
            if differing:
                expected, actual = ({name: one[name] for name in differing} for one in (theirs, ours))
                step = f"step {number}, {request} {asked!s:.200}"
                pytest.fail(f"{step}\n  Kafka: {expected!s:.600}\n  Felix: {actual!s:.600}")


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    """Apache Kafka and a single Felix broker. They are not shared, because both must see the same names and ids."""
    with apache.start(**transactions.KAFKA_SETTINGS) as kafka, Cluster(tmp_path_factory.mktemp("felix"), 1) as felix:
        with Wire(felix) as wire:
            until(lambda: protocol.init_producer_id(wire)["error"] == 0, "a producer id")
            until(lambda: Member("first").join(wire)["error"] == 0, "the coordinator")
        yield kafka, felix


def seeds(count: int) -> list:
    """The first eight always run, and the others are long."""
    return [pytest.param(seed, marks=[pytest.mark.long] if seed >= 8 else []) for seed in range(count)]


def test_fixed_cases_of_transactions_get_the_answers_of_kafka(brokers):
    compare(brokers, transactions.fixed_cases)


def test_topic_settings_get_the_answers_of_kafka(brokers):
    compare(brokers, lambda _, wire: settings(wire))


def test_a_static_member_that_restarts_gets_the_answers_of_kafka(brokers):
    compare(brokers, lambda _, wire: static_restarts(wire))


@pytest.mark.parametrize("seed", seeds(500))
def test_drawn_requests_get_the_answers_of_kafka(brokers, seed):
    compare(brokers, lambda _, wire: Session(wire, seed).steps(STEPS))


# Each of these seeds fetches from every offset, so it takes several times as long as one without transactions.
@pytest.mark.parametrize("seed", seeds(100))
def test_drawn_transactions_get_the_answers_of_kafka(brokers, seed):
    compare(brokers, lambda broker, wire: transactions.Session(broker, wire, f"transactions-{seed}").steps(STEPS // 3))
