"""Many browsers on one board: what they share, and what they do not do to each other."""

from __future__ import annotations

import contextlib
import time

import pytest

from adapters.gateway.browser import PATIENCE, b64, unb64
from adapters.gateway.front import (
    PRESENCE_SHARDS,
    World,
    assert_alive,
    gateway,
    offsets,
    on_each_size,
    own_world,
    publish,
)
from rig.leaders import MOVES
from rig.waiting import Pending, until

pytestmark = pytest.mark.quick

SUBSCRIPTIONS, WATCHES = "felix_broker_subscriptions", "felix_cache_watches"


@pytest.fixture(scope="module", params=[3, 1], ids=["three_brokers", "one_broker"])
def counted(request, tmp_path_factory):
    """A world whose brokers serve nothing else, because their gauges count every client."""
    with own_world(tmp_path_factory.mktemp("counted"), request.param, moves=MOVES) as world:
        yield world


def await_gauge(world: World, name: str, wanted: int) -> None:
    """Waits until the brokers' gauges add up to `wanted`."""

    def is_reached():
        total = sum(broker.metric(name) for broker in world.cluster.brokers.values())
        return total == wanted or Pending(total)

    until(is_reached, f"{name} to be {wanted}", PATIENCE)


def test_one_more_browser_on_a_board_costs_the_broker_no_subscription(counted: World) -> None:
    board = counted.board()
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(counted.join(board, f"p{number}")) for number in range(6)]
        readers[0].say("subscribe", stream="edits", **{"from": "live"})
        readers[0].expect("subscribed")
        await_gauge(counted, SUBSCRIPTIONS, 1)
        for reader in readers[1:]:
            reader.say("subscribe", stream="edits", **{"from": "live"})
            reader.expect("subscribed")
        offset = publish(readers[0], b"hi", 1)
        for reader in readers:
            assert reader.expect("event")["offset"] == offset
        await_gauge(counted, SUBSCRIPTIONS, 1)


def test_the_shared_subscription_goes_on_when_the_one_it_ran_on_leaves(counted: World) -> None:
    board = counted.board()
    with counted.join(board, "writer") as writer, contextlib.ExitStack() as stack:
        readers = [stack.enter_context(counted.join(board, f"p{number}")) for number in range(4)]
        for reader in readers:
            reader.say("subscribe", stream="edits", **{"from": "live"})
            reader.expect("subscribed")
        while readers:
            written = [publish(writer, b"%d" % number, number) for number in range(20)]
            for reader in readers:
                assert offsets(reader.events(20)) == written
            between = publish(writer, b"between", 20)
            readers.pop(0).close()
            for reader in readers:
                assert reader.expect("event")["offset"] == between
        await_gauge(counted, SUBSCRIPTIONS, 0)


def test_one_more_browser_that_watches_a_cache_costs_the_broker_no_watch(counted: World) -> None:
    board = counted.board()
    with counted.join(board, "writer") as writer, contextlib.ExitStack() as stack:
        watchers = [stack.enter_context(counted.join(board, f"p{number}")) for number in range(8)]
        writer.say("cache_put", cache="presence", key="first", payload=b64(b"1"))
        publish(writer, b"", 1)
        for watcher in watchers:
            watcher.say("cache_watch", cache="presence")
            (entry,) = watcher.expect("cache_entries")["entries"]
            assert (entry["key"], entry["payload"]) == ("first", b64(b"1"))
        await_gauge(counted, WATCHES, PRESENCE_SHARDS)
        writer.say("cache_put", cache="presence", key="second", payload=b64(b"2"))
        writer.say("cache_delete", cache="presence", key="first")
        for watcher in watchers:
            assert watcher.expect("cache_change", key="second")["payload"] == b64(b"2")
            assert watcher.expect("cache_change", key="first")["payload"] is None
        # Each is told once, and whoever comes later is told what there is now.
        watchers[0].say("cache_watch", cache="presence")
        assert [entry["key"] for entry in watchers[0].expect("cache_entries")["entries"]] == ["second"]
        await_gauge(counted, WATCHES, PRESENCE_SHARDS)
        for watcher in watchers:
            assert_alive(watcher)
            assert not [message for message in watcher.kept if message["type"] == "cache_change"]
    await_gauge(counted, WATCHES, 0)


def test_the_shared_watch_goes_on_when_the_one_it_ran_on_leaves(counted: World) -> None:
    board = counted.board()
    with counted.join(board, "writer") as writer, contextlib.ExitStack() as stack:
        watchers = [stack.enter_context(counted.join(board, f"p{number}")) for number in range(4)]
        for watcher in watchers:
            watcher.say("cache_watch", cache="presence")
            watcher.expect("cache_entries")
        number = 0
        while watchers:
            watchers.pop(0).close()
            # Some of these come while nobody carries it. What a key holds in the end is told to everybody.
            for _ in range(20):
                number += 1
                writer.say("cache_put", cache="presence", key="k", payload=b64(b"%d" % number))
                writer.say("cache_put", cache="presence", key=f"only-{number}", payload=b64(b"x"))
            writer.say("cache_delete", cache="presence", key=f"only-{number - 1}")
            publish(writer, b"", number)
            for watcher in watchers:
                while watcher.expect("cache_change", key="k")["payload"] != b64(b"%d" % number):
                    pass
                for each in range(number - 19, number + 1):
                    if each != number - 1:
                        assert watcher.expect("cache_change", key=f"only-{each}")["payload"] == b64(b"x")
                watcher.kept.clear()
        await_gauge(counted, WATCHES, 0)


@on_each_size
def test_nothing_is_missed_of_a_stream_without_a_log_once_a_subscription_stands(world: World) -> None:
    board = world.board()
    with world.join(board, "writer") as writer, world.join(board, "first") as first, world.join(board, "late") as late:
        first.say("subscribe", stream="cursors", **{"from": "live"})
        first.expect("subscribed")
        for number in range(100):
            late.say("subscribe", stream="cursors", **{"from": "live"})
            late.expect("subscribed")
            writer.say("publish", stream="cursors", payload=b64(b"%d" % number), ack=False, id=number)
            event = late.expect("event")
            assert unb64(event["payload"]).endswith(b"%d" % number), (number, event)
            assert first.expect("event")["payload"] == event["payload"]


def test_a_browser_that_does_not_read_changes_nothing_for_the_others(world: World) -> None:
    """B67. Pings are off: this one would be given up after fourteen seconds, and is to get all there is."""
    board = world.board()
    with gateway(world, GATEWAY_PING_INTERVAL_S="0") as patient, contextlib.ExitStack() as stack:
        writer, good, lazy = (stack.enter_context(world.join(board, who, gateway=patient)) for who in ("w", "g", "l"))
        for reader in (good, lazy):
            reader.say("subscribe", stream="edits", **{"from": "live"})
            reader.expect("subscribed")
        longest, written = 0.0, []
        for _ in range(100):
            began = time.monotonic()
            for number in range(25):
                writer.say("publish", stream="edits", payload=b64(b"x" * 4000), ack=True, id=number)
            written += [writer.expect("ack", id=number)["offset"] for number in range(25)]
            assert offsets(good.events(25)) == written[-25:]
            longest = max(longest, time.monotonic() - began)
        # 13 MB went by the lazy one, more than its socket and the gateway hold. It gets all of it, late.
        assert offsets(lazy.events(2500)) == written
        print(f"        slowest 25 records beside a browser that does not read: {longest * 1e3:.0f} ms", flush=True)


def test_a_hostile_browser_changes_nothing_for_the_others(world: World) -> None:
    board = world.board()
    with world.join(board) as good, world.join(board, "bad") as bad:
        for number in range(300):
            bad.say_text("{" * 100)
            bad.say("publish", stream="nowhere", payload="", ack=True, id=number)
            publish(good, b"x", number)
        assert_alive(bad)


def test_a_browser_that_falls_silent_is_noticed_within_fifteen_seconds(world: World) -> None:
    with world.join(world.board()) as browser:
        browser.answers_pings = False
        began = time.monotonic()
        closed = browser.closed(20)
        assert closed.code == 4002 and time.monotonic() - began <= 15.5, closed
