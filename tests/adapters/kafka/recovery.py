"""Checks that real Kafka clients lose and skip nothing across kills, reboots and a lost end of the log.

    python tests/kafka/recovery.py DIRECTORY_OF_OUR_PROGRAMS [PART_OF_A_NAME]

Needs tests/kafka/requirements.txt, and the Java and Node parts of tests/kafka/install in $FELIX_KAFKA_CLIENTS.
"""

from __future__ import annotations

import contextlib
import signal
import subprocess

import harness
import restartable
from clients.rows import count, fresh, until
from confluent_kafka import Consumer, TopicPartition
from harness import check
from restartable import Machine
from restarts import append, connect

from clients import confluent, java, kafka_python, kafkajs, remote, sarama


def one_copy(machine: Machine) -> str:
    """Creates a stream whose tail a power cut can take."""
    return machine.node.create_stream(replication_factor=1, consistency="Leader")


def offsets(consumer: Consumer, last: int) -> list[int]:
    """Reads up to and including the record at `last`."""
    found: list[int] = []
    while last not in found:
        found += [one.offset() for one in until(lambda: confluent.Client.good(consumer.consume(200, 0.1)))]
    return found


@check
def librdkafka_and_java_read_on_after_a_kill_a_reboot_and_a_lost_tail(machine: Machine) -> None:
    topic, client = one_copy(machine), confluent.Client(machine.node)
    with contextlib.closing(java.Client(machine.node)) as jvm, contextlib.closing(client.consumer()) as consumer:
        member = jvm.join(topic, fresh("group"))
        consumer.assign([TopicPartition(topic, 0, 0)])

        def both_read(first: int, records: int) -> None:
            taken = member.taken()
            assert append(connect(machine, topic), records) == first
            assert offsets(consumer, first + records - 1) == list(range(first, first + records))
            until(lambda: member.taken() >= taken + records)
            seen = member.look()
            assert (seen["taken"], seen["rebalances"]) == (taken + records, 1), seen

        both_read(0, 20)
        machine.restart(signal.SIGKILL)
        both_read(20, 20)
        machine.cut_power()
        both_read(40, 20)
        lose = machine.checkpoint(topic)
        both_read(60, 40)
        machine.cut_power(lose)
        both_read(60, 50)


@check
def a_group_that_committed_beyond_a_lost_tail_resumes_at_the_cut(machine: Machine) -> None:
    log, client = connect(machine, one_copy(machine)), confluent.Client(machine.node)
    append(log, 60)
    lose = machine.checkpoint(log.topic)
    append(log, 40)
    group = fresh("group")
    with contextlib.closing(client.members(log.topic, group, 1)[0]) as consumer:
        offsets(consumer, 99)
        consumer.commit(asynchronous=False)
    machine.cut_power(lose)
    append(connect(machine, log.topic), 50)
    with contextlib.closing(client.members(log.topic, group, 1)[0]) as consumer:
        assert offsets(consumer, 109) == list(range(60, 110))
    with contextlib.closing(java.Client(machine.node)) as jvm:
        member = jvm.join(log.topic, group)
        until(member.taken)
        assert member.look()["first"] == 60


@check
def a_kafka_python_group_that_committed_beyond_a_lost_tail_resumes_at_the_cut(machine: Machine) -> None:
    log, group = connect(machine, one_copy(machine)), fresh("group")
    client = kafka_python.Client(machine.node)

    def read_and_commit(last: int) -> list[int]:
        found: list[int] = []
        with contextlib.closing(client.consumer(group)) as consumer:
            consumer.subscribe([log.topic])
            until(lambda: found.extend(one.offset for one in client.polled(consumer)) or last in found)
            consumer.commit()
        return found

    append(log, 60)
    lose = machine.checkpoint(log.topic)
    append(log, 40)
    read_and_commit(99)
    machine.cut_power(lose)
    append(connect(machine, log.topic), 50)
    assert read_and_commit(109) == list(range(60, 110))
    # An epoch that ended without a loss moves nothing back.
    machine.cut_power()
    append(connect(machine, log.topic), 5)
    assert read_and_commit(114) == list(range(110, 115))


@check
def groups_that_commit_no_epoch_resume_at_the_cut(machine: Machine) -> None:
    log = connect(machine, one_copy(machine))
    groups = {module: fresh("group") for module in (kafkajs, sarama)}

    def all_read_and_commit(first: int, end: int) -> None:
        for module, group in groups.items():
            with contextlib.closing(module.Client(machine.node)) as client:
                member = client.join(log.topic, group)
                until(member.taken)
                assert member.look()["first"] == first, (module.TITLE, member.look())
                until(lambda member=member: member.taken() == end - first)
                member.commit(log.topic, end)
                member.leave()

    append(log, 60)
    lose = machine.checkpoint(log.topic)
    append(log, 40)
    all_read_and_commit(0, 100)
    machine.cut_power(lose)
    append(connect(machine, log.topic), 50)
    all_read_and_commit(60, 110)
    # An epoch that ended without a loss moves nothing back.
    machine.cut_power()
    append(connect(machine, log.topic), 5)
    all_read_and_commit(110, 115)


@check
def librdkafka_reports_a_truncation_when_it_may_not_reset(machine: Machine) -> None:
    log, client = connect(machine, one_copy(machine)), confluent.Client(machine.node)
    append(log, 60)
    lose = machine.checkpoint(log.topic)
    append(log, 40)
    with contextlib.closing(client.consumer(auto_offset_reset="error")) as consumer:
        consumer.assign([TopicPartition(log.topic, 0, 0)])
        offsets(consumer, 99)
        machine.cut_power(lose)
        error = until(lambda: consumer.consume(1, 0.1))[0].error()
        assert error and "truncation" in error.str(), error


@check
def two_idempotent_platformatic_producers_store_every_record(machine: Machine) -> None:
    topic, program = machine.node.create_stream(), (remote.HERE / "kafkajs" / "platformatic.mjs").read_bytes()
    command = ["node", "--input-type=module", "-", machine.node.kafka_bootstrap, topic]
    subprocess.run(command, input=program, cwd=remote.home("kafkajs"), check=True, timeout=100)
    assert count(machine.node, topic) == 4000, count(machine.node, topic)


if __name__ == "__main__":
    raise SystemExit(harness.main(restartable.start))
