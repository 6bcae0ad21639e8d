"""Checks transactions through the Python package."""

import asyncio

import felix
import pytest

from rig.waiting import PATIENCE, until


def test_a_with_block_commits_unless_it_raises(dev):
    stream, cache = dev.stream(), dev.cache()

    def write(txn, value):
        txn.publish(stream, value, key="k", headers={"h": "v"})
        txn.put(cache, "k", value)
        txn.add(cache, "n", 2)

    with felix.connect() as client:
        with pytest.raises(KeyError), client.transaction() as txn:
            write(txn, "discarded")
            raise KeyError
        with pytest.raises(felix.ConflictError), client.transaction() as txn:
            write(txn, "aborted")
            txn.check(cache, "k", 12345)
        with client.transaction() as txn:
            write(txn, "committed")
        with pytest.raises(felix.FelixError, match="already ended"):
            txn.put(cache, "k", "late")
        event = next(client.subscribe(stream, start="earliest"))
        assert (event.text(), event.key, event.headers) == ("committed", b"k", {"h": b"v"})
        assert (client.cache(cache).get("k"), client.counter(cache).get("n")) == (b"committed", 2)


def test_transact_runs_again_after_a_changed_key_but_not_after_its_own_error(dev):
    cache, seen = dev.cache(), []
    with felix.connect() as client:

        def append(txn):
            seen.append(txn.get(cache, "k"))
            if len(seen) == 1:
                client.cache(cache).put("k", "other")
            txn.put(cache, "k", (seen[-1] or b"") + b"+own")
            return len(seen)

        def fail(txn):
            seen.append("failed")
            txn.put(cache, "k", 7)

        assert client.transact(append) == 2
        with pytest.raises(TypeError):
            client.transact(fail)
        assert (seen, client.cache(cache).get("k")) == ([None, b"other", "failed"], b"other+own")


def test_a_job_is_finished_only_for_the_group_and_stream_that_delivered_it(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        group = client.group(stream, "g")
        client.publish(stream, "old")
        (old,) = group.poll(0, wait=PATIENCE)
        with pytest.raises(felix.FelixError, match="is not from group"), client.transaction() as txn:
            txn.ack(client.group(stream, "other"), old)
        dev.felixctl("stream", "rm", stream, "--yes")
        dev.felixctl("stream", "create", stream)
        client.publish(stream, "new")
        (new,) = group.poll(0, wait=PATIENCE)
        with pytest.raises(felix.FelixError, match="recreated"), client.transaction() as txn:
            txn.ack(group, old)
        with pytest.raises(felix.FelixError, match="stale_claim"):
            group.ack(old)
        with client.transaction() as txn:
            txn.ack(group, new)


def test_a_worker_with_an_invalid_timeout_stops_without_spending_an_attempt(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        group = client.group(stream, "g")
        client.publish(stream, "job")
        with pytest.raises(felix.FelixError, match="invalid_transaction_timeout"):
            group.transactional_worker(lambda txn, job: None, timeout=15_000).run()
        assert [job.attempts for job in group.poll(0, wait=PATIENCE)] == [1]


async def test_an_async_worker_applies_each_job_once_although_attempts_fail(dev):
    stream, cache = dev.stream(), dev.cache()

    async def handle(txn, job):
        txn.put(cache, "sum", str(int(await txn.get(cache, "sum") or 0) + job.json()))
        if job.attempts == 1 and job.json() == 3:
            raise ValueError("not yet")

    async with await felix.connect_async() as client:
        group = client.group(stream, "g")
        await group.set_retry_policy(backoff=0.01)
        await client.publish_batch(stream, ["1", "2", "3", "4"])
        worker = group.transactional_worker(handle, concurrency=4)
        running = asyncio.create_task(worker.run())
        await asyncio.to_thread(until, lambda: dev.is_finished(stream, "g"))
        worker.stop()
        await asyncio.wait_for(running, PATIENCE)
        assert await client.cache(cache).get("sum") == b"10"
