"""Checks what only the Python package promises: bad input, signals, forks, cancellation and memory."""

import asyncio
import copy
import os
import re
import signal
import subprocess
import sys
import threading
from datetime import datetime, timedelta
from pathlib import Path

import felix
import pytest

from clients.dev import ONE_COPY
from rig.waiting import PATIENCE, until


def run_python(program, *arguments):
    return subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, timeout=PATIENCE)


def test_bad_arguments_raise_the_usual_errors_and_write_nothing(dev):
    stream, cache, endless = dev.stream(), dev.cache(), []
    endless.append(endless)
    with felix.connect() as client:
        for payload in (None, 7, object(), endless, {"a": 1}):
            for publish in (client.publish, client.send):
                with pytest.raises(TypeError, match="payload"):
                    publish(stream, payload)
        for kind, call in (
            (TypeError, lambda: client.publish(stream, "x", headers=["a"])),
            (TypeError, lambda: client.publish_batch(stream, "text")),
            (TypeError, lambda: client.counter(cache).add("k", 1.5)),
            (TypeError, lambda: client.group(stream, "g").worker(asyncio.sleep)),
            (TypeError, lambda: felix.connect(tennant="dev")),
            (TypeError, lambda: copy.deepcopy(client)),
            (ValueError, lambda: client.publish(stream, "\ud800")),
            (ValueError, lambda: client.subscribe(stream, start=-1)),
            (ValueError, lambda: client.subscribe(stream, position="nonsense")),
            (ValueError, lambda: client.cache(cache).put("k", "v", ttl=float("nan"))),
            (ValueError, lambda: client.counter(cache).add("k", 2**63)),
            (ValueError, lambda: client.group(stream, "g").worker(print, concurrency=0).run()),
        ):
            with pytest.raises(kind):
                call()
        assert [client.publish(stream, it) for it in (bytearray(b"a"), memoryview(b"b"), "")] == dev.offsets(stream)


def test_counters_expire_and_are_listed_and_deleted(dev):
    cache = dev.cache()
    with felix.connect() as client:
        counter = client.counter(cache)
        assert counter.add("a", 2, ttl=60, once="first") == 2
        added = counter.add_timed("a", ttl=600, once="second")
        assert added.value == 3 and 0 < added.expires_in <= 60, added
        counter.add("b", once="third")
        client.transact(lambda txn: txn.add(cache, "brief", ttl=0.05))
        until(lambda: counter.get("brief") is None)
        assert (counter.page(limit=1), counter.page(after="a")) == (({"a": 3}, "a"), ({"b": 1}, None))
        assert (counter.delete("a"), counter.delete("a")) == (3, None)
        with pytest.raises(felix.FelixError, match="at least 1 ms"):
            counter.add("a", ttl=0)


def test_each_record_of_an_idempotent_or_conditional_batch_has_its_own_key_and_headers(dev):
    stream, batch = dev.stream(shards=1, **ONE_COPY), [felix.Record("1", "a", {"own": "x"}), "2"]
    with felix.connect() as client:
        shared = {"key": "b", "headers": {"all": "y"}}
        first = client.producer(stream).publish_batch(batch, **shared)
        with pytest.raises(felix.ConflictError):
            client.publish_batch(stream, batch, at_offset=first, **shared)
        client.publish_batch(stream, batch, at_offset=first + 2, **shared)
        events = client.subscribe(stream, start="earliest")
        for expected in [(b"a", {"all": b"y", "own": b"x"}), (b"b", {"all": b"y"})] * 2:
            event = next(events)
            assert (event.key, event.headers) == expected
        spread = [felix.Record("x", str(key)) for key in range(20)]
        with pytest.raises(Exception, match="different shards"):
            client.producer(dev.stream(shards=4)).publish_batch(spread)


def test_closing_finishes_publishes_and_ends_readers_and_later_calls_fail(dev):
    stream = dev.stream()
    with felix.connect() as client:
        reader = threading.Thread(target=list, args=(client.subscribe(dev.stream()),))
        reader.start()
        receipts = [client.send(stream, b"x") for _ in range(6000)]
    reader.join()
    assert [receipt.result() for receipt in receipts] == dev.offsets(stream)
    for call in (client.publish, client.send):
        with pytest.raises(felix.ClosedError):
            call(stream, b"x")
    client.close()


def test_a_program_that_never_closes_exits_and_its_records_arrive(dev):
    stream = dev.stream()
    program = """
import felix, sys, threading
client = felix.connect()
threading.Thread(target=list, args=(client.subscribe(sys.argv[1]),), daemon=True).start()
for _ in range(500):
    client.send(sys.argv[1], "x")
"""
    ended = run_python(program, stream)
    assert (ended.returncode, ended.stderr) == (0, ""), ended
    assert len(dev.offsets(stream)) == 500


def test_ctrl_c_interrupts_a_wait_and_loses_no_event(dev):
    # A shell ignores SIGINT in background jobs, and Python would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    stream, idle = dev.stream(), dev.stream()
    with felix.connect() as client, client.subscribe(stream) as events:
        group = client.group(idle, "g")
        for wait in (events.next_event, lambda: group.poll(0, wait=60), group.worker(print).run):
            with pytest.raises(KeyboardInterrupt):
                # The timer runs only if the wait has released the GIL.
                threading.Timer(0.3, os.kill, (os.getpid(), signal.SIGINT)).start()
                wait()
        client.publish(stream, "after")
        assert next(events).text() == "after"


def test_after_a_fork_old_readers_and_producers_raise_and_a_new_client_works(dev):
    program = """
import felix, os, sys
client, stream = felix.connect(), sys.argv[1]
events, producer = client.subscribe(stream), client.producer(stream)
assert events.next_event(timeout=0.01) is None
if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
    client.publish(stream, "parent")
    print(next(events).text(), next(events).text())
else:
    for call in (lambda: producer.publish("x"), events.next_event):
        try:
            call()
        except felix.ForkedError:
            print("refused")
    client.close()
    with felix.connect() as client:
        client.publish(stream, "child")
"""
    ended = run_python(program, dev.stream())
    assert ended.stdout.split() == ["refused", "refused", "child", "parent"], ended


def peak_memory_kib():
    return int(re.search(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[1])


def test_a_slow_consumer_uses_bounded_memory(dev):
    stream, count = dev.stream(), 400
    with felix.connect() as client, client.subscribe(stream) as events:
        # Resets the peak, which an earlier test may have raised.
        Path("/proc/self/clear_refs").write_text("5")
        before = peak_memory_kib()
        offsets = [client.publish(stream, bytes(256 * 1024)) for _ in range(count)]
        assert [next(events).offset for _ in range(count)] == offsets
        grown_kib = peak_memory_kib() - before
    assert grown_kib < 50 * 1024, f"100 MiB of events took {grown_kib} KiB"


def test_batches_commits_times_and_pages(dev):
    stream, name = dev.stream(shards=1, **ONE_COPY), dev.cache()
    with felix.connect() as client:
        assert client.publish_batch(stream, ["a", "b"], at_offset=0) == 0
        with pytest.raises(felix.ConflictError) as caught:
            client.publish_batch(stream, ["c"], at_offset=0)
        assert caught.value.next_offset == 2
        assert client.commit(stream, "e", "x", {"k": "v"}, if_versions={"k": None}) == 2
        with pytest.raises(felix.ConflictError) as caught:
            client.commit(stream, "e", "x", {"k": None}, if_versions={"k": None})
        assert caught.value.current_version == 2
        assert client.publish_tombstone(stream, "gone") == 3
        assert next(client.subscribe(stream, start=3, shard=0)).is_tombstone
        earlier = datetime.now().astimezone() - timedelta(hours=1)
        assert client.offset_for_time(stream, earlier) == next(client.subscribe(stream, start=earlier)).offset == 0
        client.schedule(stream).add(3600, "later", id="one")
        assert [(it.id, it.payload) for it in client.schedule(stream).waiting()] == [("one", b"later")]
        cache = client.cache(name)
        versions = [cache.put(key, key) for key in "abc"]
        entries, after = cache.page(limit=2)
        assert [it.key for it in entries + cache.page(after=after)[0]] == list("abc")
        cache.delete_if("a", versions[0])
        assert (cache.get_versioned("a"), cache.get_versioned("b").version) == (None, versions[1])
        assert [client.counter(name).add("c", once="once") for _ in range(2)] == [1, 1]


def test_a_group_is_polled_settled_and_managed(dev):
    stream = dev.stream()
    with felix.connect() as client:
        client.publish_batch(stream, ["a", "b", "c"])
        group = client.group(stream, "g")
        first, second, third = group.poll(0)
        group.extend(first, 60)
        group.ack(first)
        group.nack(second)
        group.set_aside(third, "unreadable")
        (letter,) = group.dead_letters()
        assert (letter.payload, letter.reason, group.redrive(letter), group.discard()) == (b"c", "unreadable", 1, 0)
        standing = group.describe()[0]
        assert first.offset < standing.committed <= second.offset and standing.owed == 2
        group.seek("earliest")
        assert len(group.poll(0)) == 3
        group.delete()


async def cancelled(call):
    task = asyncio.create_task(call)
    await asyncio.sleep(0.05)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_cancelled_read_or_poll_loses_no_record(dev):
    # A move would end the waiting poll before it is cancelled.
    stream = dev.resting_stream()
    async with await felix.connect_async() as client, await client.subscribe(stream) as events:
        group = client.group(stream, "g")
        await cancelled(events.next_event())
        await cancelled(group.poll(0, wait=60, visibility=3600))
        offset = await asyncio.create_task(client.publish(stream, "x"))
        assert (await events.next_event(PATIENCE)).offset == offset
        assert [(it.offset, it.attempts) for it in await group.poll(0, wait=PATIENCE)] == [(offset, 1)]


async def test_an_async_worker_records_failures_and_gives_back_what_outlasts_the_grace(dev):
    stream, stuck = dev.stream(shards=1), asyncio.Event()

    async def handle(job):
        if job.text() == "bad":
            raise KeyError("missing")
        stuck.set()
        await asyncio.Event().wait()

    async with await felix.connect_async() as client:
        group = client.group(stream, "g")
        await group.set_retry_policy(attempts=1)
        await (await client.producer(stream)).publish_batch(["bad", "stuck"], key="k")
        running = asyncio.create_task(group.worker(handle, grace=0.1).run())
        await stuck.wait()
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        (letter,) = await group.dead_letters()
        assert letter.reason.startswith("KeyError: 'missing'\n  at handle (test_package.py:")
        assert [(it.text(), it.attempts) for it in await group.poll(0, wait=PATIENCE)] == [("stuck", 1)]


async def test_an_async_token_provider_is_asked_again_and_its_error_is_reported(dev):
    tokens = ["nonsense", dev.token]

    async def provider():
        return tokens.pop(0)

    async with await felix.connect_async(token_provider=provider) as client:
        assert await client.shards(dev.stream()) == 3
    with pytest.raises(felix.AuthError, match="IndexError"):
        await felix.connect_async(token_provider=provider)


def test_a_closed_client_leaves_no_thread_for_tokens(dev):
    felix.connect(token_provider=lambda: dev.token).close()
    until(lambda: all(thread.name != "felix-tokens" for thread in threading.enumerate()))
