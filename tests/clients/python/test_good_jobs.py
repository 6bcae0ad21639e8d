"""A job fails only by its own fault. Other jobs, a busy process, hooks and logging can neither fail nor stop it."""

import asyncio
import contextlib
import logging
import subprocess
import sys
import threading
import time
from pathlib import Path

import felix
import pytest

from rig.waiting import PATIENCE, until

LIMITS = {"worker": "timeout", "transactional_worker": "job_timeout"}


def fill(client, stream, payloads):
    group = client.group(stream, "g")
    group.set_retry_policy(attempts=1)
    client.publish_batch(stream, payloads)
    return group


@pytest.mark.parametrize("kind", LIMITS)
async def test_jobs_that_compute_on_one_event_loop_do_not_use_up_each_others_time(client, stream, kind):
    blocking = fill(client, stream, ["x"] * 8)

    async def compute(*_):
        await asyncio.sleep(0)
        time.sleep(0.25)

    async with await felix.connect_async() as own:
        await getattr(own.group(stream, "g"), kind)(compute, concurrency=8, **{LIMITS[kind]: 1}).run_until_empty()
    assert blocking.dead_letters() == []


async def test_a_blocked_event_loop_fails_no_job_but_a_handler_that_keeps_computing_is_cancelled(client, stream):
    blocking = fill(client, stream, ["good", "endless"])

    async def handle(job):
        while job.text() == "endless":
            time.sleep(0.02)
            await asyncio.sleep(0)
        asyncio.get_running_loop().call_soon(time.sleep, 1.5)
        for _ in range(3):
            await asyncio.sleep(0.01)

    async with await felix.connect_async() as own:
        await own.group(stream, "g").worker(handle, timeout=1).run_until_empty()
    assert [letter.payload for letter in blocking.dead_letters()] == [b"endless"]


async def test_an_event_loop_that_hangs_fails_the_job_that_began_and_gives_back_the_other(client, stream):
    blocking, hung, taken = fill(client, stream, ["a", "b"]), [], []

    async def hang(job):
        if not hung:
            hung.append(job.payload)
            worker.stop()
            taken.extend(until(lambda: blocking.poll(0, wait=1)))

    async with await felix.connect_async() as own:
        worker = own.group(stream, "g").worker(hang, concurrency=2, timeout=0.1, visibility=1, grace=PATIENCE)
        await worker.run()
    assert [(job.payload in hung, job.attempts) for job in taken] == [(False, 1)]
    assert [letter.payload for letter in blocking.dead_letters()] == hung


def test_a_handler_that_has_returned_is_not_too_late_although_the_broker_is_slow(single, monkeypatch):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    timers = []

    def stall_the_broker(*_):
        stall = contextlib.ExitStack()
        stall.enter_context(single.fault("pause", "dev"))
        timers.append(threading.Timer(1.5, stall.close))
        timers[-1].start()

    with felix.connect() as client:
        queue = client.queue("jobs", create=True)
        queue.add("x")
        queue.worker(stall_the_broker, timeout=1).run_until_empty(raise_errors=True)
        worker = client.group("jobs", "g").transactional_worker
        worker(stall_the_broker, job_timeout=1).run_until_empty(raise_errors=True)
    for timer in timers:
        timer.join()
    assert len(timers) == 2


@pytest.mark.parametrize("kind", LIMITS)
def test_hooks_surround_each_attempt_and_neither_their_errors_nor_their_time_count(client, stream, kind, caplog):
    group, log = fill(client, stream, ["good", "bad"]), []

    def note(step, job):
        log.append((step, job.text(), threading.get_ident()))
        if step != "handler" and job.text() == "good":
            time.sleep(0.7)
        if step != "handler" or job.text() == "bad":
            sys.exit(f"broken {step}")

    hooks = {"before_attempt": lambda job: note("before", job), "after_attempt": lambda job: note("after", job)}
    getattr(group, kind)(lambda *given: note("handler", given[-1]), **hooks, **{LIMITS[kind]: 0.5}).run_until_empty()
    assert log == [(step, job, log[0][2]) for job in ("good", "bad") for step in ("before", "handler", "after")]
    assert [letter.payload for letter in group.dead_letters()] == [b"bad"]
    assert "broken before" in caplog.text and "broken after" in caplog.text


async def test_async_hooks_surround_each_attempt_and_an_exit_fails_only_its_own_job(client, stream):
    blocking, log = fill(client, stream, ["bad", "good"]), []

    async def note(step, job):
        await asyncio.sleep(0)
        log.append((step, job.text()))
        if step != "handler" or job.text() == "bad":
            sys.exit(f"broken {step}")

    hooks = {"before_attempt": lambda job: note("before", job), "after_attempt": lambda job: note("after", job)}
    async with await felix.connect_async() as own:
        await own.group(stream, "g").worker(lambda job: note("handler", job), **hooks).run_until_empty()
    assert log == [(step, job) for job in ("bad", "good") for step in ("before", "handler", "after")]
    assert [letter.payload for letter in blocking.dead_letters()] == [b"bad"]


def test_a_hook_or_a_logger_that_blocks_or_raises_stops_no_job(client, stream, monkeypatch):
    group, has_run, waits = fill(client, stream, ["bad"]), threading.Event(), []

    def block(_):
        client.publish(stream, "good")
        waits.append(has_run.wait(PATIENCE))
        raise OSError("the error tracker is down")

    def handle(job):
        if job.text() == "bad":
            raise ValueError("bad")
        has_run.set()
        worker.stop()

    monkeypatch.setattr(logging.getLogger("felix"), "filters", [block])
    worker = group.worker(handle, on_failure=block)
    worker.run()
    assert len(waits) >= 2 and all(waits)


def test_a_handler_can_end_a_pool_of_processes(client, stream):
    fill(client, stream, ["x"] * 3)
    subprocess.run([sys.executable, Path(__file__).with_name("programs") / "pool.py", stream], check=True)


def test_a_broken_connection_of_django_fails_no_later_job(client, stream, tmp_path):
    client.publish_batch(stream, ["x"] * 3)
    program = Path(__file__).with_name("programs") / "django_worker.py"
    subprocess.run([sys.executable, program, stream, tmp_path / "db.sqlite"], check=True, timeout=PATIENCE)
