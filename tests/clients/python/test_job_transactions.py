"""Checks transactional handlers of queues, cancelling in a transaction, and transactions that run once."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import felix
import pytest

from rig.waiting import PATIENCE, until

HOUR = 3600


@pytest.fixture
def counters(client):
    client.create_cache("sums")
    return client.counter("sums")


@pytest.mark.parametrize(
    "worker_of",
    [
        lambda _, queue, handler: queue.transactional_worker(handler),
        lambda _, queue, handler: queue.group.transactional_worker(handler),
        lambda client, queue, handler: client.worker({queue: felix.transactional(handler)}),
    ],
)
def test_a_transactional_handler_has_an_id_progress_and_a_result(client, counters, worker_of):
    def handle(txn, job):
        job.progress("half")
        txn.add("sums", "total", job.json())
        if job.attempts == 1:
            raise felix.Retry(after=0)
        return job.id if job.json() == 1 else {job.id}

    worker = worker_of(client, client.queue("jobs", create=True), handle)
    worker.run_until_empty()
    queue = client.queue("jobs")
    job, unusable = queue.add(1, id="named"), queue.add(2)
    worker.run_until_empty(raise_errors=True)
    assert (job.result(PATIENCE), job.status()) == ("named", felix.JobStatus("done", 2, "half", None, None))
    with pytest.raises(felix.JobFailedError, match="JSON"):
        unusable.result(PATIENCE)
    assert (unusable.status().state, counters.get("total")) == ("done", 3)


def test_the_timeout_of_a_transactional_handler_is_its_time_limit(queue, counters):
    queue.group.set_retry_policy(attempts=1)
    job, failures = queue.add(1), []

    def handle(txn, running):
        txn.add("sums", "total")
        until(lambda: running.is_cancelled, "the time limit")

    queue.transactional_worker(handle, timeout=0.1, on_failure=failures.append).run_until_empty()
    assert (job.status().state, [type(it.error) for it in failures], counters.get("total")) == ("dead", [TimeoutError], None)


async def test_one_worker_mixes_plain_and_transactional_handlers(dev, counters, stream):
    @felix.transactional
    async def count(txn, _):
        txn.add("sums", "total")
        return "counted"

    async def echo(job):
        return job.json()

    async with await felix.connect_async() as client:
        plain, exact = client.queue("plain", create=True), client.queue("exact", create=True)
        jobs = await asyncio.gather(plain.add("echoed"), exact.add(1))
        await client.publish(stream, "record")
        await client.worker({plain: echo, exact: count, client.group(stream, "g"): count}).run_until_empty(raise_errors=True)
        assert ([await job.result(PATIENCE) for job in jobs], counters.get("total")) == (["echoed", "counted"], 2)


def test_a_worker_that_may_not_use_transactions_stops_and_costs_its_job_no_attempt(dev, client):
    queue = client.queue("jobs", create=True)
    queue.group.set_retry_policy(attempts=1)
    job = queue.add(1)
    jobs = f"dev/{dev.cluster.namespace}/jobs"
    token = dev.cluster.mint([f"stream.subscribe:stream:{jobs}", f"group.consume:group:{jobs}/workers"])
    with felix.connect(token=token) as limited, pytest.raises(felix.AuthError, match="transaction"):
        limited.queue("jobs").transactional_worker(lambda *_: "refused").run_until_empty()
    queue.worker(lambda running: running.attempts).run_until_empty()
    assert job.result(PATIENCE) == 1


def test_a_transaction_cancels_its_jobs_only_if_it_commits(client, queue, counters):
    done = queue.add("done")
    queue.worker(lambda _: None).run_until_empty()
    jobs = [queue.add(1), queue.add(2, id="named", key="k"), queue.add(3, id="timeout", delay=HOUR), done, queue.job("never")]

    def cancel_all(txn):
        for job in jobs:
            txn.cancel(job)

    with pytest.raises(felix.ConflictError), client.transaction() as txn:
        cancel_all(txn)
        txn.check("sums", "k", 12345)
    assert [job.status().state for job in jobs] == ["waiting", "waiting", "scheduled", "done", "unknown"]
    client.transact(cancel_all)
    assert [job.status().state for job in jobs] == ["cancelled"] * 3 + ["done", "unknown"]
    with pytest.raises(TypeError, match="job"):
        client.transact(lambda txn: txn.cancel("timeout"))


def test_a_transaction_with_once_has_one_effect_and_every_repeat_gets_its_result(client, counters):
    def charge(number, **options):
        return client.transact(lambda txn: txn.add("sums", "total") or {"receipt": number}, **options)

    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda number: charge(number, once="request"), range(4)))
    assert (results, counters.get("total")) == ([results[0]] * 4, 1)

    async def repeat():
        async with await felix.connect_async() as other:
            return await other.transact(lambda _: pytest.fail("it ran again"), once="request")

    assert asyncio.run(repeat()) == results[0]
    brief = {"once": "request", "once_cache": "sums", "once_keep": 0.1}
    assert charge(8, **brief) == {"receipt": 8}
    until(lambda: charge(9, **brief) == {"receipt": 9}, "the result to expire")


def test_a_transaction_with_once_that_fails_or_is_misused_leaves_its_key_free(client, counters):
    def add(txn):
        txn.add("sums", "total")

    for error, words, body, options in [
        (ZeroDivisionError, "zero", lambda txn: add(txn) or 1 / 0, {"once": "k"}),
        (TypeError, "JSON", lambda txn: add(txn) or object(), {"once": "k"}),
        (TypeError, "once", add, {"once": 7}),
        (ValueError, "once", add, {"once": ""}),
        (ValueError, "once_keep", add, {"once": "k", "once_keep": 0}),
        (TypeError, "without once", add, {"once_keep": 60}),
        (felix.NotFoundError, "missing", add, {"once": "k", "once_cache": "missing"}),
    ]:
        with pytest.raises(error, match=words):
            client.transact(body, **options)
    assert ([client.transact(add, once="k") for _ in range(2)], counters.get("total")) == ([None, None], 1)
