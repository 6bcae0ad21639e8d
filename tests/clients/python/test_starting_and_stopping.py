"""A handler starts clean, is told when it should stop, and may clean up."""

import asyncio
import contextvars
import subprocess
import sys
import time

import felix
import pytest

from rig.waiting import PATIENCE, until

TENANT = contextvars.ContextVar("tenant", default=None)

CHECKPOINTING = """
import felix
from rig.waiting import until

def handle(job):
    print("working", flush=True)
    try:
        until(lambda: job.is_stopping)
        until(lambda: job.is_cancelled)
    finally:
        queue.add("checkpoint", id="checkpoint")

with felix.connect() as client:
    queue = client.queue("jobs")
    queue.worker(handle, grace=0.1).run()
"""


def waiting_attempts(group):
    return [job.attempts for job in group.poll(0, wait=PATIENCE)]


def test_each_attempt_has_a_fresh_context(client, stream):
    client.publish_batch(stream, ["ann", "bob"])
    seen = []
    client.group(stream, "g").worker(lambda job: seen.append(TENANT.get()) or TENANT.set(job.text())).run_until_empty()
    assert seen == [None, None]


async def test_each_task_starts_with_the_context_of_the_workers_caller(client, stream):
    client.publish_batch(stream, ["ann", "bob"])
    seen = []

    async def handle(job):
        seen.append(TENANT.get())
        TENANT.set(job.text())

    TENANT.set("caller")
    async with await felix.connect_async() as own:
        await own.group(stream, "g").worker(handle).run_until_empty()
    assert seen == ["caller", "caller"]


def test_a_handler_hears_of_sigterm_and_its_cleanup_has_an_open_client(client):
    queue = client.queue("jobs", create=True)
    queue.add("long", id="long")
    with subprocess.Popen([sys.executable, "-c", CHECKPOINTING], stdout=subprocess.PIPE) as working:
        working.stdout.readline()
        working.terminate()
    assert (working.returncode, [job.id for job in queue.jobs("waiting").jobs]) == (0, ["long", "checkpoint"])


@pytest.mark.parametrize("kind", ["worker", "transactional_worker"])
def test_a_handler_hears_of_the_stop_at_once_and_can_give_its_job_back_uncounted(client, stream, kind):
    group, failures = client.group(stream, "g"), []
    client.publish(stream, "x")

    def handle(*given):
        assert not given[-1].is_stopping
        worker.stop()
        until(lambda: given[-1].is_stopping)
        raise felix.Retry(after=0)

    worker = getattr(group, kind)(handle, grace=2 * PATIENCE, on_failure=failures.append)
    worker.run()
    assert [(it.fate, it.job.is_cancelled) for it in failures] == [("released", False)]
    assert waiting_attempts(group) == [1]


def test_a_cancelled_thread_cleans_up_before_its_job_is_given_back(client, stream):
    group, claims = client.group(stream, "g"), []
    client.publish(stream, "x")

    def handle(job):
        worker.stop()
        until(lambda: job.is_cancelled)
        time.sleep(0.3)
        claims.append(group.describe()[0].in_flight)

    worker = group.worker(handle, grace=0)
    worker.run()
    assert (claims, waiting_attempts(group)) == ([1], [1])


@pytest.mark.parametrize("cause", ["grace", "timeout"])
async def test_a_cancelled_task_cleans_up_with_an_open_client(client, stream, cause):
    client.publish(stream, "x")
    saved = []

    async def handle(job):
        try:
            worker.stop()
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.3)
            saved.append(await own.publish(stream, "checkpoint"))

    async with await felix.connect_async() as own:
        worker = own.group(stream, "g").worker(handle, **{cause: 0.1})
        await worker.run()
    assert len(saved) == 1
