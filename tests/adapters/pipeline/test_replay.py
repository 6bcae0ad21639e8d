"""Dead letters: those that are too large, their replay over newer data, and their listing with a broker down."""

from __future__ import annotations

import json
import socket
import subprocess

from adapters.pipeline.instances import PROGRAM, SECONDS, Pipeline, kafka_of, webhook
from rig.cluster import Cluster
from rig.waiting import until

STRICT, MENDED = "value.price", "value.cost"


def run_through(pipeline: Pipeline, count: int) -> None:
    """Runs the pipeline until it has dealt with this many records."""
    instance = pipeline.start()
    until(lambda: instance.metric("records_delivered_total") + instance.metric("dlq_total") == count, seconds=40)
    instance.stop()


def entries(node: Cluster, cache: str) -> dict[str, str]:
    _heading, *rows = node.run("cache", "ls-keys", cache, "--values", "-o", "table").splitlines()
    return dict(row.split()[:2] for row in rows)


def reading(node: Cluster, kind: str, source: str, destination: dict, **more: object) -> Pipeline:
    file = {"source": {kind: source}, "destinations": [destination], "dead_letters": {"file": "dead"}}
    return Pipeline(node, kafka={"main": {"brokers": node.kafka_bootstrap}}, **file | more)


def test_a_replay_into_a_cache_keeps_newer_values_and_deletions(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    changes = [
        ("tea", '{"cost":3}'),
        ("tea", '{"price":5}'),
        ("gone", '{"cost":1}'),
        ("gone", None),
        ("milk", '{"price":1}'),
        ("milk", '{"cost":2}'),
        ("milk", '{"cost":4}'),
    ]
    source = kafka.topic(1)
    kafka.produce(source, [{"key": key, "value": value} for key, value in changes])
    for kind in ("topic", "stream"):
        cache = shared.create_cache()
        with reading(shared, kind, source, {"cache": cache, "value": STRICT}) as pipeline:
            run_through(pipeline, len(changes))
            pipeline.edit(destinations=[{"cache": cache, "value": MENDED}])
            assert pipeline.command("dlq", "replay", "--all", "--dry-run", code=1).count("(superseded)") == 2
            assert entries(shared, cache) == {"tea": "5", "milk": "1"}
            newer = kafka.place(source, 0, 1, kind)
            assert f"{newer} is newer" in pipeline.command("dlq", "replay", "--all", code=1)
            assert entries(shared, cache) == {"tea": "5", "milk": "4"}
            pipeline.command("dlq", "replay", "--overwrite", more=(kafka.place(source, 0, 0, kind),))
            assert entries(shared, cache) == {"tea": "3", "milk": "4"}


def test_a_replay_into_a_compacted_log_finds_a_newer_key_in_another_partition(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source = kafka.topic(2)
    values = [{"id": "milk", "price": 1}, {"id": "milk", "cost": 2}, {"id": "tea", "cost": 3}, {"id": "tea", "price": 5}]
    for partition, value in zip((1, 0, 0, 1), values, strict=True):
        kafka.produce(source, [{"value": json.dumps(value), "partition": partition}])
    for kind in ("topic", "stream"):
        copy = kafka.topic(1, **{"cleanup.policy": "compact"})
        with reading(shared, kind, source, {kind: copy, "key": "value.id", "value": STRICT}) as pipeline:
            run_through(pipeline, len(values))
            pipeline.edit(destinations=[{kind: copy, "key": "value.id", "value": MENDED}])
            newer = kafka.place(source, 1, 1, kind)
            assert f"{newer} is newer" in pipeline.command("dlq", "replay", "--all", code=1)
        assert {record.key(): record.value() for record in kafka.read(copy)} == {b"milk": b"2", b"tea": b"5"}


def test_a_replay_into_a_cache_stops_if_the_source_has_lost_its_history(shared: Cluster) -> None:
    kafka, cache = kafka_of(shared), shared.create_cache()
    source = kafka.topic(1)
    kafka.produce(source, [{"key": "tea", "value": '{"cost":3}'}, {"key": "tea", "value": '{"price":5}'}])
    with reading(shared, "stream", source, {"cache": cache, "value": STRICT}) as pipeline:
        run_through(pipeline, 2)
        shared.run("stream", "purge", kafka.stream(source), "--yes")
        pipeline.edit(destinations=[{"cache": cache, "value": MENDED}])
        assert "may_be_superseded" in pipeline.command("dlq", "replay", "--all", code=1)
    assert entries(shared, cache) == {"tea": "5"}


def test_a_key_that_is_written_during_a_replay_keeps_that_value(shared: Cluster) -> None:
    cache = shared.create_cache()

    def write_key(_: bytes) -> int:
        shared.run("cache", "put", cache, "tea", "5")
        return 200

    def destinations(url: str, value: str) -> list[dict]:
        """The first line's letter calls the webhook, and the second line's then goes to the cache."""
        first = {"url": url, "allow_private": True, "filter": "offset == 1", "value": value}
        return [first, {"cache": cache, "filter": "offset == 2", "key": "'tea'", "value": value}]

    file = {"source": {"file": "in"}, "dead_letters": {"file": "dead"}, "max_in_flight": 1}
    with (
        webhook(write_key) as (url, _),
        Pipeline(shared, destinations=destinations(url, STRICT), **file) as pipeline,
    ):
        (pipeline.directory / "in").write_text('{"cost":3}\n' * 2)
        pipeline.command("run")
        pipeline.edit(destinations=destinations(url, MENDED))
        assert "changed during the replay" in pipeline.command("dlq", "replay", "--all", code=1)
    assert entries(shared, cache) == {"tea": "5"}


def test_a_record_too_large_for_the_dead_letters_is_shortened_and_replayed_from_the_source(shared: Cluster) -> None:
    kafka, small = kafka_of(shared), {"max.message.bytes": "2000"}
    for kind in ("topic", "stream"):
        source, copy, dead = kafka.topic(1), kafka.topic(1, **small), kafka.topic(1, **small)
        large = [{"value": json.dumps({"n": n, "padding": "x" * 9000})} for n in (0, 1)]
        kafka.produce(source, [*large, {"value": '{"n":2}'}])
        letters = {kind: dead, "max_per_minute": 2}
        with reading(shared, "stream", source, {kind: copy}, dead_letters=letters) as pipeline:
            run_through(pipeline, 3)
            assert pipeline.command("dlq", "ls").count("shortened") == 2
            pipeline.edit(destinations=[{kind: copy, "remove": ["padding"]}])
            pipeline.command("dlq", "replay", more=(kafka.place(source, 0, 1, "stream"),))
            shared.run("stream", "purge", kafka.stream(source), "--yes")
            assert "record_gone" in pipeline.command("dlq", "replay", "--all", code=1)
        assert [record.value() for record in kafka.read(copy)] == [b'{"n":2}', b'{"n":1}']


def test_dead_letters_are_listed_and_dropped_quietly_with_a_listed_broker_down(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, dead = kafka.topic(1), kafka.topic(1)
    kafka.produce(source, [{"value": "poison"}])
    destination = {"file": "out", "value": STRICT}
    with (
        reading(shared, "stream", source, destination, dead_letters={"topic": dead}) as pipeline,
        socket.socket() as down,
    ):
        run_through(pipeline, 1)
        # It is bound and does not listen, so it refuses connections.
        down.bind(("127.0.0.1", 0))
        brokers = f"127.0.0.1:{down.getsockname()[1]},{kafka.bootstrap}"
        pipeline.edit(kafka={"main": {"brokers": brokers, "properties": {"enable.sparse.connections": "false"}}})
        letter = kafka.place(source, 0, 0, "stream")
        for words in (["ls"], ["drop", "--all", "--yes"]):
            command = [PROGRAM, "dlq", *words, pipeline.file]
            done = subprocess.run(command, env=pipeline.environment, capture_output=True, text=True, timeout=SECONDS)
            assert (done.returncode, done.stdout.split()[:1], done.stderr) == (0, [letter], "")


def test_an_unreadable_line_is_not_replayed_as_a_value_and_hidden_letters_are_counted() -> None:
    file = {"source": {"file": "in", "format": "records"}, "destinations": [{"file": "out"}]}
    with Pipeline(dead_letters={"file": "dead"}, **file) as pipeline:
        (pipeline.directory / "in").write_text("no record\n")
        pipeline.command("run")
        assert "unreadable" in pipeline.command("dlq", "replay", "--all", code=1)
        pipeline.edit(dead_letters={"file": "dead", "header_prefix": "other-"})
        assert "left out 1 records" in pipeline.command("dlq", "ls", more=("in/0/1",), code=1)


def test_dead_letters_that_are_not_named_are_dropped_only_with_yes() -> None:
    file = {"source": {"file": "in", "format": "records"}, "destinations": [{"file": "out"}]}
    with Pipeline(dead_letters={"file": "dead"}, **file) as pipeline:
        (pipeline.directory / "in").write_text("no record\n")
        pipeline.command("run")
        for choice in ("--all", "--code=unreadable", "--filter=true"):
            assert "--yes" in pipeline.command("dlq", "drop", choice, code=2)
        assert "would be dropped" in pipeline.command("dlq", "drop", "--all", "--dry-run")
        assert "dropped" in pipeline.command("dlq", "drop", "--all", "--yes")
        assert pipeline.command("dlq", "ls") == ""
