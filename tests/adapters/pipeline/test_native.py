"""Pipelines between Felix streams, caches and counters, and the webhook relay."""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import pathlib
import re
import signal
import urllib.request

from adapters.pipeline.instances import (
    SECONDS,
    Pipeline,
    await_commit,
    between_streams,
    kafka_of,
    relay,
    tally,
    webhook,
)
from rig import power, secure
from rig.cluster import Cluster
from rig.processes import ROOT, scratch
from rig.waiting import until

ALL = range(900)


def test_effectively_once_survives_a_kill_a_frozen_instance_and_a_broker_crash(cluster: Cluster) -> None:
    kafka = kafka_of(cluster)
    source, copy = kafka.topic(), kafka.topic(2)
    settings = {"delivery": "effectively_once", "commit_interval": "1h", "drain_timeout": "2s"}
    with between_streams(cluster, source, [{"stream": copy}], **settings) as pipeline:
        first = pipeline.start()
        kafka.numbered(source, ALL[:300])
        until(lambda: first.metric("records_delivered_total") == 300)
        first.kill()
        second, third = pipeline.start(), pipeline.start()
        until(lambda: second.lanes() and third.lanes(), "two owners")
        second.process.send_signal(signal.SIGSTOP)
        kafka.numbered(source, ALL[300:600])
        until(lambda: len(kafka.read(copy)) >= 600, "the takeover")
        second.process.send_signal(signal.SIGCONT)
        until(lambda: "partitions lost" in second.log(), "the stale instance")
        power.restart(cluster, signal.SIGKILL)
        kafka.numbered(source, ALL[600:])
        until(lambda: len(kafka.read(copy)) >= len(ALL), "the rest")
        second.stop()
        third.stop()
    result = tally(kafka.read(copy), set(ALL))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)
    cluster.run("stream", "purge", copy, "--yes")
    assert kafka.read(copy) == []
    # The broker still knows the producers' sequences, though their records are gone.
    kafka.numbered(source, range(900, 930))
    with between_streams(cluster, source, [{"stream": copy}], name=pipeline.name, **settings) as again:
        again.start()
        until(lambda: {json.loads(record.value())["n"] for record in kafka.read(copy)} >= set(range(900, 930)))


def test_effectively_once_from_a_topic_does_not_take_a_new_group_for_duplicates(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, copy = kafka.topic(), kafka.topic(2)
    file = {
        "kafka": {"main": {"brokers": kafka.bootstrap}},
        "source": {"topic": source, "session_timeout": "6s"},
        "destinations": [{"stream": copy}],
    }
    kafka.numbered(source, ALL)
    with Pipeline(shared, delivery="effectively_once", commit_interval="1h", **file) as pipeline:

        def wanted() -> int:
            """A partition that starts late commits its lineage, and with it what the others have finished."""
            return min(600, len(ALL) - sum(kafka.passed(pipeline.name, source)))

        for _ in range(2):
            instance = pipeline.start()
            until(lambda instance=instance: instance.metric("records_delivered_total") >= wanted())
            instance.kill()
        pipeline.edit(commit_interval="200ms")
        instance = pipeline.start()
        await_commit(pipeline, len(ALL))
        instance.stop()
        result = tally(kafka.read(copy), set(ALL))
        assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)
        pipeline.edit(source={"topic": source, "group": "another"})
        pipeline.start()
        await_commit(pipeline, len(ALL))
    assert len(kafka.read(copy)) == 2 * len(ALL)


def test_a_stream_is_mirrored_whole_and_a_record_over_the_limit_can_be_replayed(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, copy, dead = kafka.topic(1), kafka.topic(1, **{"max.message.bytes": "4000"}), kafka.topic(1)
    headers = [("a", b"1"), ("a", b"\xff"), ("null", None)]
    large = json.dumps({"n": 1, "padding": "x" * 9000})
    kafka.produce(source, [{"key": "k", "value": None, "headers": headers}, {"value": large}, {"value": b"\xfe"}])
    with between_streams(shared, source, [{"stream": copy}], dead_letters={"stream": dead}) as pipeline:
        pipeline.start()
        await_commit(pipeline, 3)
        assert json.loads(pipeline.command("dlq", "peek"))["record"]["value"] == large
        pipeline.edit(destinations=[{"stream": copy, "remove": ["padding"]}])
        assert "replayed" in pipeline.command("dlq", "replay", "--all")
        assert pipeline.command("dlq", "replay", "--all") == ""
    arrived = [(record.key(), record.value(), record.headers()) for record in kafka.read(copy)]
    assert arrived == [(b"k", None, headers), (None, b"\xfe", None), (None, b'{"n":1}', None)]


def test_caches_and_counters_are_written_and_looked_up(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, copy, cache, counts = kafka.topic(), kafka.topic(1), shared.create_cache(), shared.create_cache()
    kafka.numbered(source, ALL[:120])
    kafka.produce(source, [{"key": "k0", "value": None, "partition": 0}])
    with between_streams(shared, source, [{"cache": cache}, {"counter": counts, "value": "2"}]) as pipeline:
        pipeline.start()
        await_commit(pipeline, 121)
    select = {"key": "key", "last": f"cache('{cache}', key)", "count": f"counter('{counts}', key)"}
    with between_streams(shared, source, [{"stream": copy, "select": select, "tombstones": "drop"}]) as pipeline:
        pipeline.start()
        await_commit(pipeline, 121)
    found = {value["key"]: value for value in (json.loads(record.value()) for record in kafka.read(copy))}
    assert found["k0"] == {"key": "k0", "last": None, "count": 20}
    assert found["k5"] == {"key": "k5", "last": {"n": 113}, "count": 20}


def test_a_halted_partition_shows_in_the_status_cache_until_its_record_is_skipped(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, copy = kafka.topic(), kafka.topic()
    status = {"status_cache": shared.create_cache()}
    kafka.numbered(source, ALL[:90], poison=(31,))
    with between_streams(shared, source, [{"stream": copy, "filter": "value.n >= 0"}], felix=status) as pipeline:
        instance = pipeline.start()
        await_commit(pipeline, 70)
        halted = kafka.place(source, 1, 10, "stream")
        until(lambda: f"blocked at {halted}" in pipeline.command("status"), "the status")
        pipeline.command("skip", more=(kafka.place(source, 1, 11, "stream"), "--admin", instance.admin), code=1)
        pipeline.command("skip", more=(halted, "--admin", instance.admin))
        await_commit(pipeline, 90)
        assert instance.metric("dropped_total") == 1
    assert tally(kafka.read(copy), set(ALL[:90]) - {31}).lost == 0


def test_the_guide_leads_to_a_dead_letter_and_its_replay(cluster: Cluster) -> None:
    guide = (ROOT / "docs/guides/pipelines.md").read_text()
    kafka = kafka_of(cluster)
    file = re.search(r"```yaml\n(.*?)```", guide, re.S)[1].replace("127.0.0.1:9092", kafka.bootstrap)
    with Pipeline() as pipeline:
        pipeline.file.write_text(file + "admin: {listen: '127.0.0.1:0'}")
        pipeline.start()
        kafka.produce("orders", [{"value": value} for value in re.findall(r"'({.*?})'", guide)[:3]])
        # The guide shows the offsets of a single broker.
        assert until(lambda: pipeline.command("dlq", "ls")).replace(kafka.place("orders", 0, 2), "orders/0/2") in guide
        pipeline.file.write_text(file.replace("value.total > 100", re.search(r"filter to `(.*?)`", guide)[1]))
        pipeline.command("dlq", "replay", "--all")
        assert pipeline.command("dlq", "ls") == ""
    assert sorted(record.value() for record in kafka.read("big-orders")) == [b'{"sum":900}', b'{"total":250}']


def test_memory_stays_bounded_behind_a_stuck_destination(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source = kafka.topic(1)
    kafka.produce(source, [{"value": bytes(500_000)}] * 200)
    clusters = {"main": {"brokers": kafka.bootstrap}}
    with webhook(lambda _: 503) as (url, requests):
        for kind in ("topic", "stream"):
            reads = {kind: source, "group": f"{source}-{kind}"}
            file = {"source": reads, "destinations": [{"url": url, "allow_private": True}]}
            with Pipeline(shared, kafka=clusters, **file) as pipeline:
                instance = pipeline.start()
                until(lambda instance=instance: instance.metric("committed_lag") == 200 and requests)
                until(lambda instance=instance: instance.metric("retries_total") >= 20)
                status = pathlib.Path(f"/proc/{instance.process.pid}/status").read_text()
                kilobytes = int(re.search(r"RssAnon:\s+(\d+)", status)[1])
                assert kilobytes < 60_000, f"the heap of a {kind} pipeline behind a backlog of 100 MB"


def test_a_missing_topic_stream_or_cache_stops_the_start(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source, clusters = kafka.topic(), {"main": {"brokers": kafka.bootstrap}}
    for kind in ("topic", "stream", "cache"):
        with between_streams(shared, source, [{kind: "absent"}], kafka=clusters) as pipeline:
            assert "absent" in pipeline.command("check", "--connect", code=1)


def test_a_topic_is_written_and_read_with_tls_and_sasl() -> None:
    with secure.start() as listener, Pipeline() as pipeline:
        sasl = {"mechanism": "PLAIN", "username": listener.tenant, "password_file": "password"}
        cluster = {"brokers": listener.kafka_bootstrap, "tls": {"ca_file": listener.ca}, "sasl": sasl}
        (pipeline.directory / "password").write_text(listener.token + "\r\n")
        (pipeline.directory / "in").write_text("hello\n")
        pipeline.edit(kafka={"main": cluster}, source={"file": "in"}, destinations=[{"topic": "orders"}])
        pipeline.command("run")
        pipeline.edit(source={"topic": "orders"}, destinations=[{"file": "out"}])
        instance = pipeline.start()
        until(lambda: (pipeline.directory / "out").read_text() == "hello\n")
        assert listener.token[:40] not in instance.log()


def test_the_relay_stores_then_delivers_to_each_endpoint_on_its_own(shared: Cluster) -> None:
    stream, secret, statuses = shared.create_stream(), b"0123456789abcdef01234567", [500]
    with (
        scratch() as directory,
        webhook(lambda _: 200) as (good_url, good),
        webhook(lambda _: statuses[0]) as (bad_url, bad),
    ):
        (directory / "secret").write_bytes(b"whsec_" + base64.b64encode(secret))
        urls = {"good": good_url, "bad": bad_url}
        endpoints = [{"name": n, "url": url, "secret_file": "secret", "allow_private": True} for n, url in urls.items()]
        settings = {"listen": "127.0.0.1:0", "stream": stream, "attempts": 3, "backoff": "50ms", "endpoints": endpoints}
        (directory / "relay.yaml").write_text(json.dumps(settings))
        with relay(shared, directory / "relay.yaml") as address:
            with urllib.request.urlopen(f"http://{address}/", b"paid", timeout=SECONDS) as answer:
                assert answer.status == 202
                assert len(kafka_of(shared).read(shared.topic(stream))) == 1
            until(lambda: "http_500" in shared.run("group", "dead-letters", "ls", stream, "bad"))
            assert len(bad) == 3
            statuses[0] = 200
            shared.run("group", "dead-letters", "redrive", stream, "bad")
            until(lambda: len(bad) == 4 and good)
    ((headers, body, _),) = good
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.paid".encode()
    signature = base64.b64encode(hmac.digest(secret, signed, hashlib.sha256)).decode()
    assert headers["webhook-signature"] == f"v1,{signature}"
    assert (body, bad[3][0]["webhook-id"]) == (b"paid", headers["webhook-id"])
