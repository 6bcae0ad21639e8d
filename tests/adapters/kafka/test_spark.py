"""Kills and moves a topic's leader under Spark's direct and structured streams, which keep their default settings.

Needs the part `spark` of tests/adapters/kafka/install too.
"""

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from adapters.kafka.test_exactly_once import WORDS, bootstrap, feeding
from rig.cluster import Cluster
from rig.kafka import jvm
from rig.waiting import PATIENCE

pytestmark = pytest.mark.long

TOPIC = "words"


@pytest.mark.parametrize("kind", ["direct", "structured"])
def test_spark_reads_consecutive_offsets_through_changes_of_leader(cluster: Cluster, kind: str) -> None:
    client = {"bootstrap.servers": bootstrap(cluster), "log_level": 0}
    admin, producer = AdminClient(client), Producer(client | {"enable.idempotence": True})
    admin.create_topics([NewTopic(TOPIC, 1, 3)])[TOPIC].result(PATIENCE)
    arguments = kind, bootstrap(cluster), TOPIC, cluster.home
    command = jvm.command("PrintRecords", *arguments, home=jvm.HOME.with_name("spark"))
    spark = cluster.spawn("spark", command, {"SPARK_LOCAL_IP": "127.0.0.1"}, cwd=cluster.home)

    def await_records(count: int) -> None:
        cluster.started("spark", spark, lambda: len(cluster.output("spark")) >= count)

    with feeding(lambda word, count: producer.produce(TOPIC, str(count), word)) as written:
        await_records(len(written) + WORDS)
        for broker in cluster.brokers:
            cluster.make_leader(broker, TOPIC)
            await_records(len(written) + WORDS)
            with cluster.fault("kill", broker):
                await_records(len(written) + WORDS)
            cluster.await_shards()
        cluster.make_leader(cluster.others(cluster.leader(TOPIC))[0], TOPIC)
        await_records(len(written) + WORDS)

    await_records(len(written))
    assert cluster.output("spark") == [f"{offset} {record}" for offset, record in enumerate(written)]
