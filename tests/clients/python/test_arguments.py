"""Durations, timeouts, and the errors for bad arguments."""

import asyncio
import time
from datetime import UTC, datetime, timedelta

import felix
import pytest

from clients.dev import ONE_COPY, Dev
from rig.waiting import PATIENCE

HOUR, BRIEF = timedelta(hours=1), timedelta(milliseconds=50)


def test_a_timedelta_is_accepted_wherever_a_duration_is(dev):
    stream, name = dev.stream(shards=1), dev.cache()
    with felix.connect(connect_timeout=HOUR, request_timeout=HOUR) as client:
        cache, group, schedule = client.cache(name), client.group(stream, "g"), client.schedule(stream)
        cache.put("put", "v", ttl=HOUR, timeout=HOUR)
        client.transact(lambda txn: txn.put(name, "committed", "v", ttl=HOUR), timeout=timedelta(minutes=1))
        times_ms = [cache.get_versioned(key).expires_at_ms for key in ("put", "committed")]
        times_ms += [schedule.add(HOUR, "x").due_ms, schedule.add_many([felix.Delayed(HOUR, "x")])[0].due_ms]
        assert [round((it / 1000 - time.time()) / 600) for it in times_ms] == [6] * 4
        assert 3000 < client.counter(name).add_timed("k", ttl=HOUR).expires_in <= 3600
        assert client.subscribe(stream).next_event(BRIEF) is None
        assert client.send(stream, "job").wait(HOUR)
        group.set_retry_policy(backoff=BRIEF, backoff_max=HOUR)
        (job,) = group.poll(0, wait=timedelta(minutes=1), visibility=HOUR)
        group.nack(job, BRIEF)
        group.configure(rate=(100, timedelta(seconds=1)))
        worker = group.worker(lambda _: worker.stop(), visibility=HOUR, grace=HOUR, timeout=HOUR)
        worker.run()


def test_the_error_for_a_bad_argument_names_it_and_nothing_is_written(dev):
    stream, name = dev.stream(), dev.cache()
    with felix.connect() as client:
        cache, counter, schedule = client.cache(name), client.counter(name), client.schedule(stream)
        events = client.subscribe(stream)
        for kind, words, call in (
            (TypeError, "'tennant'; did you mean 'tenant'", lambda: felix.connect(tennant="dev")),
            (TypeError, "'host'; did you mean 'brokers'", lambda: felix.connect(host="localhost")),
            (TypeError, "'db'; it takes brokers, credentials", lambda: felix.connect(db=0)),
            (TypeError, "^client_key_file", lambda: felix.connect(client_key_file="key.pem")),
            (TypeError, "'ex'", lambda: cache.put("k", "v", ex=60)),
            (TypeError, "^value", lambda: cache.put("k", 7)),
            (TypeError, "^value", lambda: cache.put("k", {1: 2})),
            (TypeError, "^value", lambda: cache.put("k", {"a": object()})),
            (TypeError, "^value", lambda: cache.put("k", HOUR)),
            (ValueError, "^key", lambda: cache.put("\ud800", "v")),
            (TypeError, "^ttl", lambda: cache.put("k", "v", ttl="60")),
            (TypeError, "^ttl", lambda: cache.put("k", "v", ttl=True)),
            (ValueError, "^ttl", lambda: cache.put("k", "v", ttl=-HOUR)),
            (TypeError, "^timeout", lambda: cache.put("k", "v", timeout="1")),
            (ValueError, "^timeout", lambda: client.publish(stream, "x", timeout=0)),
            (TypeError, "^timeout", lambda: events.next_event("1")),
            (ValueError, "^timeout", lambda: events.next_event(float("nan"))),
            (TypeError, "^delta", lambda: counter.add("k", HOUR)),
            (ValueError, "^delta", lambda: counter.add("k", 2**200)),
            (TypeError, "key or prefix", lambda: cache.watch(key="a", prefix="b")),
            (TypeError, "^start", lambda: client.subscribe(stream, start=HOUR)),
            (TypeError, "^on_notice", lambda: client.subscribe(stream, on_notice="log")),
            (TypeError, "^on_notice", lambda: cache.watch(on_notice=asyncio.sleep)),
            (TypeError, "^headers", lambda: client.publish(stream, "x", headers=["a"])),
            (TypeError, "^state", lambda: client.commit(stream, "e", "x", ["a"])),
            (TypeError, "^payloads", lambda: client.publish_batch(stream, {"key": "value"})),
            (TypeError, "^payloads", lambda: client.publish_batch(stream, [{"payload": "x", "user": "ann"}])),
            (TypeError, "^payloads", lambda: client.publish_batch(stream, 5)),
            (TypeError, "^at ", lambda: client.offset_for_time(stream, 5)),
            (TypeError, "^when", lambda: schedule.add("tomorrow", "x")),
            (TypeError, "^when", lambda: schedule.add(True, "x")),
            (TypeError, "^records", lambda: schedule.add_many([(60, "x")])),
        ):
            with pytest.raises(kind, match=words):
                call()
        assert (cache.page(), counter.page(), schedule.waiting()) == (([], None), ({}, None), [])
    assert dev.records(stream) == []


def failure_of(call):
    with pytest.raises(felix.FelixError) as caught:
        call()
    return type(caught.value), caught.value.code, caught.value.retry


def test_while_felix_is_down_a_call_ends_at_its_timeout_and_is_not_sent_later(single, monkeypatch):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    stream, name = Dev(single).stream(), Dev(single).cache()
    # Only a call's own timeout can end it.
    with felix.connect(request_timeout=HOUR) as client:
        cache, counter, producer = client.cache(name), client.counter(name), client.producer(stream)
        asynchronous = asyncio.run(felix.connect_async(request_timeout=HOUR))

        async def get():
            await asynchronous.cache(name).get("k", timeout=BRIEF)

        with single.fault("stop", "dev"):
            for read in (
                lambda: cache.get("k", timeout=0.05),
                lambda: counter.page(timeout=BRIEF),
                lambda: client.subscribe(stream, timeout=BRIEF),
                lambda: cache.watch(timeout=BRIEF),
                lambda: asyncio.run(get()),
            ):
                assert failure_of(read) == (felix.ConnectionError, "timed_out", "retry")
            for write in (
                lambda: cache.put("k", "late", timeout=BRIEF),
                lambda: counter.add("k", timeout=BRIEF),
                lambda: client.publish(stream, "first", timeout=BRIEF),
                lambda: client.publish(stream, "queued", timeout=BRIEF),
                lambda: producer.publish("queued", timeout=BRIEF),
            ):
                assert failure_of(write) == (felix.OutcomeUnknownError, "timed_out", "outcome_unknown")
        producer.publish("back", timeout=PATIENCE)
        assert (cache.get("k"), counter.get("k")) == (None, None)
    assert {record["value"] for record in Dev(single).records(stream)} - {"first"} == {"back"}


def test_a_time_without_a_zone_or_before_the_year_2000_is_refused(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        schedule, queue = client.schedule(stream), client.queue(stream)
        due = [
            lambda at: schedule.add(at, "x"),
            lambda at: schedule.add_many([felix.Delayed(at, "x")]),
            lambda at: queue.add("x", at=at),
            lambda at: client.transact(lambda txn: txn.schedule(stream, at, "x")),
            lambda at: client.transact(lambda txn: txn.add_job(queue, "x", at=at)),
        ]
        past = [
            lambda at: client.subscribe(stream, start=at),
            lambda at: client.offset_for_time(stream, at),
            lambda at: client.group(stream, "workers").seek(at),
        ]
        for call in due + past:
            with pytest.raises(ValueError, match="no time zone"):
                call(datetime.now())
        for call in due:
            with pytest.raises(ValueError, match="before the year 2000"):
                call(datetime.fromtimestamp(60, UTC))
        assert schedule.waiting() == []
    assert dev.records(stream) == []


def test_an_offset_needs_its_shard_on_a_stream_of_several(dev):
    stream, earlier = dev.stream(shards=2, **ONE_COPY), datetime.now(UTC) - HOUR
    with felix.connect() as client:
        group = client.group(stream, "g")
        for shard in 0, 1:
            client.publish_batch(stream, ["a", "b"], shard=shard)
        group.seek(0)
        for call in (
            lambda: group.seek(1),
            lambda: client.subscribe(stream, start=1),
            lambda: client.offset_for_time(stream, earlier),
        ):
            with pytest.raises(ValueError, match="has 2 shards"):
                call()
        group.seek(1, shard=1)
        assert [group.poll(shard, wait=PATIENCE)[0].offset for shard in (0, 1)] == [0, 1]
        assert next(client.subscribe(stream, start=1, shard=1)).offset == 1
        assert client.offset_for_time(stream, earlier, shard=1) == 0


def test_felixctl_reads_a_date_in_the_same_zone_as_a_time(dev, monkeypatch):
    stream, day = dev.stream(shards=1), f"{datetime.now(UTC).year + 2}-01-01"
    monkeypatch.setitem(dev.environment, "TZ", "JST-9")
    for at in day, f"{day} 00:00", f"{day}T00:00+09:00":
        dev.felixctl("pub", stream, "x", "--at", at)
    assert "invalid_argument" in dev.cluster.attempt("pub", stream, "x", "--at", "1970-01-02").stderr
    with felix.connect() as client:
        assert len({it.due_ms for it in client.schedule(stream).waiting()}) == 1
