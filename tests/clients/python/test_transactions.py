"""Checks transactions through the Python package."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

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


def test_a_transaction_adds_its_jobs_and_schedules_only_if_it_commits(dev):
    stream, ran = dev.stream(), []
    with felix.connect() as client:
        queue = client.queue(dev.stream(spread_keyless=True), create=True)
        with pytest.raises(felix.ConflictError), client.transaction() as txn:
            aborted = txn.add_job(queue, "aborted")
            txn.schedule(stream, 0, "aborted")
            txn.check(dev.cache(), "k", 12345)
        with client.transaction() as txn:
            now = [txn.add_job(queue, number, key="k") for number in range(3)]
            later = txn.add_job(queue, "later", id="reminder", delay=3600)
            txn.schedule(stream, 0, "committed", id="note")
        with client.transaction() as txn:
            txn.add_job(queue, "again", id="reminder")
        assert next(client.subscribe(stream, start="earliest")).text() == "committed"
        until(lambda: all(job.status().state == "waiting" for job in now), "the jobs to be appended")
        assert [aborted.status().state, later.status().state] == ["unknown", "scheduled"]
        dev.felixctl("schedule", "run", queue.name, "reminder")
        until(lambda: later.status().state == "waiting", "the delayed job to be appended")
        queue.worker(lambda job: ran.append(job.json()) or job.json()).run_until_empty()
        assert ([it for it in ran if it != "later"], len(ran), later.result(PATIENCE)) == ([0, 1, 2], 4, "later")


def test_a_job_that_cannot_be_added_fails_the_whole_transaction(dev):
    cache = dev.cache()
    with felix.connect() as client:
        with pytest.raises(felix.NotFoundError), client.transaction() as txn:
            txn.put(cache, "k", "charged")
            txn.add_job(client.queue("missing"), 1)
        with pytest.raises(felix.FelixError) as refused, client.transaction() as txn:
            txn.put(cache, "k", "charged")
            txn.schedule(dev.stream(), 20 * 365 * 86_400, "too late")
        with pytest.raises(TypeError, match="queue"), client.transaction() as txn:
            txn.add_job("emails", 1)
        assert (refused.value.code, client.cache(cache).get("k")) == ("write_refused", None)


def test_concurrent_transactions_never_take_a_counter_past_its_bound(dev):
    cache = dev.cache()
    with felix.connect() as client, ThreadPoolExecutor(8) as pool:
        client.counter(cache).add("stock", 10)

        def sell(txn):
            txn.add(cache, "stock", -1, min=0)
            txn.add(cache, "sold", 1, max=100)

        failures = [sale.exception() for sale in [pool.submit(client.transact, sell) for _ in range(24)]]
        assert Counter(map(type, failures)) == {type(None): 10, felix.OutOfBoundsError: 14}
        assert [client.counter(cache).get(key) for key in ("stock", "sold")] == [0, 10]


def test_transact_runs_again_after_a_counter_that_it_read_has_changed(dev):
    cache, seen = dev.cache(), []
    with felix.connect() as client:

        def double(txn):
            txn.add(cache, "n", 1)
            seen.append(txn.counter(cache, "n"))
            if len(seen) == 1:
                client.counter(cache).add("n", 5)
            txn.add(cache, "n", seen[-1])

        client.transact(double)
        assert (seen, client.counter(cache).get("n")) == ([1, 6], 12)
