"""Stops brokers and instances under running pipelines, and counts loss, duplicates and order.

Every test runs against Felix's Kafka listener and against Apache Kafka.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from adapters.pipeline.instances import Kafka, Pipeline, kafka_of, tally, webhook
from adapters.pipeline.servers import between, case, down
from rig.waiting import until

IN_FLIGHT = 50
ALL = range(900)

on_one_server = between(case("shared", None), case("apache", None))
with_an_outage = between(case("shared", "cluster"), case("shared_single", "own_apache"))


@dataclass
class Brokers:
    near: Kafka
    far: Kafka
    far_is_down: Callable[[], contextlib.AbstractContextManager]

    def pipeline(self, source: str, destinations: list[dict], **more: object) -> Pipeline:
        file = {
            "kafka": {"near": {"brokers": self.near.bootstrap}, "far": {"brokers": self.far.bootstrap}},
            "source": {"topic": source, "cluster": "near", "session_timeout": "6s"},
            "destinations": destinations,
            "max_in_flight": IN_FLIGHT,
        }
        return Pipeline(**file | more)

    def await_commit(self, pipeline: Pipeline, source: str, count: int) -> None:
        until(lambda: sum(self.near.passed(pipeline.name, source)) == count, f"a commit of {count} records")


@pytest.fixture
def brokers(server, far) -> Brokers:
    return Brokers(kafka_of(server), kafka_of(far), lambda: down(far))


def on(cluster: str, topic: str, **more: object) -> dict:
    return {"cluster": cluster, "topic": topic, **more}


@with_an_outage
def test_a_stopped_destination_holds_the_commit_and_loses_nothing(brokers: Brokers) -> None:
    source, copy, dead = brokers.near.topic(), brokers.far.topic(), brokers.near.topic()
    settings = {"delivery": "ordered_at_least_once", "dead_letters": on("near", dead)}
    with brokers.pipeline(source, [on("far", copy)], **settings) as pipeline:
        instance = pipeline.start()
        brokers.near.numbered(source, ALL[:300])
        brokers.await_commit(pipeline, source, 300)
        with brokers.far_is_down():
            brokers.near.numbered(source, ALL[300:])
            until(lambda: instance.metric("lane_blocked") == 3, "the alarm")
            until(lambda: instance.metric("committed_lag") == 600, "the lag")
            assert instance.metric("in_flight") <= 3 * IN_FLIGHT
            assert brokers.near.passed(pipeline.name, source) == [100] * 3
            assert f"blocked at {brokers.near.place(source, 0, 100)}" in pipeline.command("status", more=("--admin", instance.admin))
        brokers.await_commit(pipeline, source, len(ALL))
        assert instance.metric("records_delivered_total") == len(ALL)
    result = tally(brokers.far.read(copy), set(ALL))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)
    assert brokers.near.read(dead) == []


@on_one_server
def test_a_kill_between_delivery_and_commit_repeats_only_what_was_in_flight(brokers: Brokers) -> None:
    source, copy = brokers.near.topic(), brokers.near.topic()
    with brokers.pipeline(source, [on("near", copy)], commit_interval="1h") as pipeline:
        instance = pipeline.start()
        brokers.near.numbered(source, ALL[:120])
        until(lambda: instance.metric("records_delivered_total") == 120)
        instance.kill()
        assert brokers.near.passed(pipeline.name, source) == [0] * 3
        brokers.near.numbered(source, ALL[120:])
        pipeline.edit(commit_interval="200ms")
        pipeline.start()
        brokers.await_commit(pipeline, source, len(ALL))
    result = tally(brokers.near.read(copy), set(ALL))
    assert (result.lost, result.duplicates, result.reordered) == (0, 120, 0)


@with_an_outage
def test_unreachable_dead_letters_block_their_partition_and_drop_nothing(brokers: Brokers) -> None:
    source, copy, dead = brokers.near.topic(), brokers.near.topic(), brokers.far.topic()
    poison = (0, 60, 117)
    destination = on("near", copy, filter="value.n >= 0")
    with brokers.pipeline(source, [destination], dead_letters=on("far", dead), retry={"attempts": 1}) as pipeline:
        instance = pipeline.start()
        with brokers.far_is_down():
            brokers.near.numbered(source, ALL[:120], poison)
            until(lambda: [blocked["destination"] for blocked in instance.blocked()] == ["dead_letters"], "the alarm")
            until(lambda: brokers.near.passed(pipeline.name, source) == [0, 40, 40], "the other partitions")
        brokers.await_commit(pipeline, source, 120)
        assert instance.metric("dlq_total") == 3
        listed = pipeline.command("dlq", "ls").splitlines()
        assert sorted(line.split()[0] for line in listed) == sorted(brokers.near.place(source, 0, n // 3) for n in poison)
    letters = brokers.far.read(dead)
    assert sorted((letter.key(), letter.value()) for letter in letters) == sorted(
        (f"k{n % 12}".encode(), b"poison") for n in poison
    )
    assert all(dict(letter.headers())["x-felix-error-kind"] == b"invalid_json" for letter in letters)
    result = tally(brokers.near.read(copy), set(ALL[:120]) - set(poison))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)


@on_one_server
def test_a_rolling_restart_of_three_instances_repeats_nothing(brokers: Brokers) -> None:
    """A partition that comes back to an instance resumes at the group's offset, or records would be repeated."""
    source, copy = brokers.near.topic(), brokers.near.topic()
    with brokers.pipeline(source, [on("near", copy)], commit_interval="1h", max_in_flight=1000) as pipeline:
        running, sent = [], 0
        for step in range(6):
            if step >= 3:
                running.pop(0).stop()
            running.append(pipeline.start())
            brokers.near.numbered(source, ALL[sent : sent + 150])
            sent += 150
            shares = {1: [3], 2: [1, 2], 3: [1, 1, 1]}[len(running)]
            until(lambda shares=shares: sorted(len(one.lanes()) for one in running) == shares, "a balance")
        last = [brokers.near.offsets(source, index)[-1] for index in range(3)]
        until(lambda: sum((lane["position"] or 0) > last[lane["partition"]] for one in running for lane in one.lanes()) == 3)
        for instance in running:
            instance.stop()
        logs = "".join(instance.log() for instance in pipeline.instances)
        assert "partitions lost" not in logs
        # Each of the twelve starts and stops takes partitions from an instance at most twice.
        assert logs.count("partitions revoked") <= 2 * 12
        assert sum(brokers.near.passed(pipeline.name, source)) == len(ALL)
    result = tally(brokers.near.read(copy), set(ALL))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)


@on_one_server
def test_a_restart_goes_on_from_the_committed_offsets(brokers: Brokers) -> None:
    source, copy = brokers.near.topic(), brokers.near.topic()
    brokers.near.numbered(source, ALL[:30])
    latest = {"topic": source, "cluster": "near", "start": "latest"}
    with brokers.pipeline(source, [on("near", copy)], max_in_flight=5) as pipeline:
        pipeline.edit(source=latest)
        pipeline.start().stop()
        brokers.near.numbered(source, ALL[30:])
        instance = pipeline.start()
        until(lambda: instance.metric("records_delivered_total") > 0)
        instance.stop()
        assert sum(brokers.near.passed(pipeline.name, source)) == 30 + len(brokers.near.read(copy))
        pipeline.start()
        brokers.await_commit(pipeline, source, len(ALL))
    result = tally(brokers.near.read(copy), set(ALL[30:]))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)


@on_one_server
def test_at_most_once_repeats_nothing_after_a_kill(brokers: Brokers) -> None:
    source, copy = brokers.near.topic(), brokers.near.topic()
    brokers.near.numbered(source, ALL)
    with brokers.pipeline(source, [on("near", copy)], delivery="at_most_once", max_in_flight=5) as pipeline:
        instance = pipeline.start()
        until(lambda: instance.metric("records_delivered_total") > 0)
        instance.kill()
        instance = pipeline.start()
        brokers.await_commit(pipeline, source, len(ALL))
        instance.stop()
    result = tally(brokers.near.read(copy), set(ALL))
    assert result.duplicates == 0
    assert result.lost <= 3 * 5


@between(case("shared", "cluster"), case("apache", None))
def test_a_mirror_changes_no_byte_and_partitions_as_kafka_producers_do(brokers: Brokers) -> None:
    source, copy = brokers.near.topic(5), brokers.far.topic(5)
    headers = [("a", b"1"), ("a", b"2"), ("binary", bytes(range(256))), ("null", None), ("empty", b"")]
    records = [{"key": f"user-{n}", "value": b"\xff not JSON", "timestamp": 1_700_000_000_000 + n} for n in range(40)]
    records += [{"key": "gone", "value": None, "headers": headers}, {"key": b"\0\xfe", "value": b""}]
    records += [{"key": "large", "value": bytes(1_040_000)}]
    brokers.near.produce(source, records)
    with brokers.pipeline(source, [on("far", copy)]) as pipeline:
        pipeline.start()
        brokers.await_commit(pipeline, source, len(records))

    def contents(kafka: Kafka, topic: str) -> list:
        read = sorted(kafka.read(topic), key=lambda m: (m.partition(), m.offset()))
        return [(m.partition(), m.key(), m.value(), m.headers(), m.timestamp()) for m in read]

    assert contents(brokers.far, copy) == contents(brokers.near, source)


@on_one_server
def test_a_record_that_the_topic_refuses_is_the_only_dead_letter(brokers: Brokers) -> None:
    source, copy = brokers.near.topic(), brokers.near.topic(1, **{"max.message.bytes": "4000"})
    brokers.near.numbered(source, ALL[:150])
    brokers.near.produce(source, [{"value": bytes(20_000), "partition": 0}])
    brokers.near.numbered(source, ALL[150:300])
    dead = on("near", f"{source}-dead", create=True)
    with brokers.pipeline(source, [on("near", copy)], dead_letters=dead, max_in_flight=1000) as pipeline:
        pipeline.start()
        brokers.await_commit(pipeline, source, 301)
        (line,) = pipeline.command("dlq", "ls").splitlines()
        assert line.startswith(brokers.near.place(source, 0, 50))
        assert "too_large" in line
        pipeline.command("dlq", "drop", more=(brokers.near.place(source, 0, 50),))
        assert pipeline.command("dlq", "ls") == ""
    result = tally(brokers.near.read(copy), set(ALL[:300]))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)


@on_one_server
def test_a_retry_holds_the_commit_and_repeats_no_other_destination(brokers: Brokers) -> None:
    source, first, third = (brokers.near.topic(1) for _ in range(3))
    brokers.near.produce(source, [{"key": "k", "value": f'{{"n":{n}}}'} for n in range(3)])
    refused = {b'{"n":1}'}
    with webhook(lambda body: 500 if body in refused else 200) as (url, requests):
        destinations = [on("near", first), {"url": url, "allow_private": True}, on("near", third)]
        with brokers.pipeline(source, destinations, retry={"backoff_max": "200ms"}) as pipeline:
            pipeline.start()
            until(lambda: len(requests) > 4, "retries")
            brokers.await_commit(pipeline, source, 1)
            refused.clear()
            brokers.await_commit(pipeline, source, 3)
    assert [body for _, body, status in requests if status == 200] == [b'{"n":0}', b'{"n":1}', b'{"n":2}']
    assert len(brokers.near.read(first)) == len(brokers.near.read(third)) == 3
