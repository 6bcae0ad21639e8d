"""The share consumers of Java, franz-go and librdkafka, behind one interface."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from confluent_kafka import AcknowledgeType, ShareConsumer

from adapters.kafka.clients import franz, java
from adapters.kafka.clients.remote import Driver
from rig.waiting import until

PROGRAMS = {"java": java.Client.PROGRAM, "franz-go": franz.Client.PROGRAM}
CLIENTS = [*PROGRAMS, "librdkafka"]


class Remote:
    def __init__(self, driver: Driver, bootstrap: str, group: str, topic: str) -> None:
        self.driver = driver
        driver.ask("share_join", member="member", at={"bootstrap": bootstrap}, group=group, topic=topic)

    def poll(self) -> list[tuple[str, int]]:
        return [(value, count) for value, count in self.driver.ask("share_poll", member="member")]

    def acknowledge(self, *types: int) -> bool:
        return bool(self.driver.ask("share_acknowledge", member="member", types=types))

    def close(self) -> None:
        self.driver.ask("share_leave", member="member")


class Librdkafka:
    def __init__(self, settings: dict, group: str, topic: str) -> None:
        self.consumer = ShareConsumer({"group.id": group, "share.acknowledgement.mode": "explicit", **settings})
        self.consumer.subscribe([topic])
        self.polled: list = []

    def poll(self) -> list[tuple[str, int]]:
        self.polled = list(self.consumer.poll(0.2))
        assert not any(one.error() for one in self.polled), [one.error() for one in self.polled]
        return [(one.value().decode(), one.delivery_count()) for one in self.polled]

    def acknowledge(self, *types: int) -> bool:
        for message, kind in zip(self.polled, types, strict=True):
            self.consumer.acknowledge(message, AcknowledgeType(kind))
        return not any(self.consumer.commit_sync().values())

    def close(self) -> None:
        self.consumer.close()


@contextlib.contextmanager
def joined(client: str, bootstrap: str, group: str, topic: str) -> Iterator[Remote | Librdkafka]:
    """A member that leaves after the block. `poll` gives values and delivery counts, and `acknowledge` one type each."""
    with contextlib.ExitStack() as stack:
        if client in PROGRAMS:
            driver = stack.enter_context(contextlib.closing(Driver(PROGRAMS[client])))
            member: Remote | Librdkafka = Remote(driver, bootstrap, group, topic)
        else:
            member = Librdkafka({"bootstrap.servers": bootstrap, "log_level": 0}, group, topic)
        yield stack.enter_context(contextlib.closing(member))


def take(member: Remote | Librdkafka) -> list[tuple[str, int]]:
    return list(until(member.poll, "records for the share consumer"))
