"""Change streams, split records and costly records, against a real broker."""

from __future__ import annotations

import json
import shlex

from adapters.pipeline.instances import Pipeline, await_commit, between_streams, guide_blocks, kafka_of, webhook
from rig.cluster import Cluster
from rig.waiting import until


def change(row: int, op: str, after: dict | None) -> dict:
    """An event as Debezium writes it with Kafka Connect's JSON converter."""
    schema = {"type": "struct", "fields": []}
    value = {"before": {"id": row}, "after": after, "source": {"table": "customers"}, "op": op, "ts_ms": 1}
    key = {"schema": schema, "payload": {"id": row}}
    return {"key": json.dumps(key), "value": json.dumps({"schema": schema, "payload": value})}


def test_the_guide_takes_a_change_stream_into_a_cache_with_its_deletes(cluster: Cluster) -> None:
    kafka, blocks = kafka_of(cluster), guide_blocks("Change streams")
    topic, long_id = kafka.topic(name="shop.public.customers"), 10**20 + 1
    create, run = (shlex.split(line)[1:] for line in blocks["sh"].splitlines())
    assert run == ["pipeline", "run", "customers.yaml"]
    cluster.run(*create)
    rows = {row: {"id": row, "name": "Ada"} for row in (1, 2, 3, long_id, long_id + 1)}
    with Pipeline(cluster, name="customers") as pipeline:
        file = blocks["yaml"].replace("127.0.0.1:9092", kafka.bootstrap)
        pipeline.file.write_text(file + "admin: {listen: '127.0.0.1:0'}")
        pipeline.command("check", "--deny-warnings")
        kafka.produce(topic, [change(row, "r", after) for row, after in rows.items()])
        instance = pipeline.start()
        until(lambda: instance.metric("records_delivered_total") == 5)
        instance.stop()
        # Row 2 has no tombstone after its delete event, as with `tombstones.on.delete=false`.
        deletes = [change(2, "d", None), change(long_id, "d", None), change(long_id, "d", None) | {"value": None}]
        kafka.produce(topic, [change(1, "u", {"id": 1, "name": "Grace"}), *deletes])
        pipeline.start()
        await_commit(pipeline, 9)
    keys = cluster.run("cache", "ls-keys", "customers", "-o", "name").split()
    found = {int(key): json.loads(cluster.run("cache", "get", "customers", key)) for key in keys}
    assert found == {1: {"id": 1, "name": "Grace"}, 3: rows[3], long_id + 1: rows[long_id + 1]}


def test_effectively_once_writes_each_part_once_across_kills(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, copy = kafka.topic(1), kafka.topic(2)
    # The parts of one record need several appends.
    lines = [{"sku": f"s{n}"} for n in range(40)]
    kafka.produce(source, [{"value": json.dumps({"id": n, "pad": "x" * 60_000, "lines": lines})} for n in range(6)])
    destination = {"stream": copy, "split": "value.lines", "key": "item.sku"}
    destination["set"] = {"order": "value.id", "pad": "value.pad"}
    settings = {"delivery": "effectively_once", "commit_interval": "1h"}
    with between_streams(shared, source, [destination], **settings) as pipeline:
        first = pipeline.start()
        until(lambda: kafka.read(copy), "the first parts")
        first.kill()
        pipeline.edit(commit_interval="200ms")
        pipeline.start()
        await_commit(pipeline, 6)
    parts = [(record.key().decode(), json.loads(record.value())["order"]) for record in kafka.read(copy)]
    assert sorted(parts) == sorted((line["sku"], order) for line in lines for order in range(6))


def test_a_split_record_is_committed_when_its_last_part_has_ended(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, dead, counts = kafka.topic(1), kafka.topic(1), shared.create_cache()
    kafka.produce(source, [{"key": "k", "value": "[1]"}, {"key": "k", "value": "[2, 2, 3, 3, 4]"}])
    statuses = {b"1": 200, b"2": 200, b"3": 400, b"4": 503}
    with webhook(statuses.__getitem__) as (url, requests):
        destinations = [{"url": url, "allow_private": True, "split": "value"}, {"counter": counts, "split": "value"}]
        with between_streams(shared, source, destinations, dead_letters={"stream": dead}) as pipeline:
            instance = pipeline.start()
            until(lambda: any(body == b"4" for _, body, _ in requests), "the last part")
            await_commit(pipeline, 1)
            assert kafka.read(dead) == []
            statuses[b"4"] = 200
            await_commit(pipeline, 2)
            assert instance.metric("dlq_total") == len(kafka.read(dead)) == 1
            statuses[b"3"] = 200
            pipeline.command("dlq", "replay", "--all")
    accepted = {headers["webhook-id"]: body for headers, body, status in requests if status == 200}
    assert sorted(accepted.values()) == [b"1", b"2", b"2", b"3", b"3", b"4"]
    assert shared.run("counter", "get", counts, "k").strip() == "15"


def test_a_costly_record_halts_its_partition_although_on_error_is_skip(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, copy = kafka.topic(1), kafka.topic(1)
    kafka.produce(source, [{"value": json.dumps(list(range(count)))} for count in (1, 300, 2)])
    destination = {"stream": copy, "filter": "value.all(a, value.exists_one(b, a == b))", "on_error": "skip"}
    with between_streams(shared, source, [destination], limits={"cost": 10_000}, drain_timeout="100ms") as pipeline:
        instance = pipeline.start()
        until(lambda: "cost_limit" in json.dumps(instance.blocked()), "the halt")
        await_commit(pipeline, 1)
        instance.stop()
        pipeline.edit(limits={"cost": 10_000_000})
        pipeline.start()
        await_commit(pipeline, 3)
    assert [len(json.loads(record.value())) for record in kafka.read(copy)] == [1, 300, 2]


def test_a_replay_finds_newer_data_behind_costly_records(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, cache = kafka.topic(1), shared.create_cache()
    # This record alone costs more than a task evaluates at once.
    costly = {"key": "milk", "value": json.dumps({"price": 1, "l": [0] * 7000})}
    old, new = {"key": "tea", "value": '{"l":[]}'}, {"key": "tea", "value": '{"price":5,"l":[]}'}
    kafka.produce(source, [old, costly, new])
    destination = {"cache": cache, "value": "value.price + size(value.l.distinct())"}
    with between_streams(shared, source, [destination], dead_letters={"file": "dead"}) as pipeline:
        pipeline.start()
        await_commit(pipeline, 3)
        pipeline.edit(destinations=[destination | {"value": "size(value.l.distinct())"}])
        assert "superseded" in pipeline.command("dlq", "replay", "--all", code=1)
    assert shared.run("cache", "get", cache, "tea").strip() == "5"
