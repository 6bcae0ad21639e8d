"""Checks that plain publishes stay independent of each other, although the client numbers them."""

import asyncio
import gc

import felix
import pytest

from clients.dev import Dev


async def test_a_refused_publish_fails_alone_and_the_others_keep_their_order(dev):
    async with await felix.connect_async() as client:
        await client.create_stream("small", max_record_bytes=1024)
        payloads = [bytes(2000) if number % 7 == 3 else str(number).encode() for number in range(300)]
        sent = (client.publish("small", payload) for payload in payloads)
        outcomes = await asyncio.gather(*sent, return_exceptions=True)
        assert [getattr(it, "code", None) for it in outcomes] == ["limit_exceeded" if len(it) > 3 else None for it in payloads]
        await client.publish("small", "end")
        stored = []
        async for event in await client.subscribe("small", start="earliest"):
            if event.payload == b"end":
                break
            stored.append((event.offset, event.payload))
        assert stored == [(offset, it) for offset, it in zip(outcomes, payloads, strict=True) if len(it) <= 3]


@pytest.mark.parametrize("durable", [True, False])
def test_publishing_goes_on_into_a_stream_that_was_created_again(dev, durable):
    with felix.connect() as client:
        for shards in (1, 3, 2):
            client.create_stream("again", shards=shards, durable=durable)
            for key in range(8):
                client.publish("again", "x", key=str(key), headers={"h": "v"} if key % 2 else None)
            events = client.subscribe("again", start="earliest")
            assert sorted(int(next(events).key) for _ in range(8)) == list(range(8))
            events.close()
            client.delete_stream("again")
            with pytest.raises(felix.NotFoundError):
                client.publish("again", "x", key="0")


def test_a_failed_send_is_logged_unless_its_receipt_was_read(dev, caplog):
    with felix.connect() as client:
        client.send("ignored", "x")
        with pytest.raises(felix.NotFoundError):
            client.send("checked", "x").result()
    del client
    gc.collect()
    assert [("ignored" in it.message, it.levelname) for it in caplog.records] == [(True, "WARNING")]


def test_the_request_timeout_ends_a_publish_while_no_broker_is_up(start, monkeypatch):
    cluster = start(1)
    for name, value in Dev(cluster).environment.items():
        monkeypatch.setenv(name, value)
    stream = cluster.create_stream()
    with felix.connect(request_timeout=1) as client:
        client.publish(stream, "before")
        cluster.kill("dev")
        with pytest.raises((felix.OutcomeUnknownError, felix.ConnectionError)):
            client.publish(stream, "in flight")
        with pytest.raises(felix.ConnectionError) as failed:
            client.publish(stream, "after")
        assert failed.value.code == "not_sent"


async def test_a_burst_of_commits_keeps_its_order_and_a_read_sees_the_commits_before_it(dev):
    stream = dev.stream()
    async with await felix.connect_async() as client:
        commits = [client.commit(stream, "order", str(number), {"last": str(number)}) for number in range(50)]
        assert (await client.state_of(stream, "order", "last")).value == b"49"
        offsets = await asyncio.gather(*commits)
        assert offsets == sorted(offsets)
