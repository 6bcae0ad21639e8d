"""The programs of bank.py. Each prints what it did or saw, one JSON list to a line.

Usage: bank_clients.py ROLE KAFKA_BOOTSTRAP NAME
"""

import contextlib
import json
import os
import random
import sys
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from types import SimpleNamespace
from typing import Any

import confluent_kafka as kafka
import felix

from rig.kafka import transactional
from rig.kafka.protocol import Member, Partition
from rig.kafka.wire import Wire

ROLE, BOOTSTRAP, NAME = sys.argv[1:]
TIMEOUT_SECONDS = 5
# The longest that the brokers may keep a copier retrying or waiting in one call.
PATIENCE_SECONDS = 120
KAFKA = {"bootstrap.servers": BOOTSTRAP, "log_level": 2, "topic.metadata.refresh.interval.ms": 2000}
READER = KAFKA | {"auto.offset.reset": "earliest", "enable.auto.commit": False, "isolation.level": "read_committed"}


def note(*fields: object) -> None:
    print(json.dumps(fields), flush=True)


def connect() -> felix.Connection:
    """Waits out a fault that is under way when the program starts."""
    while True:
        try:
            return felix.connect()
        except felix.ConnectionError:
            # No event announces a broker's return, and retrying at once would take the CPU that it needs to recover.
            time.sleep(0.2)


def transfer(txn: felix.Transaction, job: felix.GroupRecord) -> None:
    """Each run has an id of its own, so a record of an aborted run cannot pass for one of the committed run."""
    number, payer, payee, amount = job.json()
    run = uuid.uuid4().hex
    for stream, account, change in (("debits", payer, -amount), ("credits", payee, amount)):
        balance, changes = json.loads(txn.get("accounts", account) or "[0, 0]")
        txn.put("accounts", account, json.dumps([balance + change, changes + 1]))
        txn.publish(stream, json.dumps([number, run, account, balance + change, changes + 1]), key=account)
    txn.add("accounts", "transfers")


def teller() -> None:
    group = connect().group("transfers", "tellers")
    group.transactional_worker(transfer, concurrency=2, visibility=TIMEOUT_SECONDS, timeout=TIMEOUT_SECONDS).run()


def auditor() -> None:
    """Reads each debit's account as soon as it sees the debit."""
    client = connect()
    for event in client.subscribe("debits", start="earliest"):
        debit = json.loads(event.payload)
        while True:
            try:
                note(debit, json.loads(client.cache("accounts").get(debit[2]) or "[0, 0]"))
                break
            except (felix.ConnectionError, felix.ShardUnavailableError, felix.OutcomeUnknownError):
                # No event announces the new leader, so this polls, slowly enough to leave the CPU to the failover.
                time.sleep(0.1)


class Watchdog:
    """Ends the program if `send_offsets_to_transaction` does not return, and notes which side was at fault.

    librdkafka can hang in that call when the group's coordinator leaves the metadata (its issues 5511 and 5456). Its
    statistics then show that it neither sends requests nor awaits a response.
    """

    REQUESTS = ("FindCoordinator", "AddOffsetsToTxn", "TxnOffsetCommit")

    def __init__(self) -> None:
        self.pool = ThreadPoolExecutor(1)
        self.brokers: list[dict[str, Any]] = []

    def update(self, statistics: str) -> None:
        self.brokers = list(json.loads(statistics)["brokers"].values())

    def watch(self, producer: kafka.Producer, call: Callable[[], None], run: str) -> None:
        running, idle, before = self.pool.submit(call), 0, -1
        # Counts rounds instead of reading a clock, because the test pauses this process.
        for _ in range(PATIENCE_SECONDS):
            if wait([running], 1).done:
                return running.result()
            producer.poll(0)
            sent = sum(broker["req"][kind] for broker in self.brokers for kind in self.REQUESTS)
            is_waiting = any(broker["waitresp_cnt"] for broker in self.brokers)
            idle, before = idle + 1 if sent == before and not is_waiting else 0, sent
            if idle == 2 * TIMEOUT_SECONDS:
                break
        note("hung" if idle == 2 * TIMEOUT_SECONDS else "unanswered", run)
        print(json.dumps(self.brokers), file=sys.stderr, flush=True)
        # An ordinary exit would wait for the call.
        os._exit(1)


def copier() -> None:
    """Copies each debit to both shards of `copies`, with its offset. It exits after any error, and is started again."""
    watchdog = Watchdog()
    settings = {"transactional.id": NAME, "transaction.timeout.ms": TIMEOUT_SECONDS * 1000}
    producer = kafka.Producer(KAFKA | settings | {"statistics.interval.ms": 500, "stats_cb": watchdog.update})
    producer.init_transactions()
    group = {"group.id": "copiers", "session.timeout.ms": 6000, "heartbeat.interval.ms": 500}
    consumer = kafka.Consumer(READER | group)
    consumer.subscribe(["debits"])
    while True:
        debits = [debit for debit in consumer.consume(20, 0.1) if not debit.error()]
        for commits in ([False, True] if random.random() < 0.2 else [True]) if debits else []:
            run = uuid.uuid4().hex
            producer.begin_transaction()
            for debit in debits:
                for shard in (0, 1):
                    producer.produce("copies", json.dumps([json.loads(debit.value())[0], run]), partition=shard)
            ends = {debit.partition(): debit.offset() + 1 for debit in debits}
            offsets = [kafka.TopicPartition("debits", shard, end) for shard, end in ends.items()]
            send_offsets = partial(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())
            watchdog.watch(producer, send_offsets, run)
            producer.flush()
            (producer.commit_transaction if commits else producer.abort_transaction)()
            note("committed" if commits else "aborted", run)


def probe() -> None:
    """Sends a hung copier's requests on a new connection, without librdkafka, and aborts. Exits once all succeed."""
    while True:
        # A broker that has just returned may not serve yet. A request without a response raises TimeoutError.
        with contextlib.suppress(ConnectionError, EOFError), Wire(SimpleNamespace(kafka_bootstrap=BOOTSTRAP)) as wire:
            producer = transactional.Producer(wire, NAME)
            error = (
                producer.init(PATIENCE_SECONDS * 1000)
                or producer.add_offsets("copiers")
                or producer.commit_offset(Member("copiers"), Partition(wire, "debits"), 0)
                or producer.end(transactional.ABORT)
            )
            if not error:
                return
            print(f"{BOOTSTRAP} answered the probe with error {error}", file=sys.stderr)
        # The refusal lasts until a failover ends, which no event announces.
        time.sleep(0.5)


def kafka_reader() -> None:
    consumer = kafka.Consumer(READER | {"group.id": "unused"})
    shards = [("debits", 2), ("credits", 2), ("copies", 2)]
    consumer.assign([kafka.TopicPartition(topic, shard, 0) for topic, count in shards for shard in range(count)])
    while True:
        for record in consumer.consume(100, 0.1):
            if not record.error():
                note(record.topic(), json.loads(record.value()))


{"teller": teller, "auditor": auditor, "copier": copier, "probe": probe, "kafka-reader": kafka_reader}[ROLE]()
