"""Caches and counters, with the published Python package."""

from __future__ import annotations

import asyncio
import threading
import time

import felix

from clients.published.helpers import EVENT_SECONDS, MARKS, NAMESPACE, TENANT, async_client_of, client_of, refused
from rig.api import Api
from rig.waiting import until

pytestmark = MARKS


def changes(watch, count: int) -> list[felix.CacheChange]:
    found = []
    for _ in range(count):
        change = watch.recv(timeout=EVENT_SECONDS)
        assert isinstance(change, felix.CacheChange), f"{change!r} after {len(found)} of {count}"
        found.append(change)
    return found


def told(found: list[felix.CacheChange]) -> list[tuple[str, bytes | None]]:
    return [(change.key, change.value) for change in found]


def test_a_value_is_there_until_it_is_deleted_whatever_its_bytes(node: Api) -> None:
    for settings in ({}, {"shards": 4}, {"durable": False}):
        cache = node.create_cache(**settings)
        with client_of(node) as client:
            at = (TENANT, NAMESPACE, cache)
            assert client.cache_get(*at, "k") is None
            values = {"k": b"v", "empty": b"", "\u65e5\u672c": bytes(range(256)), "large": b"x" * 900_000}
            for key, value in values.items():
                assert client.cache_put(*at, key, value) is None
                assert client.cache_get(*at, key) == value, key
            client.cache_put(*at, "k", b"second")
            assert client.cache_delete(*at, "k") == b"second"
            assert client.cache_delete(*at, "k") is None
            assert client.cache_get(*at, "k") is None


def test_a_value_is_gone_once_its_time_is_over_and_a_put_begins_it_anew(node: Api) -> None:
    cache = node.create_cache()
    at = (TENANT, NAMESPACE, cache)
    with client_of(node) as client, client.watch_cache(*at, felix.CacheWatchFilter.key("k")) as watch:
        client.cache_put(*at, "k", b"short", ttl=0.5)
        client.cache_put(*at, "stays", b"long", ttl=3600.0)
        (put, gone) = changes(watch, 2)
        assert (put.value, gone.value) == (b"short", None) and put.expires_at_millis > time.time() * 1000 - 10_000
        assert client.cache_get(*at, "k") is None
        assert client.cache_get(*at, "stays") == b"long"
        client.cache_put(*at, "k", b"again")
        assert client.cache_get(*at, "k") == b"again"


def test_a_value_written_by_one_client_is_read_by_another_at_once(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache(shards=3))
    with client_of(node) as writer, client_of(node) as reader:
        for number in range(100):
            writer.cache_put(*at, f"k{number % 7}", b"%d" % number)
            assert reader.cache_get(*at, f"k{number % 7}") == b"%d" % number


def test_counters_add_up_across_threads_and_are_apart_from_values(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache(shards=2))
    with client_of(node) as client:
        assert client.counter_get(*at, "c") is None
        assert client.counter_add(*at, "c", 5) == 5
        assert client.counter_add(*at, "c", -7) == -2
        client.cache_put(*at, "c", b"value")
        assert client.counter_get(*at, "c") == -2
        sums: list[int] = []
        threads = [
            threading.Thread(target=lambda: sums.extend(client.counter_add(*at, "many", 1) for _ in range(100)))
            for _ in range(8)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert sorted(sums) == list(range(1, 801))
        assert client.counter_get(*at, "many") == 800


def test_a_sum_out_of_range_is_refused_and_changes_nothing(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache())
    with client_of(node) as client:
        client.counter_add(*at, "c", 2**63 - 1)
        refused(felix.FelixError, "invalid_request", lambda: client.counter_add(*at, "c", 1))
        assert client.counter_get(*at, "c") == 2**63 - 1


def test_a_watch_sees_changes_of_its_key_or_prefix_in_order(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache())
    with client_of(node) as client:
        with client.watch_cache(*at, felix.CacheWatchFilter.key("a1")) as one, client.watch_cache(
            *at, felix.CacheWatchFilter.prefix("a")
        ) as some, client.watch_cache(*at, felix.CacheWatchFilter.prefix("")) as every:
            client.cache_put(*at, "a1", b"1")
            client.cache_put(*at, "b", b"2")
            client.counter_add(*at, "a1", 1)
            client.cache_put(*at, "a2", b"3")
            client.cache_delete(*at, "a1")
            assert told(changes(one, 2)) == [("a1", b"1"), ("a1", None)]
            assert told(changes(some, 3)) == [("a1", b"1"), ("a2", b"3"), ("a1", None)]
            found = changes(every, 4)
            assert told(found) == [("a1", b"1"), ("b", b"2"), ("a2", b"3"), ("a1", None)]
            offsets = [change.offset for change in found]
            assert offsets == sorted(set(offsets))
            assert all(change.expires_at_millis == 0 for change in found)


def test_a_retained_watch_begins_with_what_is_there_and_goes_on_with_what_comes(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache())
    with client_of(node) as client:
        for number in range(30):
            client.cache_put(*at, f"k{number % 10}", b"%d" % number)
        client.cache_delete(*at, "k0")
        with client.watch_cache(*at, felix.CacheWatchFilter.prefix("k"), retained=True) as watch:
            assert (watch.retained_count, watch.resnapshot) == (9, False)
            client.cache_put(*at, "k1", b"live")
            assert dict(told(changes(watch, 9))) == {f"k{key}": b"%d" % (20 + key) for key in range(1, 10)}
            (live,) = changes(watch, 1)
            assert (live.key, live.value) == ("k1", b"live") and live.offset >= watch.resume_offset


def test_a_watch_resumes_at_an_offset_without_a_hole(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache())
    with client_of(node) as client:
        for number in range(10):
            client.cache_put(*at, "k", b"%d" % number)
        with client.watch_cache(*at, felix.CacheWatchFilter.key("k"), start=4) as watch:
            assert told(changes(watch, 6)) == [("k", b"%d" % number) for number in range(4, 10)]
            assert watch.retained_count is None
        refused(
            felix.CursorError, None, lambda: client.watch_cache(*at, felix.CacheWatchFilter.key("k"), start=11)
        )


def test_a_cache_says_the_same_after_its_log_was_compacted(node: Api) -> None:
    cache = node.create_cache()
    at = (TENANT, NAMESPACE, cache)

    def log_bytes() -> int | None:
        logs = node.brokers["dev"].data.glob(f"caches/{TENANT}/{NAMESPACE}/{cache}@*/0/data/*.log")
        try:
            return sum(log.stat().st_size for log in logs)
        except FileNotFoundError:
            return None  # it was replaced just now

    with client_of(node) as client:
        for number in range(1_500):
            client.cache_put(*at, f"k{number % 50}", b"%d " % number + b"x" * 2_000)
            client.counter_add(*at, f"c{number % 5}", 2)
        # Three megabytes were put. Every other second the broker looks whether compacting is worth it.
        until(lambda: (log_bytes() or 3_000_000) < 1_200_000, "the compaction")
        for key in range(50):
            assert client.cache_get(*at, f"k{key}").startswith(b"%d " % (1_450 + key))
        assert [client.counter_get(*at, f"c{key}") for key in range(5)] == [600] * 5
        with client.watch_cache(*at, felix.CacheWatchFilter.prefix(""), start=0) as watch:
            assert {change.key for change in changes(watch, 50)} == {f"k{key}" for key in range(50)}


def test_cache_requests_that_cannot_be_are_refused_and_the_client_goes_on(node: Api) -> None:
    cache = node.create_cache()
    at = (TENANT, NAMESPACE, cache)
    reading = node.mint([f"cache.read:cache:{TENANT}/{NAMESPACE}/{cache}"])
    with client_of(node) as client, client_of(node, reading) as reader:
        refused(felix.FelixError, "invalid_request", lambda: client.cache_put(*at, "", b"v"))
        refused(felix.FelixError, "limit_exceeded", lambda: client.cache_put(*at, "k" * 5_000, b"v"))
        refused(felix.FelixError, "limit_exceeded", lambda: client.cache_put(*at, "k", b"v" * 1_100_000))
        refused(felix.NotFoundError, "not_found", lambda: client.cache_get(TENANT, NAMESPACE, "no-such-cache", "k"))
        client.cache_put(*at, "k", b"v")
        assert reader.cache_get(*at, "k") == b"v"
        refused(felix.AuthError, "forbidden", lambda: reader.cache_put(*at, "k", b"other"))
        refused(felix.AuthError, "forbidden", lambda: reader.cache_delete(*at, "k"))
        refused(felix.AuthError, "forbidden", lambda: reader.counter_add(*at, "k", 1))
        assert reader.counter_get(*at, "k") is None
        with reader.watch_cache(*at, felix.CacheWatchFilter.prefix(""), retained=True) as watch:
            assert told(changes(watch, 1)) == [("k", b"v")]
        assert client.cache_get(*at, "k") == b"v"


def test_the_asynchronous_client_uses_caches_and_counters_alike(node: Api) -> None:
    at = (TENANT, NAMESPACE, node.create_cache(shards=2))
    whole = (TENANT, NAMESPACE, node.create_cache())

    async def work() -> None:
        client = await async_client_of(node)
        await asyncio.gather(*(client.cache_put(*at, f"k{number}", b"%d" % number) for number in range(64)))
        found = await asyncio.gather(*(client.cache_get(*at, f"k{number}") for number in range(64)))
        assert found == [b"%d" % number for number in range(64)]
        sums = await asyncio.gather(*(client.counter_add(*at, "c", 2) for _ in range(64)))
        assert sorted(sums) == list(range(2, 130, 2))
        assert await client.counter_get(*at, "c") == 128
        assert await client.cache_delete(*at, "k1") == b"1"
        await client.cache_put(*whole, "a", b"1", ttl=3600)
        async with await client.watch_cache(*whole, felix.CacheWatchFilter.prefix(""), retained=True) as watch:
            assert watch.retained_count == 1
            first = await watch.recv(timeout=EVENT_SECONDS)
            await client.cache_delete(*whole, "a")
            second = await watch.recv(timeout=EVENT_SECONDS)
            assert told([first, second]) == [("a", b"1"), ("a", None)]

    asyncio.run(work())
