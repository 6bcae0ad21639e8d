"""Delays each kind of request into a producer's next transaction, for every client of the matrix.

A relay holds one request back and closes the client's connection. During the next transaction it sends the request on
the broker's side of that connection.
"""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import socket
import threading

import pytest

from adapters.kafka import matrix
from adapters.kafka.clients import relay, rows
from adapters.kafka.clients.transactions import TIMEOUT_MS, write
from rig.kafka.protocol import Partition
from rig.kafka.transactional import ADD_OFFSETS, ADD_PARTITIONS, COMMIT_OFFSETS, END, committed, delivered
from rig.kafka.wire import INIT_PRODUCER_ID, PRODUCE, Wire
from rig.waiting import PATIENCE, until

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@dataclasses.dataclass
class Case:
    held: int
    # Whether each of the two transactions commits. Sarama sends offsets only with a commit.
    commits: tuple[bool, bool] = (True, True)
    # The request of the second transaction that the held one arrives just before.
    before: int = END
    # The late request may make the second transaction fail, as docs/reference/kafka-api.md says.
    may_interfere: bool = False


CASES = {
    "InitProducerId": Case(INIT_PRODUCER_ID, may_interfere=True),
    "AddPartitionsToTxn": Case(ADD_PARTITIONS, (False, True)),
    "Produce_of_an_abort": Case(PRODUCE, (False, True)),
    "Produce_of_a_commit": Case(PRODUCE),
    "AddOffsetsToTxn": Case(ADD_OFFSETS),
    "TxnOffsetCommit_after_newer_offsets": Case(COMMIT_OFFSETS),
    "TxnOffsetCommit_before_newer_offsets": Case(COMMIT_OFFSETS, before=COMMIT_OFFSETS, may_interfere=True),
    "EndTxn_of_an_abort": Case(END, (False, True)),
    "EndTxn_of_a_commit": Case(END, (True, False)),
}


class Delay:
    """The progress of one late request."""

    def __init__(self, case: Case) -> None:
        self.case = case
        self.held, self.next_began, self.released, self.answered = (threading.Event() for _ in range(4))


class Delaying(relay.Connection):
    delay: Delay
    held: bytes | None = None

    def send_request(self, frame: bytes, upstream: socket.socket) -> None:
        delay, kind = self.delay, int.from_bytes(frame[4:6], "big")
        if kind == delay.case.held and not delay.held.is_set():
            self.held = frame
            delay.held.set()
            self.request.shutdown(socket.SHUT_RDWR)
            if delay.released.wait(PATIENCE):
                upstream.sendall(frame)
                delay.answered.wait(rows.PATIENCE)
            raise ConnectionAbortedError
        if kind == delay.case.before and delay.next_began.is_set():
            delay.released.set()
            delay.answered.wait(rows.PATIENCE)
        upstream.sendall(frame)

    def send_response(self, frame: bytes) -> None:
        if self.held is None:
            super().send_response(frame)
        elif frame[4:8] == self.held[8:12]:
            self.delay.answered.set()


class Application(contextlib.ExitStack):
    """Writes one record in each transaction, with an offset if its client can. An error replaces its producer."""

    def __init__(self, client, topic: str) -> None:
        super().__init__()
        self.client, self.topic, self.producer = client, topic, None

    def transact(self, number: int, commit: bool) -> Exception | None:
        try:
            if self.producer is None:
                self.producer = self.client.transactional(self.topic, TIMEOUT_MS)
                self.callback(self.producer.close)
            write(self.producer, [self.topic], f"record {number}")
            if self.client.SENDS_OFFSETS:
                self.producer.send_offset(self.topic, self.topic, number)
            self.producer.end(commit)
        except Exception as error:
            print(f"        transaction {number} failed: {type(error).__name__}: {error}".strip("\n"), flush=True)
            self.producer = None
            return error
        return None


def read(log: Partition) -> tuple[list[int], int]:
    """The committed records and the group's offset, once no transaction is open."""

    def settled() -> tuple[list[int], int] | None:
        position, fetched = committed(log, log.topic, stable=True), log.fetch(0, isolation=1)
        if position["error"] or fetched["error"] or fetched["stable"] != fetched["high_watermark"]:
            return None
        return [int(one.partition(b"record ")[2][:1]) for one in delivered(fetched)], position["offset"]

    return until(settled)


def cases() -> list:
    return [
        pytest.param(name, case, id=f"{name}-{title}")
        for name in matrix.CLIENTS
        for title, case in CASES.items()
        if matrix.load(name).Client.SENDS_OFFSETS or case.held not in (ADD_OFFSETS, COMMIT_OFFSETS)
    ]


@pytest.mark.parametrize(("name", "case"), cases())
def test_a_client_survives_a_late_request(shared, name, case):
    topic, delay = shared.create_topic(), Delay(case)
    with contextlib.ExitStack() as stack:
        relays = stack.enter_context(relay.relayed(shared, type("Handler", (Delaying,), {"delay": delay})))
        entry = copy.copy(shared)
        entry.kafka_bootstrap = relays[shared.kafka_bootstrap].address
        client = matrix.load(name).Client(entry)
        stack.callback(getattr(client, "close", lambda: None))
        application = stack.enter_context(Application(client, topic))

        first_error = application.transact(1, case.commits[0])
        assert delay.held.is_set(), "the client did not send the request"
        delay.next_began.set()
        second_error = application.transact(2, case.commits[1])
        assert delay.answered.is_set(), "the late request got no response"
        assert case.may_interfere or not second_error, "the late request made the next transaction fail"
        if second_error:
            # A new producer ends what the failed one left open.
            assert not application.transact(3, False)

        with Wire(shared) as wire:
            records, offset = read(Partition(wire, topic))
    # After an error, a commit may have either outcome.
    outcomes = zip((1, 2), case.commits, (first_error, second_error), strict=True)
    assert records == [number for number, commit, error in outcomes if commit and (not error or number in records)]
    assert offset == (records[-1] if records and client.SENDS_OFFSETS else -1), (records, offset)
