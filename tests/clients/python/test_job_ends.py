"""Checks how a job is waited for, cancelled, expired, retried and listed."""

import asyncio
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import felix
import pytest

from rig.waiting import PATIENCE, until

HOUR = 3600


def test_an_account_that_may_only_publish_follows_and_cancels_only_its_own_jobs(dev, client):
    queue = client.queue("emails", create=True)
    others = [queue.add("other"), queue.add("other", id="other"), queue.add("other", id="other later", delay=HOUR)]
    principal = f"p:web-{dev.cluster.namespace}"
    dev.felixctl("rbac", "policy", "add", principal, f"stream:dev/{dev.cluster.namespace}/emails", "stream.publish")
    token = dev.cluster.bootstrap("dev", "dev-token", {"principal": principal})["felix_token"]
    with felix.connect(token=token) as web:
        emails = web.queue("emails")
        own, later = [emails.add("plain"), emails.add("named", id="named")], emails.add("later", delay=HOUR)
        assert [job.status().state for job in (*own, later)] == ["waiting", "waiting", "scheduled"]
        assert later.cancel() and not emails.add("again", id="other").added
        queue.worker(lambda job: job.json()).run_until_empty()
        assert [job.result(PATIENCE) for job in own] == ["plain", "named"]
        for job in (emails.job(it.id) for it in others):
            for call in job.status, job.result, job.cancel:
                with pytest.raises(felix.AuthError):
                    call()
        with pytest.raises(felix.AuthError):
            emails.jobs("done")
    assert others[2].status().state == "scheduled"


async def test_a_wait_for_a_result_ends_with_its_task_or_its_client(dev):
    async with await felix.connect_async() as client:
        queue = client.queue("jobs", create=True)
        job, never = await queue.add(1), await queue.add(2, delay=HOUR)
        waits = [asyncio.create_task(job.result()) for _ in range(500)]
        left = asyncio.create_task(never.result())
        await job.status()
        for wait in waits[1:]:
            wait.cancel()
        # The calls of this event loop that the native library has not answered.
        calls = felix._calls._Mailbox.by_loop[id(asyncio.get_running_loop())].calls
        await asyncio.to_thread(until, lambda: len(calls) == 2, "the cancelled waits to end")

        async def handle(_):
            return "done"

        await queue.worker(handle).run_until_empty()
        assert await waits[0] == "done"
    with pytest.raises(felix.ClosedError):
        await left


def test_ctrl_c_interrupts_a_wait_for_a_result(client):
    job = client.queue("jobs", create=True).add(1)
    with pytest.raises(KeyboardInterrupt):
        threading.Timer(0.1, signal.raise_signal, [signal.SIGINT]).start()
        job.result()


@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_running_handler_learns_that_its_job_was_cancelled(queue, is_transactional):
    job, after, failures = queue.add("cancelled", key="k"), queue.add("after", key="k"), []

    def handle(*arguments):
        running = arguments[-1]
        if running.id == job.id:
            until(lambda: running.is_cancelled, "the cancellation")
        return running.json()

    worker = queue.worker(felix.transactional(handle) if is_transactional else handle, on_failure=failures.append)
    with ThreadPoolExecutor() as pool:
        working = pool.submit(worker.run_until_empty)
        until(lambda: job.status().state == "running")
        assert job.cancel()
        working.result(PATIENCE)
    assert (job.status().state, after.result(PATIENCE), failures) == ("cancelled", "after", [])


def test_a_handler_is_asked_to_stop_when_its_worker_has_lost_the_claim(dev, client, stream):
    client.publish(stream, "job")
    failures = []

    def handle(job):
        dev.felixctl("group", "seek", stream, "workers", "--to", "latest", "--yes")
        until(lambda: job.is_cancelled, "the cancellation")

    client.group(stream, "workers").worker(handle, visibility=1, on_failure=failures.append).run_until_empty()
    assert [(it.fate, str(it.error)) for it in failures] == [
        ("unknown", "the worker lost its claim, and asked the handler to stop")
    ]


async def test_an_asyncio_handler_is_cancelled_with_its_job(dev):
    async with await felix.connect_async() as client:
        queue, seen, failures = client.queue("jobs", create=True), asyncio.Queue(), []
        job = await queue.add(1)

        async def handle(running):
            try:
                await job.cancel()
                await asyncio.Event().wait()
            finally:
                seen.put_nowait(running.is_cancelled)

        worker = queue.worker(handle, on_failure=failures.append)
        working = asyncio.create_task(worker.run())
        assert await asyncio.wait_for(seen.get(), PATIENCE)
        worker.stop()
        await working
        assert failures == []


async def test_a_result_that_the_broker_refuses_costs_no_other_job_its_result(dev):
    async with await felix.connect_async() as client:
        queue, together = client.queue("jobs", create=True), asyncio.Barrier(8)
        jobs = await queue.add_many(list(range(8)))

        async def handle(job):
            if job.json() == 0:
                # The worker has read the limit before, so only the broker knows that a result is too large.
                await asyncio.to_thread(dev.felixctl, "stream", "set", "jobs", "--max-record-size", "1KiB")
            await together.wait()
            return "x" * 2000 if job.json() == 4 else "ok"

        await queue.worker(handle, concurrency=8).run_until_empty()
        with pytest.raises(felix.FelixError, match="refused to store"):
            await jobs.pop(4).result(PATIENCE)
        assert [await job.result(PATIENCE) for job in jobs] == ["ok"] * 7


def test_a_worker_says_that_its_queue_is_gone(dev, client, caplog):
    job = client.queue("jobs", create=True).add(1)
    with felix.connect(request_timeout=2) as hasty, ThreadPoolExecutor() as pool:
        worker = hasty.queue("jobs").worker(lambda _: None)
        pool.submit(worker.run)
        try:
            job.result(PATIENCE)
            dev.felixctl("queue", "rm", "jobs", "--yes")
            until(lambda: "no stream `jobs`" in caplog.text, "the warning")
        finally:
            worker.stop()


def test_a_job_that_has_not_started_in_time_expires_and_one_that_has_goes_on(queue):
    stale, fresh = queue.add("stale", id="stale", expires=0.05), queue.add("fresh", expires=HOUR)
    with pytest.raises(felix.JobFailedError) as failed:
        stale.result(PATIENCE)
    assert (failed.value.code, stale.status().state) == ("job_expired", "expired")
    assert [it.id for it in queue.jobs("expired").jobs] == ["stale"]
    ran = []
    queue.worker(lambda job: ran.append(job.json())).run_until_empty()
    assert (ran, fresh.status().state, queue.add("again", id="stale").added) == (["fresh"], "done", True)


@pytest.mark.parametrize("revive", [lambda queue, _: queue.group.redrive(), lambda _, job: job.retry()])
def test_a_dead_job_that_runs_again_shows_no_progress_of_its_dead_attempt(queue, revive):
    job = queue.add(1, id="j")

    def die(running):
        running.progress("half")
        raise felix.Reject("broken")

    queue.worker(die).run_until_empty()
    assert job.status() == felix.JobStatus("dead", 1, "half", "broken", None)
    assert revive(queue, job)
    assert job.status().progress is None
    queue.worker(lambda _: "mended").run_until_empty()
    assert (job.status(), job.result(), job.retry()) == (felix.JobStatus("done", 1, None, None, None), "mended", False)


def test_retry_runs_a_scheduled_or_retrying_job_now(queue):
    job = queue.add(1, delay=HOUR)

    def handle(running):
        if running.attempts == 1:
            raise felix.Retry(after=HOUR)
        return running.attempts

    assert job.retry()
    worker = queue.worker(handle, on_failure=lambda _: job.retry())
    worker.run_until_empty()
    assert job.result(PATIENCE) == 2


def test_jobs_are_listed_by_state_in_pages_with_their_results(queue):
    def listed(state):
        pages = [queue.jobs(state, limit=2)]
        while pages[-1].next:
            pages.append(queue.jobs(state, limit=2, after=pages[-1].next))
        assert all(len(page.jobs) <= 2 and {it.state for it in page.jobs} <= {state} for page in pages)
        return sorted((it.id, it.result) for page in pages for it in page.jobs)

    def handle(job):
        if job.json() == "dead":
            raise felix.Reject("broken")
        return job.json()

    done = queue.add_many([felix.NewJob(number, id=f"id-{number}" if number % 2 else None) for number in range(7)])
    later = queue.add_many([felix.NewJob("later", delay=HOUR)] * 3)
    dead, cancelled = queue.add("dead", id="dead"), [queue.add("cancelled"), queue.add("cancelled", id="cancelled")]
    assert all(job.cancel() for job in cancelled)
    assert listed("waiting") == sorted((job.id, None) for job in (*done, dead))
    queue.worker(handle).run_until_empty()
    assert listed("done") == sorted((job.id, number) for number, job in enumerate(done))
    for state, jobs in {"scheduled": later, "dead": [dead], "cancelled": cancelled, "waiting": [], "running": []}.items():
        assert listed(state) == sorted((job.id, None) for job in jobs), state
    assert queue.jobs("dead").jobs[0].error == "broken"
