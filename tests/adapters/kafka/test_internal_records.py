"""Clients that hand unknown control records to the application get none of ours."""

import json
import subprocess
import sys

import pytest

from adapters.kafka.brokers import create
from adapters.kafka.clients.remote import home
from adapters.kafka.clients.rows import fresh
from rig.kafka import protocol
from rig.kafka.protocol import CONTROL
from rig.kafka.transactional import COMMIT, Producer, control_type
from rig.leaders import move_leaders
from rig.waiting import PATIENCE, until

KAFKA_PYTHON = """
import json, sys
sys.path.insert(0, sys.argv[1])
import kafka
assert kafka.__version__ == "2.0.2"
consumer = kafka.KafkaConsumer(bootstrap_servers=sys.argv[2], auto_offset_reset="earliest")
consumer.assign([kafka.TopicPartition(sys.argv[3], 0)])
for message in consumer:
    print(json.dumps(message.value.decode("latin-1")), flush=True)
    if message.value == b"end":
        break
"""
READERS = {
    "kafka-go": [home("go") / "segmentio"],
    "kafka-python-2": [sys.executable, "-c", KAFKA_PYTHON, home("kafka_python_2")],
}


def append(log, value):
    until(lambda: log.produce(protocol.batch([(1, value)]))["error"] == 0, f"an append to {log.topic}")


def change_leader(cluster, log):
    stream = log.topic.rpartition(".")[2]
    move_leaders(cluster, stream, [name for name in cluster.brokers if name != cluster.leader(stream)][:1])


@pytest.mark.parametrize("reader", READERS)
def test_a_reader_gets_only_what_was_produced_through_changes_of_leader(shared, reader):
    log = create(shared)
    append(log, b"a")
    for _ in range(2):
        change_leader(shared, log)
    append(log, b"b")
    change_leader(shared, log)
    with subprocess.Popen([*READERS[reader], shared.kafka_bootstrap, log.topic], stdout=subprocess.PIPE) as program:
        try:
            values = [json.loads(program.stdout.readline()) for _ in "ab"]
            change_leader(shared, log)
            append(log, b"end")
            values += map(json.loads, program.communicate(timeout=PATIENCE)[0].splitlines())
        finally:
            program.kill()
    assert values == ["a", "b", "end"]


def test_the_only_control_batch_of_a_transaction_is_its_marker(shared):
    log = create(shared)
    producer = Producer(log.wire, fresh("writer"))
    until(lambda: producer.init() == 0)
    until(lambda: producer.add(log.topic, 0) == [0])
    assert producer.produce(log, 0, b"value")["error"] == producer.end(COMMIT) == 0
    controls = until(lambda: [one for one in log.fetch(0)["batches"] if one[22] & CONTROL])
    assert list(map(control_type, controls)) == [COMMIT]
