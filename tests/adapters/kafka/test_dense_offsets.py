"""Changes of leader leave no gaps in a topic's offsets."""

import contextlib
import shutil

import pytest
from confluent_kafka import Producer, TopicPartition

from adapters.kafka.clients import confluent
from adapters.kafka.test_exactly_once import bootstrap, feeding
from rig.waiting import PATIENCE, until


@pytest.mark.parametrize("changes", [4, pytest.param(100, marks=[pytest.mark.long, pytest.mark.timeout(3600)])])
def test_offsets_are_consecutive_through_failovers_and_moves_under_load(cluster, changes):
    stream = cluster.create_stream()
    topic, acknowledged = cluster.topic(stream), []
    producer = Producer({"bootstrap.servers": bootstrap(cluster), "enable.idempotence": True, "log_level": 0})

    def send(word, count):
        producer.produce(topic, str(count), word, on_delivery=lambda error, it: acknowledged.append(error or it.offset()))
        producer.poll(0)

    def await_progress():
        before = len(written)
        until(lambda: len(acknowledged) > before, "a new record to be acknowledged")

    with feeding(send) as written:
        for number in range(changes):
            leader = cluster.leader(stream)
            if kind := ("kill", None, "stop", None)[number % 4]:
                with cluster.fault(kind, leader):
                    await_progress()
                cluster.await_shards()
            else:
                cluster.make_leader(cluster.others(leader)[number // 4 % 2], stream)
                await_progress()
    assert producer.flush(PATIENCE) == 0
    assert acknowledged == list(range(len(written)))
    client = confluent.Client(cluster)
    with contextlib.closing(client.consumer()) as consumer:
        assert consumer.get_watermark_offsets(TopicPartition(topic, 0), PATIENCE) == (0, len(written))
    assert [one.offset() for one in client.read(topic, len(written))] == acknowledged
    assert cluster.json("stream", "info", stream)["records"] == len(written)


def test_a_restored_shard_skips_ahead_once_and_goes_on_above_the_generations_that_wrote_nothing(cluster):
    stream, backup = cluster.create_stream(), cluster.home / "backup"

    def publish_and_locate(value):
        cluster.publish(stream, [value])
        [*_, one] = confluent.Client(cluster).read(cluster.topic(stream), len(cluster.read(stream)))
        return one.offset(), one.leader_epoch()

    _, written = publish_and_locate("before")
    for _ in range(3):
        cluster.make_leader(cluster.others(cluster.leader(stream))[0], stream)
    idle = cluster.assignments(stream)[0]["generation"]
    cluster.run("cluster", "backup", backup)
    cluster.stop_all()
    shutil.rmtree(cluster.data)
    cluster.run("cluster", "restore", backup, "--data-dir", cluster.data)
    cluster.start_all()
    cluster.await_shards()
    offset, restored = publish_and_locate("after")
    assert offset > 1 and written < idle < restored
    assert publish_and_locate("next")[0] == offset + 1
