"""Real Kafka clients lose and skip nothing across kills, reboots and a lost end of the log."""

import contextlib
import signal
import subprocess

from confluent_kafka import Consumer, TopicPartition

from adapters.kafka.brokers import append, connect
from adapters.kafka.clients import confluent, java, kafka_python, kafkajs, remote, sarama
from adapters.kafka.clients.rows import count, fresh
from rig import power
from rig.waiting import until


def one_copy(cluster) -> str:
    """Creates a stream whose tail a power cut can take."""
    return cluster.create_stream(replication_factor=1, consistency="Leader")


def offsets(consumer: Consumer, last: int) -> list[int]:
    """Reads up to and including the record at `last`."""
    found: list[int] = []
    while last not in found:
        found += [one.offset() for one in until(lambda: confluent.Client.good(consumer.consume(200, 0.1)))]
    return found


def test_librdkafka_and_java_read_on_after_a_kill_a_reboot_and_a_lost_tail(module_cluster):
    topic, client = one_copy(module_cluster), confluent.Client(module_cluster)
    with contextlib.closing(java.Client(module_cluster)) as jvm, contextlib.closing(client.consumer()) as consumer:
        member = jvm.join(topic, fresh("group"))
        consumer.assign([TopicPartition(topic, 0, 0)])

        def both_read(first: int, records: int) -> None:
            taken = member.taken()
            assert append(connect(module_cluster, topic), records) == first
            assert offsets(consumer, first + records - 1) == list(range(first, first + records))
            until(lambda: member.taken() >= taken + records)
            seen = member.look()
            assert (seen["taken"], seen["rebalances"]) == (taken + records, 1), seen

        both_read(0, 20)
        power.restart(module_cluster, signal.SIGKILL)
        both_read(20, 20)
        power.cut_power(module_cluster)
        both_read(40, 20)
        lose = power.checkpoint(module_cluster, topic)
        both_read(60, 40)
        power.cut_power(module_cluster, lose)
        both_read(60, 50)


def test_a_group_that_committed_beyond_a_lost_tail_resumes_at_the_cut(module_cluster):
    log, client = connect(module_cluster, one_copy(module_cluster)), confluent.Client(module_cluster)
    append(log, 60)
    lose = power.checkpoint(module_cluster, log.topic)
    append(log, 40)
    group = fresh("group")
    with contextlib.closing(client.members(log.topic, group, 1)[0]) as consumer:
        offsets(consumer, 99)
        consumer.commit(asynchronous=False)
    power.cut_power(module_cluster, lose)
    append(connect(module_cluster, log.topic), 50)
    with contextlib.closing(client.members(log.topic, group, 1)[0]) as consumer:
        assert offsets(consumer, 109) == list(range(60, 110))
    with contextlib.closing(java.Client(module_cluster)) as jvm:
        member = jvm.join(log.topic, group)
        until(member.taken)
        assert member.look()["first"] == 60


def test_a_kafka_python_group_that_committed_beyond_a_lost_tail_resumes_at_the_cut(module_cluster):
    log, group = connect(module_cluster, one_copy(module_cluster)), fresh("group")
    client = kafka_python.Client(module_cluster)

    def read_and_commit(last: int) -> list[int]:
        found: list[int] = []
        with contextlib.closing(client.consumer(group)) as consumer:
            consumer.subscribe([log.topic])
            until(lambda: found.extend(one.offset for one in client.polled(consumer)) or last in found)
            consumer.commit()
        return found

    append(log, 60)
    lose = power.checkpoint(module_cluster, log.topic)
    append(log, 40)
    read_and_commit(99)
    power.cut_power(module_cluster, lose)
    append(connect(module_cluster, log.topic), 50)
    assert read_and_commit(109) == list(range(60, 110))
    # An epoch that ended without a loss moves nothing back.
    power.cut_power(module_cluster)
    append(connect(module_cluster, log.topic), 5)
    assert read_and_commit(114) == list(range(110, 115))


def test_groups_that_commit_no_epoch_resume_at_the_cut(module_cluster):
    log = connect(module_cluster, one_copy(module_cluster))
    groups = {module: fresh("group") for module in (kafkajs, sarama)}

    def all_read_and_commit(first: int, end: int) -> None:
        for module, group in groups.items():
            with contextlib.closing(module.Client(module_cluster)) as client:
                member = client.join(log.topic, group)
                until(member.taken)
                assert member.look()["first"] == first, (module.TITLE, member.look())
                until(lambda member=member: member.taken() == end - first)
                member.commit(log.topic, end)
                member.leave()

    append(log, 60)
    lose = power.checkpoint(module_cluster, log.topic)
    append(log, 40)
    all_read_and_commit(0, 100)
    power.cut_power(module_cluster, lose)
    append(connect(module_cluster, log.topic), 50)
    all_read_and_commit(60, 110)
    # An epoch that ended without a loss moves nothing back.
    power.cut_power(module_cluster)
    append(connect(module_cluster, log.topic), 5)
    all_read_and_commit(110, 115)


def test_librdkafka_reports_a_truncation_when_it_may_not_reset(module_cluster):
    log, client = connect(module_cluster, one_copy(module_cluster)), confluent.Client(module_cluster)
    append(log, 60)
    lose = power.checkpoint(module_cluster, log.topic)
    append(log, 40)
    with contextlib.closing(client.consumer(auto_offset_reset="error")) as consumer:
        consumer.assign([TopicPartition(log.topic, 0, 0)])
        offsets(consumer, 99)
        power.cut_power(module_cluster, lose)
        error = until(lambda: consumer.consume(1, 0.1))[0].error()
        assert error and "truncation" in error.str(), error


def test_two_idempotent_platformatic_producers_store_every_record(shared):
    topic, program = shared.create_topic(), (remote.HERE / "kafkajs" / "platformatic.mjs").read_bytes()
    command = ["node", "--input-type=module", "-", shared.kafka_bootstrap, topic]
    subprocess.run(command, input=program, cwd=remote.home("kafkajs"), check=True, timeout=100)
    assert count(shared, topic) == 4000, count(shared, topic)
