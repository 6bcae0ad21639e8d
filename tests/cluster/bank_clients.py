"""The programs of bank.py. Each prints what it did or saw, one JSON list to a line.

Usage: bank_clients.py ROLE KAFKA_BOOTSTRAP NAME
"""

import faulthandler
import json
import random
import sys
import time
import uuid

import confluent_kafka as kafka
import felix

ROLE, BOOTSTRAP, NAME = sys.argv[1:]
TIMEOUT_SECONDS = 5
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
                time.sleep(0.1)


def copier() -> None:
    """Copies each debit to both shards of `copies`, with its offset. It exits after any error, and is started again."""
    producer = kafka.Producer(KAFKA | {"transactional.id": NAME, "transaction.timeout.ms": TIMEOUT_SECONDS * 1000})
    producer.init_transactions()
    consumer = kafka.Consumer(READER | {"group.id": "copiers", "session.timeout.ms": 6000, "heartbeat.interval.ms": 500})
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
            # This call hangs if the group's coordinator leaves the metadata (librdkafka issues 5511 and 5456).
            faulthandler.dump_traceback_later(2 * TIMEOUT_SECONDS, exit=True)
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            faulthandler.cancel_dump_traceback_later()
            producer.flush()
            (producer.commit_transaction if commits else producer.abort_transaction)()
            note("committed" if commits else "aborted", run)


def kafka_reader() -> None:
    consumer = kafka.Consumer(READER | {"group.id": "unused"})
    shards = [("debits", 2), ("credits", 2), ("copies", 2)]
    consumer.assign([kafka.TopicPartition(topic, shard, 0) for topic, count in shards for shard in range(count)])
    while True:
        for record in consumer.consume(100, 0.1):
            if not record.error():
                note(record.topic(), json.loads(record.value()))


{"teller": teller, "auditor": auditor, "copier": copier, "kafka-reader": kafka_reader}[ROLE]()
