"""Draws the transaction requests that test_differential.py sends to both brokers, and makes the responses comparable.

Three things are translated. Producer ids become transactional ids. Epochs only have to rise. Offsets do not count
Felix's `Begin` records, which clients skip.
"""

from __future__ import annotations

import dataclasses
import random
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

from rig.kafka import protocol, transactional
from rig.kafka.protocol import Member, Partition, Response, is_empty, offsets_of
from rig.kafka.transactional import ABORT, COMMIT, HOUR_MS, Producer, control_type, delivered, producer_of
from rig.kafka.wire import FIND_COORDINATOR, Wire, text
from rig.waiting import until

Step = tuple[str, object, Response]

CONCURRENT_TRANSACTIONS = 51
KAFKA_SETTINGS: dict[str, Any] = {
    # Records have times of 1970 and markers today's. A new segment for each marker would cut fetches short.
    "log.roll.ms": 2**62,
    "transaction.max.timeout.ms": HOUR_MS,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 100,
}


class Log:
    """Translates between a partition's offsets and those that it would have without `Begin` records."""

    def __init__(self, partition: Partition) -> None:
        self.partition, self.begins, self.read = partition, list[int](), 0

    def catch_up(self) -> None:
        while batches := self.partition.fetch(self.read)["batches"]:
            self.begins += [offset for one in batches if is_empty(one) for offset in offsets_of(one)]
            self.read = offsets_of(batches[-1]).stop

    def shown(self, offset: int) -> int:
        if offset > self.read:
            self.catch_up()
        return offset - bisect_left(self.begins, offset)

    def end(self) -> int:
        return self.shown(self.partition.list_offsets(-1)["offset"])

    def looked_up(self, found: Response) -> Response:
        # A marker has the time at which it was written.
        return found | {"offset": self.shown(found["offset"]), "time": min(found["time"], 1001)}

    def position(self, shown: int) -> int:
        """The offset of a consumer that has read the first `shown` records and markers."""
        self.catch_up()
        return next(offset for offset in range(self.read + 1) if self.shown(offset) == shown)

    def fetch(self, shown: int, max_bytes: int, isolation: int) -> Response:
        """Like a consumer, it fetches again if it got nothing but a `Begin`."""
        offset = self.position(shown)
        while True:
            found = self.partition.fetch(offset, max_bytes, isolation=isolation)
            batches = [one for one in found["batches"] if not is_empty(one)]
            if batches or not found["batches"]:
                return found | {"batches": batches}
            offset = offsets_of(found["batches"][-1]).stop


class Session:
    """Three producers, two partitions and a group on one broker. Equal responses lead to equal requests."""

    def __init__(self, broker: object, wire: Wire, name: str, timeout_ms: int = HOUR_MS) -> None:
        self.broker, self.wire, self.topic, self.random = broker, wire, name, random.Random(name)
        self.timeout_ms, self.member = timeout_ms, Member(name)
        self.logs = [Log(Partition(wire, name, index)) for index in range(2)]
        self.producers = [Producer(wire, f"{name}-{letter}") for letter in "abc"]
        self.earlier: list[Producer] = []
        self.sequences = Counter[tuple[int, int, int]]()
        self.sent: list[tuple[Producer, Log, bytes]] = []
        # The batches in `sent` whose transaction is still open.
        self.open: set[bytes] = set()

    def start(self) -> Iterator[Step]:
        yield "create", None, self.logs[0].partition.create(partitions=2)
        until(lambda: all(log.partition.list_offsets(-1)["error"] == 0 for log in self.logs))
        # Kafka creates its transaction log on first use.
        until(lambda: self.wire.ask(FIND_COORDINATOR, 1, text("first") + b"\1")[4:6] == b"\0\0")
        until(lambda: Producer(self.wire, "first").init() == 0)
        for producer in self.producers:
            yield self.init(producer, producer)

    def steps(self, count: int) -> Iterator[Step]:
        yield from self.start()
        weights = {
            self.write: 12, self.write_wrongly: 3, self.resend: 2, self.write_plainly: 2, self.offsets: 4,
            self.plain_offsets: 1, self.membership: 2, self.finish: 7, self.restart: 2, self.late: 2, self.read: 10,
            self.listings: 2,
        }  # fmt: skip
        for step in self.random.choices(list(weights), list(weights.values()), k=count):
            yield from step(self.random.choice(self.producers), self.random.choice(self.logs))
        for producer in self.producers:
            yield self.end(producer, self.random.choice([ABORT, COMMIT]))
        for log in self.logs:
            yield from (self.fetch(log, offset) for offset in range(log.end() + 1))

    def name_of(self, producer_id: int) -> str | int:
        return next((one.name for one in self.producers if one.id == producer_id), producer_id)

    def settle(self, producer: Producer) -> None:
        """Waits for the markers, which Kafka writes after it has answered."""
        state = until(lambda: (found := producer.describe())["state"][:7] != "Prepare" and found)["state"]
        if state != "Ongoing":
            self.open -= {batch for sender, _, batch in self.sent if sender.name == producer.name}

    def has_written(self, producer: Producer, log: Log) -> bool:
        return any(batch in self.open for one, to, batch in self.sent if (one, to) == (producer, log))

    def sender(self, producer: Producer) -> tuple[str, Producer]:
        """The producer, or now and then one of its earlier runs, or a wrong id."""
        senders = {
            "fenced": next((one for one in reversed(self.earlier) if one.name == producer.name), producer),
            "wrong producer id": dataclasses.replace(producer, id=2**40),
            "unknown id": Producer(self.wire, f"{producer.name}-unknown", 2**41, 0),
        }
        kind = self.random.choices(["current", *senders], [30, 4, 1, 1])[0]
        return kind, senders.get(kind, producer)

    def init(self, producer: Producer, sender: Producer, what: object = None) -> Step:
        before, sender = dataclasses.replace(producer), dataclasses.replace(sender)
        # Kafka aborts an open transaction first, and has the client ask again.
        while (error := sender.init(self.timeout_ms)) == CONCURRENT_TRANSACTIONS:
            self.settle(producer)
        self.settle(producer)
        if error == 0 and sender != before:
            self.earlier += [before] * (before.id >= 0)
            producer.id, producer.epoch = sender.id, sender.epoch
        changes = {"same id": producer.id == before.id, "epoch rose": producer.epoch > before.epoch}
        return "init", what, {"error": error, "first epoch": producer.epoch == 0} | changes

    def add(self, producer: Producer, *partitions: int, what: object = None) -> Step:
        return "add_partitions", (what, partitions), {"errors": producer.add(self.topic, *partitions)}

    def send(self, producer: Producer, log: Log, what: object = None, skip: int = 0, **flags: int) -> Step:
        key, draw = (producer.id, producer.epoch, log.partition.index), self.random
        records = [(draw.randint(1, 1000), draw.randbytes(8)) for _ in range(draw.randint(1, 3))]
        batch = producer.batch(self.sequences[key] + skip, *records, **flags)
        response = self.produce(producer, log, batch)
        if response["error"] == 0:
            self.sequences[key] += skip + len(records)
            self.sent.append((dataclasses.replace(producer), log, batch))
            self.open.add(batch)
        return "transactional batch", what, response

    def produce(self, producer: Producer, log: Log, batch: bytes) -> Response:
        found = log.partition.produce(batch, transactional_id=producer.name)
        return {"error": found["error"], "offset": log.shown(found["offset"]), "end": log.end()}

    def end(self, producer: Producer, outcome: int, what: object = None) -> Step:
        error = producer.end(outcome)
        self.settle(producer)
        return "end", (what, outcome), {"error": error, "ends": [log.end() for log in self.logs]}

    def fetch(self, log: Log, offset: int, max_bytes: int = 2**20, isolation: int = 1) -> Step:
        found = log.fetch(offset, max_bytes, isolation)

        def shown(batch: bytes) -> tuple[object, ...]:
            kind = control_type(batch)
            # Data is compared from its sequence on.
            content = batch[53:].hex() if kind is None else kind
            return log.shown(offsets_of(batch).start), self.name_of(producer_of(batch)), batch[22], content

        def records(batches: list[bytes]) -> list[int]:
            return [log.shown(offset) for batch in batches for offset in offsets_of(batch)]

        response = {end: log.shown(found[end]) for end in ("high_watermark", "stable", "start")} | {
            "error": found["error"],
            "batches": [shown(one) for one in found["batches"]],
            "Java": records(delivered(found)),
            "librdkafka": records(transactional.delivered_by_librdkafka(found)),
            "kafkajs": [log.shown(one) for one in transactional.offsets_delivered_by_kafkajs(found)],
            "aborted": [(self.name_of(producer), log.shown(first)) for producer, first in found["aborted"]],
        }
        return "committed fetch" if isolation else "uncommitted fetch", (offset, max_bytes), response

    def committed(self, log: Log) -> Step:
        positions = (transactional.committed(log.partition, self.topic, stable=one) for one in (False, True))
        return "positions", None, dict(zip(("any", "stable"), positions, strict=True))

    def write(self, producer: Producer, log: Log) -> Iterator[Step]:
        kind, sender = self.sender(producer)
        yield (added := self.add(sender, log.partition.index, what=kind))
        if added[2]["errors"] == [0]:
            yield self.send(producer, log)

    def write_wrongly(self, producer: Producer, log: Log) -> Iterator[Step]:
        kind, sender = self.sender(producer)
        yield self.add(producer, log.partition.index, 2)
        yield self.send(sender, log, f"{kind}, without adding its partition")
        if self.has_written(producer, log):
            yield self.send(producer, log, "after a gap", skip=1)
            yield self.send(producer, log, "without the transactional bit", flags=0)

    def resend(self, producer: Producer, log: Log) -> Iterator[Step]:
        # Between two transactions, a duplicate makes Kafka refuse the next batch as out of order.
        if self.has_written(producer, log):
            own = [one for one in self.sent if one[0].name == producer.name and one[1] is log]
            producer, _, batch = self.random.choice(own[-7:])
            request = "transactional batch" if batch in self.open else "batch of an earlier transaction"
            yield request, "again", self.produce(producer, log, batch)

    def write_plainly(self, _: Producer, log: Log) -> Iterator[Step]:
        found = log.partition.produce(protocol.batch([(self.random.randint(1, 1000), b"plain")]))
        yield "plain batch", None, {"error": found["error"], "offset": log.shown(found["offset"])}

    def offsets(self, producer: Producer, log: Log) -> Iterator[Step]:
        (kind, sender), member = self.sender(producer), self.member
        if self.random.random() < 0.9:
            yield "add_offsets", kind, {"error": sender.add_offsets(member.group)}
        callers = {
            "member": member,
            "no member": Member(member.group),
            "wrong generation": Member(member.group, member.generation + 1, member.id),
            "stranger": Member(member.group, member.generation, "stranger"),
        }
        caller = self.random.choices(list(callers), [6, 3, 1, 1])[0]
        error = sender.commit_offset(callers[caller], log.partition, self.random.randint(0, 99))
        yield "transactional offsets", (kind, caller, member.generation), {"error": error}
        yield self.committed(log)

    def plain_offsets(self, _: Producer, log: Log) -> Iterator[Step]:
        yield "commit", None, log.partition.commit(self.member, self.random.randint(100, 199))

    def membership(self, *_: object) -> Iterator[Step]:
        requests: dict[str, Callable[[], Response]] = {
            "join": lambda: self.member.join(self.wire),
            "sync": lambda: self.member.sync(self.wire, b""),
            "leave": lambda: self.member.leave(self.wire),
        }
        request = self.random.choice(["join", *requests])
        yield request, None, requests[request]()

    def finish(self, producer: Producer, log: Log) -> Iterator[Step]:
        kind, sender = self.sender(producer)
        for _ in range(self.random.choice([1, 1, 2])):
            yield self.end(sender, self.random.choice([ABORT, COMMIT]), kind)
        yield self.committed(log)

    def restart(self, producer: Producer, _: Log) -> Iterator[Step]:
        mine = [one for one in self.earlier if one.name == producer.name]
        senders = {"new": Producer(self.wire, producer.name), "current": producer}
        senders |= {"wrong producer id": dataclasses.replace(producer, id=2**40)}
        if (state := producer.describe()["state"]) != "Ongoing":
            senders |= dict(zip(("previous", "older"), reversed(mine), strict=False))
        kind = self.random.choice(["new", *senders])
        yield self.init(producer, senders[kind], (kind, state))

    def late(self, producer: Producer, log: Log) -> Iterator[Step]:
        """Sends requests on a new connection, twice, and then on the old one. Both brokers end in the same state."""
        outcome = self.random.choice([ABORT, COMMIT, None])
        with Wire(self.broker) as wire:
            other, errors = dataclasses.replace(producer, wire=wire), []
            for sender in (other, other, producer, producer):
                errors.append(sender.add_offsets(self.topic) if outcome is None else sender.end(outcome))
                self.settle(producer)
            for first, repeat in (errors[:2], errors[2:]):
                yield "on another connection", outcome, {"first": first, "repeat": repeat}
            if outcome is None:
                for sender, offset in ((producer, 7), (other, 8), (producer, 7)):
                    error = sender.commit_offset(self.member, log.partition, offset)
                    request = "offsets on a second connection" if sender is other else "transactional offsets"
                    yield request, offset, {"error": error}

    def read(self, _: Producer, log: Log) -> Iterator[Step]:
        draw, isolation = self.random, self.random.choice([0, 1, 1])
        yield self.fetch(log, draw.randint(0, log.end()), draw.choice([1, 2**20]), isolation)
        at = draw.choice([-1, -1, -2, draw.randint(0, 1100), draw.randint(900, 1100)])
        yield "lookup", (at, isolation), log.looked_up(log.partition.list_offsets(at, isolation=isolation))

    def listings(self, producer: Producer, log: Log) -> Iterator[Step]:
        found = producer.describe()
        found["topics"].pop("__consumer_offsets", None)
        own = {"id": found["id"] == producer.id, "epoch": found["epoch"] - producer.epoch}
        yield "describe", None, found | own | {"started": found["started"] > 0}
        states = self.random.choice([[], ["Ongoing"], ["Empty", "CompleteAbort", "nonsense"], ["nonsense"]])
        ids = [one.id for one in self.random.sample(self.producers, 2)]
        yield "list", states, transactional.list_transactions(self.wire, states, ids)
        found = transactional.describe_producers(log.partition)
        opened = [one for one in found["producers"] if one["open"] >= 0]
        shown = sorted((self.name_of(one["id"]), one["sequence"], log.shown(one["open"])) for one in opened)
        yield "open transactions", None, {"error": found["error"], "producers": shown}


def fixed_cases(broker: object, wire: Wire) -> Iterator[Step]:
    session = Session(broker, wire, "fixed")
    yield from session.start()
    (first, second, third), (log, quiet) = session.producers, session.logs
    for timeout_ms in (-1, 0, HOUR_MS + 1):
        yield "init", timeout_ms, {"error": Producer(wire, "timeouts").init(timeout_ms)}
    yield "init", "an empty id", {"error": Producer(wire, "").init()}
    yield "describe", "an unknown id", {"error": Producer(wire, "unknown").describe()["error"]}
    yield "add_partitions", "an unknown topic", {"errors": first.add("unknown", 0)}
    yield "transactional batch", "without an id", {"error": log.partition.produce(first.batch(0, (1, b"")))["error"]}

    # Two aborted transactions overlap, and each producer then commits one.
    for outcome in (ABORT, COMMIT):
        for producer in (first, second, first, second, first):
            yield session.add(producer, 0)
            yield session.send(producer, log)
        yield from (session.end(producer, outcome) for producer in (second, first))
    yield from (session.fetch(log, offset, size) for offset in range(log.end() + 1) for size in (1, 2**20))

    yield session.add(third, 1)
    yield from session.write_plainly(third, quiet)
    yield "lookup", "before the first batch", quiet.looked_up(quiet.partition.list_offsets(-1, isolation=1))
    yield session.fetch(quiet, 0)
    yield session.end(third, ABORT, "without records")
    yield from after_a_marker(session, third, quiet)
    yield from offsets_of_new_groups(session, second, log)

    fenced = dataclasses.replace(first)
    yield session.init(first, Producer(wire, first.name))
    for version in range(3):
        errors = {"add": fenced.add("fixed", 0, version=version), "offsets": fenced.add_offsets("fixed", version)}
        yield "fenced", version, errors | {"end": fenced.end(COMMIT, version)}
    yield "fenced", "init", {version: fenced.init(version=version) for version in (3, 4, 5)}
    yield "transactional batch", "after its transaction", session.produce(*session.sent[-2])
    yield session.add(first, 0)
    yield session.init(first, fenced, "of a fenced producer")
    yield "after the init of a fenced producer", None, {"state": first.describe()["state"], "commit": first.end(COMMIT)}
    yield session.add(second, 0)
    yield session.init(second, Producer(wire, second.name), "during a transaction")
    yield from session.listings(second, quiet)
    yield from timed_out(broker, wire)


def after_a_marker(session: Session, producer: Producer, log: Log) -> Iterator[Step]:
    """Looks up the log's only marker, and then an undecided record whose sequence the next transaction reuses."""
    yield session.add(producer, log.partition.index)
    yield "lookup", "of a marker", log.looked_up(log.partition.list_offsets(1001))
    yield "lookup", "of the largest time", log.looked_up(transactional.largest_time(log.partition, 1))
    future = int(time.time() * 1000) + HOUR_MS // 2
    yield "transactional batch", None, session.produce(producer, log, producer.batch(0, (future, b"old")))
    for isolation in (0, 1):
        yield "lookup", ("undecided", isolation), log.looked_up(transactional.largest_time(log.partition, isolation))
    yield session.end(producer, ABORT)
    yield session.add(producer, log.partition.index)
    # Neither broker stores it, but Kafka says that it did.
    yield "batch of an earlier transaction", None, session.produce(producer, log, producer.batch(0, (1, b"new")))
    yield session.end(producer, COMMIT)
    yield session.fetch(log, 0)


def offsets_of_new_groups(session: Session, producer: Producer, log: Log) -> Iterator[Step]:
    stranger = Member("new", 1, "stranger")

    def commit(member: Member, what: str) -> Step:
        return "transactional offsets", what, {"error": producer.commit_offset(member, log.partition, 1)}

    yield commit(stranger, "of a stranger, without a transaction")
    yield "add_offsets", None, {"error": producer.add_offsets("new")}
    yield commit(stranger, "of a stranger, without a group")
    yield commit(Member("new"), "that create the group")
    yield commit(stranger, "of a stranger")
    # Adding a group adds its whole partition or shard.
    errors = (producer.commit_offset(Member(f"other-{number}"), log.partition, 1) for number in range(200))
    yield "transactional offsets", "of a group that was not added", {"accepted": 0 in errors}
    yield session.end(producer, ABORT)
    yield "heartbeat", "of a stranger", stranger.heartbeat(session.wire)
    yield "add_offsets", None, {"error": producer.add_offsets("new")}
    yield commit(stranger, "of a stranger, after an abort")
    yield session.end(producer, ABORT)


def timed_out(broker: object, wire: Wire) -> Iterator[Step]:
    # A busy machine needs a longer timeout to get the writes in.
    for timeout_ms in (500, 4000, 30_000):
        session = Session(broker, wire, f"timeout-{timeout_ms}", timeout_ms)
        list(session.start())
        producer, log = session.producers[0], session.logs[0]
        errors = [*producer.add(session.topic, 0), producer.produce(log.partition, 0, b"lost")["error"]]
        errors += [producer.add_offsets(session.topic), producer.commit_offset(session.member, log.partition, 5)]
        if not any(errors):
            break
    until(lambda: producer.describe()["state"] == "CompleteAbort")
    fetched = log.fetch(0, 2**20, 1)
    yield "timeout", errors, {
        "batches": [control_type(one) for one in fetched["batches"]],
        "delivered": delivered(fetched),
        "positions": session.committed(log)[2],
        "batch": producer.produce(log.partition, 1, b"late")["error"],
        "offsets": producer.commit_offset(session.member, log.partition, 6),
        "add": producer.add(session.topic, 0),
        "commit": producer.end(COMMIT),
        "abort": producer.end(ABORT),
        "init": producer.init(),
        "state": producer.describe()["state"],
        "new init": Producer(wire, producer.name).init(),
    }  # fmt: skip
