"""The program of retries.py. It uses caches, a lock and streams through our Python package, and never repeats a call.

Usage: retries_clients.py CACHE STREAM QUEUE. It prints one JSON list to a line. Each line of input begins a round, and
the end of the input stops it.
"""

import asyncio
import itertools
import json
import random
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import felix

CACHE, STREAM, QUEUE = sys.argv[1:]
USERS = 4
# At the start of a round, the users do not pause, so that the fault finds writes in flight.
RUSH_SECONDS = 1.5
# The calls on caches and counters that an asyncio client makes before it awaits any.
BURST = 12
PRINTING, STOPPING = threading.Lock(), threading.Event()
# When each round began. A round has its own keys, which keeps the search for a linearization short.
ROUNDS = [0.0]


def note(*fields: object) -> None:
    with PRINTING:
        print(json.dumps(fields), flush=True)


def ticks() -> Iterator[int]:
    def goes_on(_: int) -> bool:
        return not STOPPING.wait(0 if time.monotonic() < ROUNDS[-1] + RUSH_SECONDS else 0.2)

    return itertools.takewhile(goes_on, itertools.count(1))


def record(kind: str, key: str, call: Callable[[], bytes | int | None], argument: int = 0, expected: int = 0) -> None:
    """Makes a call, and notes it for the checker. An absent key counts as 0, and a condition's result is 1 or 0."""
    start, result = time.monotonic_ns(), None
    try:
        answer = call()
        result = 1 if kind == "swap" else int(answer or 0)
    except felix.ConflictError:
        result = 0
    except felix.FelixError as error:
        note("error", f"{kind}: {error!r}")
    operation = {"key": key, "kind": kind, "argument": argument, "expected": expected, "result": result}
    note("operation", operation | {"start": start, "end": time.monotonic_ns()})


def use_entry(cache: felix.Cache, key: str, value: int, choices: random.Random) -> None:
    """Every value is unique, so a condition on its version is a condition on the value."""
    kind = choices.choice(["get", "put", "put", "delete", "put_if", "delete_if"])
    if kind == "get":
        return record(kind, key, partial(cache.get, key))
    if kind == "put":
        return record(kind, key, partial(cache.put, key, str(value)), value)
    if kind == "delete":
        return record(kind, key, partial(cache.delete, key))
    try:
        entry = cache.get_versioned(key)
    except felix.FelixError as error:
        return note("error", f"get: {error!r}")
    if entry is None:
        return record("swap", key, partial(cache.put_if, key, str(value), None), value)
    if kind == "put_if":
        return record("swap", key, partial(cache.put_if, key, str(value), entry.version), value, int(entry.value))
    return record("swap", key, partial(cache.delete_if, key, entry.version), 0, int(entry.value))


def use_keys(client: felix.Connection, user: int) -> None:
    cache, counters, choices = (client.cache(CACHE), client.counter(CACHE), random.Random(user))
    for number in ticks():
        value, suffix = number * USERS + user, f"{len(ROUNDS)}-{choices.randrange(4)}"
        use_entry(cache, f"entry-{suffix}", value, choices)
        key = f"counter-{suffix}"
        if choices.randrange(5):
            record("add", key, partial(counters.add, key, value), value)
        else:
            record("delete", key, partial(counters.delete, key))
        note("step", user)


async def finish_overlapping(operation: dict[str, object], call: Awaitable[bytes | int | None], is_hasty: bool) -> None:
    result = None
    try:
        result = int(await call or 0)
    except felix.FelixError as error:
        if not (is_hasty and error.code == "timed_out"):
            note("error", f"overlapping {operation['kind']}: {error!r}")
    note("operation", operation | {"result": result, "end": time.monotonic_ns()})


async def finish_publish(writer: int, number: int, call: Awaitable[int | None]) -> None:
    try:
        await call
        note("published", [writer, number])
    except felix.FelixError as error:
        note("error", f"overlapping publish: {error!r}")


async def overlap(user: int) -> None:
    """Makes bursts of calls on keys that it shares with another client. The first of a burst times out in any fault."""
    choices, orders, writer = random.Random(user), itertools.count(1), 2 + user
    async with await felix.connect_async() as client:
        cache, counters = client.cache(CACHE), client.counter(CACHE)
        for _ in ticks():
            suffix, running = f"{len(ROUNDS)}-{choices.randrange(4)}", []
            entry, counter = f"burst-entry-{suffix}", f"burst-counter-{suffix}"
            for index, order in enumerate(itertools.islice(orders, BURST)):
                value = 2 * order + user
                put = "put", entry, partial(cache.put, entry, str(value))
                add = "add", counter, partial(counters.add, counter, value)
                get, delete = (
                    ("get", entry, partial(cache.get, entry)),
                    ("delete", entry, partial(cache.delete, entry)),
                )
                read = "get", counter, partial(counters.get, counter)
                kind, key, call = choices.choice([put, put, put, add, add, add, get, get, delete, read])
                operation = {"key": key, "kind": kind, "argument": value, "client": 1 + user, "order": order}
                operation["start"] = time.monotonic_ns()
                running.append(finish_overlapping(operation, call(timeout=None if index else 0.3), not index))
                if index % 4 == 0:
                    published = client.publish(STREAM, f"{writer} {order}", key=f"burst-{user}")
                    running.append(finish_publish(writer, order, published))
            await asyncio.gather(*running)
            note("step", 2 * USERS + 6 + user)


def limit_rate(client: felix.Connection, user: int) -> None:
    """The rate limiter of the guide to caches, with a window that outlasts the test."""
    counters = client.counter(CACHE)
    for number in ticks():
        key = f"rate-{number % 8}"
        try:
            note("counted", [key, counters.add_timed(key, ttl=86_400).value])
        except felix.FelixError as error:
            note("uncounted", [key, repr(error)])
        note("step", USERS + user)


def take_turns(client: felix.Connection, user: int) -> None:
    """Notes a time during which the client said that it held the lock."""
    for _ in ticks():
        try:
            with client.lock("turn", ttl=3, wait=30, cache=CACHE) as held:
                start = time.monotonic_ns()
                held.wait_lost(0.02)
                end = time.monotonic_ns()
                if held.is_held:
                    note("turn", [start, end, held.token])
        except (felix.LockBusyError, felix.LockLostError):
            # A fault may last longer than the lock does.
            pass
        except felix.FelixError as error:
            note("error", f"lock: {error!r}")
        note("step", 2 * USERS + user)


def publish(client: felix.Connection, user: int) -> None:
    for number in ticks():
        try:
            key, payload = f"{user}-{number % 4}", f"{user} {number}"
            if number % 3:
                client.publish(STREAM, payload, key=key)
            else:
                client.commit(STREAM, key, payload, {"last": payload})
            note("published", [user, number])
        except felix.FelixError as error:
            note("error", f"{'publish' if number % 3 else 'commit'}: {error!r}")
        note("step", 2 * USERS + 2 + user)


def sell(client: felix.Connection, user: int) -> None:
    """Each transaction takes an item from the stock and adds a delayed job. The stock is refilled at half that rate."""
    queue = client.queue(QUEUE, create=True)

    def body(sale: str, txn: felix.Transaction) -> None:
        txn.add(CACHE, "stock", -1, min=0)
        txn.add(CACHE, "sold", 1)
        txn.add_job(queue, sale, delay=0.5)

    for number in ticks():
        sale = f"{user} {number}"
        try:
            if number % 2:
                note("stock", client.counter(CACHE).add("stock"))
            client.transact(partial(body, sale))
            note("sold", sale)
        except felix.OutOfBoundsError:
            note("sold out", sale)
        except felix.FelixError as error:
            note("error", f"sale: {error!r}")
        note("step", 2 * USERS + 4 + user)


with felix.connect() as first, felix.connect() as second, ThreadPoolExecutor(4 * USERS) as pool:
    work = [
        pool.submit(use, (first, second)[user % 2], user) for use in (use_keys, limit_rate) for user in range(USERS)
    ]
    for use in take_turns, publish, sell:
        work += [pool.submit(use, client, user) for user, client in enumerate((first, second))]
    work += [pool.submit(asyncio.run, overlap(user)) for user in range(2)]
    for _ in sys.stdin:
        ROUNDS.append(time.monotonic())
    STOPPING.set()
    for future in work:
        future.result()
