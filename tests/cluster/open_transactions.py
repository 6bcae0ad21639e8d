"""Kafka transactions that stay open for as long as a test needs."""

import confluent_kafka as kafka

from rig.waiting import PATIENCE


def producer_of(bootstrap: str, name: str) -> kafka.Producer:
    """A producer whose transactions outlast any test."""
    producer = kafka.Producer(
        {"bootstrap.servers": bootstrap, "transactional.id": name, "transaction.timeout.ms": 3_600_000, "log_level": 0}
    )
    producer.init_transactions(PATIENCE)
    return producer


def begin(producer: kafka.Producer, topic: str, records: list[tuple[str, str]]) -> None:
    """Opens a transaction, and waits until its keys and values are in the log."""
    producer.begin_transaction()
    for key, value in records:
        producer.produce(topic, value, key, partition=0)
    assert producer.flush(PATIENCE) == 0
