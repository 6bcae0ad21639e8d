"""Creates, lists and deletes streams and caches from code, and subscribes to them by pattern."""

import asyncio
from collections.abc import Callable
from typing import Any

import felix
import pytest

from clients.dev import Dev
from rig.api import Refused, send
from rig.cluster import USUAL, Cluster
from rig.waiting import PATIENCE


def take(events: felix.PatternSubscription, count: int) -> list[tuple[str, str]]:
    taken = [events.next_event(PATIENCE) for _ in range(count)]
    return sorted((event.stream, event.text()) for event in taken if event)


def test_a_created_stream_can_be_used_and_a_repeat_compares_only_the_given_settings(dev: Dev) -> None:
    with felix.connect() as client:
        assert client.create_stream("orders", shards=2, retention=60, sync="on_commit", spread_keyless=False)
        client.publish("orders", "first")
        assert not client.create_stream("orders", shards=2, retention=60, spread_keyless=False)
        assert not client.create_stream("orders")
        with pytest.raises(felix.ConflictError, match="retention") as conflict:
            client.create_stream("orders", retention=61)
        assert conflict.value.code == "already_exists"
        (stream,) = client.list_streams()
        assert (stream.name, stream.shards, stream.retention, stream.sync) == ("orders", 2, 60, "on_commit")
        assert stream.replication == dev.cluster.copies
        assert dev.cluster.json("stream", "info", "orders")["routing"] == "murmur2"
        assert dev.cluster.read("orders") == ["first"]
        assert [client.delete_stream("orders"), client.delete_stream("orders")] == [True, False]
        assert client.list_streams() == []


async def test_clients_that_create_a_cache_together_all_succeed(dev: Dev) -> None:
    async with await felix.connect_async() as client:
        created = await asyncio.gather(*(client.create_cache("c", durable=False, memory_bytes=2**24) for _ in range(5)))
        assert sum(created) == 1
        await client.cache("c").put("k", "v")
        (cache,) = await client.list_caches()
        assert (cache.durable, cache.replication, cache.memory_bytes) == (False, 1, 2**24)
        assert await client.delete_cache("c")
        assert await client.list_caches() == []


def test_a_bad_setting_is_named_and_creates_nothing(dev: Dev) -> None:
    bad: dict[str, Any] = {"name": "a/b", "shards": 0, "sync": "always", "retention": -1}
    with felix.connect() as client:
        for argument, value in bad.items():
            with pytest.raises(ValueError, match=argument):
                client.create_stream(**{"name": "orders", argument: value})
        assert client.list_streams() == []


def test_a_long_listing_is_complete(dev: Dev) -> None:
    names = [f"s{number:03}" for number in range(501)]
    stream = {"kind": "Stream", "shards": 1, "retention": {}, "consistency": "Leader", "delivery": "AtLeastOnce"}
    for part in names[:256], names[256:]:
        streams = [{"stream": name, "durable": False, **stream} for name in part]
        dev.cluster.request("POST", f"{dev.cluster.path()}/resources", {"streams": streams})
    with felix.connect() as client:
        assert [stream.name for stream in client.list_streams()] == names


def test_managing_needs_the_permissions_that_felixctl_needs(dev: Dev) -> None:
    for name in "mine", "hidden":
        dev.cluster.create_stream(name=name)
    streams = f"stream:dev/{dev.cluster.namespace}"
    token = dev.cluster.mint([f"stream.publish:{streams}/mine*", f"stream.manage:{streams}/managed"])
    with felix.connect(token=token) as client:
        assert client.create_stream("managed") and not client.create_stream("mine")
        refused: list[Callable[[], object]] = [
            lambda: client.create_stream("mine2"),
            lambda: client.create_stream("hidden"),
            lambda: client.delete_stream("mine"),
            lambda: client.create_cache("managed"),
            client.list_caches,
        ]
        for call in refused:
            with pytest.raises(felix.AuthError):
                call()
        assert [stream.name for stream in client.list_streams()] == ["managed", "mine"]
        assert client.delete_stream("managed")


def test_the_control_plane_takes_a_token_for_brokers_only_from_a_broker(dev: Dev) -> None:
    url = f"{dev.cluster.controlplane_url}{dev.cluster.path()}/caches"
    wanted = {"principal": "p:dev", "audience": "felix-controlplane", "requested": ["cache.manage"]}
    not_a_broker = dev.cluster.bootstrap("dev", "dev-token", wanted)["felix_token"]
    for relay, status in ({}, 401), ({"felix-relayed-by": dev.token}, 401), ({"felix-relayed-by": not_a_broker}, 403):
        with pytest.raises(Refused) as refused:
            send("POST", url, {"cache": "c"}, {"Authorization": f"Bearer {dev.token}", **relay})
        assert refused.value.status == status


def test_a_pattern_reads_later_streams_from_their_first_record_and_resumes(dev: Dev) -> None:
    with felix.connect() as client:
        for name in "sales.eu", "salesmen":
            client.create_stream(name, shards=2)
            client.publish(name, "before")
        with client.subscribe_pattern("sales.*") as events:
            client.create_stream("sales.us", shards=2)
            for name in "salesmen", "sales.us", "sales.eu":
                client.publish_batch(name, ["1", "2"])
            first = take(events, 3)
        client.create_stream("sales.asia")
        client.publish("sales.asia", "1")
        with client.subscribe_pattern("sales.*", position=events.position) as events:
            expected = [(f"sales.{region}", text) for region in ("eu", "us") for text in "12"]
            assert sorted(first + take(events, 2)) == [("sales.asia", "1"), *expected]
        with client.subscribe_pattern("*men", start="earliest") as events:
            assert take(events, 3) == [("salesmen", text) for text in ("1", "2", "before")]


async def test_a_pattern_follows_a_stream_that_is_deleted_and_created_again(dev: Dev) -> None:
    notices: list[felix.Notice] = []
    async with await felix.connect_async() as client:
        events = await client.subscribe_pattern("room.*", on_notice=notices.append)
        for life in "first", "second":
            await client.create_stream("room.1")
            await client.publish("room.1", life)
            event = await events.next_event(PATIENCE)
            assert event and (event.stream, event.text()) == ("room.1", life)
            await client.delete_stream("room.1")
        assert notices and {notice.stream for notice in notices} == {"room.1"}


def test_a_pattern_leaves_out_the_streams_that_may_not_be_read(dev: Dev) -> None:
    streams = f"stream:dev/{dev.cluster.namespace}"
    with felix.connect(token=dev.cluster.mint([f"stream.publish:{streams}/*", f"stream.subscribe:{streams}/b"])) as it:
        for name in "a", "b":
            it.publish(dev.cluster.create_stream(name=name), "x")
        assert take(it.subscribe_pattern("*", start="earliest"), 1) == [("b", "x")]
        with pytest.raises(ValueError, match="pattern"):
            it.subscribe_pattern("a?")


def test_creating_and_patterns_outlive_the_broker_that_the_client_uses(start: Callable[..., Cluster]) -> None:
    cluster = start(3, failure_timeout=USUAL)
    options = {"ca_file": cluster.ca_file, "server_name": cluster.server_name}
    with felix.connect(cluster.addresses, tenant="dev", token=cluster.token, **options) as client:
        events = client.subscribe_pattern("sales.*")
        for broker in "dev", "dev-2":
            with cluster.fault("kill", broker):
                client.create_stream(f"sales.{broker}", shards=3, replication=3)
                client.producer(f"sales.{broker}").publish("x")
                assert take(events, 1) == [(f"sales.{broker}", "x")]
            cluster.await_shards()


def test_a_program_creates_its_stream_and_cache_again_after_brokers_have_joined(single, monkeypatch):
    for name, value in single.environment.items():
        monkeypatch.setenv(name, value)

    def create():
        with felix.connect() as client:
            client.create_stream("sales")
            client.create_cache("prices")
            client.publish("sales", "x")

    create()
    single.stop_all()
    single.count = 3
    single.start_all()
    create()
    assert single.read("sales") == ["x", "x"]
