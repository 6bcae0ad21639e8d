"""Checks how an attempt at a job ends: by its handler's choice, by an error, or at its time limit."""

import asyncio
import logging
import threading
from datetime import timedelta

import felix
import pytest

from rig.waiting import PATIENCE, until


def queue_of(client, stream, payloads, attempts=2):
    group = client.group(stream, "g")
    group.set_retry_policy(attempts=attempts, backoff=0.01)
    client.publish_batch(stream, payloads)
    return group


def reasons(group):
    return {letter.payload.decode(): letter.reason for letter in group.dead_letters()}


def test_reject_makes_a_dead_letter_at_once_and_retry_chooses_its_delay(client, stream):
    group, failures = queue_of(client, stream, ["reject", "retry"], attempts=5), []

    def handle(job):
        if job.text() == "reject":
            raise felix.Reject("no such address")
        if job.attempts == 1:
            raise felix.Retry(after=timedelta(milliseconds=250))

    group.worker(handle, on_failure=failures.append).run_until_empty()
    seen = sorted((it.job.text(), it.job.attempts, it.fate, it.retry_in) for it in failures)
    assert seen == [("reject", 1, "dead", None), ("retry", 1, "retry", 0.25)]
    assert reasons(group) == {"reject": "no such address"}


def test_a_failure_is_logged_with_its_group_and_the_dead_letter_keeps_stack_and_cause(client, stream, caplog):
    group, failures = queue_of(client, stream, ["x"]), []

    def dial():
        raise OSError("refused")

    def send(job):
        try:
            dial()
        except OSError as error:
            raise ValueError("\ud800" + "long " * 300) from error

    def hook(failure):
        failures.append(failure)
        raise KeyError("a broken hook stops nothing")

    group.worker(send, on_failure=hook).run_until_empty()
    assert [(it.stream, it.group, it.fate) for it in failures] == [(stream, "g", "retry"), (stream, "g", "dead")]
    logged = [it for it in caplog.records if stream in it.getMessage() and "`g`" in it.getMessage()]
    assert [it.exc_info[1] for it in logged] == [it.error for it in failures]
    assert [it.levelno for it in logged] == [logging.WARNING, logging.ERROR]
    assert "a broken hook" in caplog.text
    lines = reasons(group)["x"].splitlines()
    starts = ["ValueError: ?long", "  at send (test_attempts.py:", "Caused by: OSError: refused", "  at dial (", "  at send ("]
    assert [line[: len(start)] for line, start in zip(lines, starts, strict=True)] == starts


def test_a_handler_can_settle_and_extend_its_own_job(client, stream):
    group, runs, failures = queue_of(client, stream, ["set_aside", "ack", "nack", "extend"]), [], []

    def handle(job):
        runs.append(job.text())
        if job.text() == "set_aside":
            group.set_aside(job, "unreadable")
        elif job.text() == "extend":
            group.extend(job, 60)
        elif job.text() == "ack":
            group.ack(job)
            raise ValueError("too late to fail")
        elif job.attempts == 1:
            # Returning must not finish the job.
            group.nack(job, 0.2)

    group.worker(handle, on_failure=failures.append).run_until_empty()
    assert sorted(runs) == ["ack", "extend", "nack", "nack", "set_aside"]
    assert [(it.job.text(), it.fate) for it in failures] == [("ack", "settled")]
    assert reasons(group) == {"set_aside": "unreadable"}


def test_a_thread_past_its_time_limit_is_told_keeps_its_slot_and_is_refused(dev, client, stream, caplog):
    group, cache, log, failures = queue_of(client, stream, ["hang"]), dev.cache(shards=1), [], []

    def write(txn, job):
        txn.ack(group, job)
        txn.put(cache, "k", "late")

    def handle(job):
        if job.attempts == 1:
            until(lambda: job.is_cancelled and "keeps its slot" in caplog.text)
            for late in (lambda: group.ack(job), lambda: client.transact(lambda txn: write(txn, job))):
                with pytest.raises(felix.FelixError) as refused:
                    late()
                log.append(refused.value.code)
        log.append(job.attempts)

    group.worker(handle, timeout=1, on_failure=failures.append).run_until_empty()
    assert log == ["stale_claim", "claim_lost", 1, 2]
    assert (type(failures[0].error), failures[0].fate) == (TimeoutError, "retry")
    assert client.cache(cache).get("k") is None


async def test_a_task_is_cancelled_at_its_time_limit(client, stream):
    blocking, cancelled, fates = queue_of(client, stream, ["hang"]), [], []

    async def handle(job):
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            # Returning now must not finish the job.
            cancelled.append(job.attempts)

    async def hook(failure):
        await asyncio.sleep(0)
        fates.append(failure.fate)

    async with await felix.connect_async() as own:
        await own.group(stream, "g").worker(handle, timeout=0.2, on_failure=hook).run_until_empty()
    assert (cancelled, fates) == ([1, 2], ["retry", "dead"])
    assert "time limit of 200ms" in reasons(blocking)["hang"]


@pytest.mark.parametrize("kind", ["worker", "transactional_worker"])
async def test_a_plain_function_on_an_async_worker_runs_once_and_finishes_its_job(client, stream, kind):
    blocking, runs = queue_of(client, stream, ["x"]), []
    async with await felix.connect_async() as own:
        await getattr(own.group(stream, "g"), kind)(lambda *given: runs.append(given[-1].attempts)).run_until_empty()
    assert (runs, reasons(blocking)) == ([1], {})


def test_running_until_empty_includes_follow_up_jobs_and_can_skip_delays(dev, client):
    first, second, runs = dev.stream(), dev.stream(), []

    def follow_up(job):
        runs.append(job.attempts)
        raise felix.Retry(after=3600)

    client.publish(first, "x", key="k")
    handlers = {client.group(second, "g"): follow_up, client.group(first, "g"): lambda _: client.publish(second, "y")}
    client.worker(handlers).run_until_empty(skip_delays=True)
    assert runs == [1, 2, 3, 4, 5]


def test_skipping_delays_runs_delayed_jobs_soonest_first_and_no_recurring_one(client, stream):
    queue, ran = client.queue(stream, create=True), []
    queue.add("last", delay=7200)
    timeout, first = queue.add("timeout", delay=3600), queue.add("first", delay=600)
    client.schedule(stream).add_recurring("yearly", "0 0 29 2 *", '"recurring"')

    def handle(job):
        ran.append(job.json())
        if job.json() == "first":
            queue.add("second", delay=600)
        if job.json() == "second":
            timeout.cancel()
        return job.json()

    queue.worker(handle).run_until_empty()
    assert ran == []
    queue.worker(handle).run_until_empty(skip_delays=True)
    assert ran == ["first", "second", "last"]
    assert first.result() == "first"


def test_skipping_delays_ends_an_earlier_backoff_and_an_endless_chain(client, stream):
    group, ran = queue_of(client, stream, ["x"]), []
    group.nack(group.poll(0, wait=PATIENCE)[0], 3600)
    worker = group.worker(lambda job: ran.append(client.schedule(stream).add(3600, "again")))
    worker.run_until_empty(skip_delays=True)
    assert len(ran) == 101


async def test_a_test_can_ask_for_the_error_of_a_handler(client, stream):
    def crash(job):
        raise felix.Retry() if job.attempts == 1 else KeyError("missing")

    client.publish(stream, "x")
    with pytest.raises(KeyError, match="missing"):
        client.group(stream, "threads").worker(crash).run_until_empty(skip_delays=True, raise_errors=True)
    async with await felix.connect_async() as own:
        with pytest.raises(KeyError, match="missing"):
            await own.group(stream, "asyncio").worker(crash).run_until_empty(skip_delays=True, raise_errors=True)


def test_an_urgent_group_goes_first_and_nothing_is_claimed_ahead(dev, client, stream):
    alerts = dev.cluster.create_stream()
    urgent, bulk, order = client.group(alerts, "g"), client.group(stream, "g"), []
    client.publish_batch(stream, ["bulk"] * 3)
    client.publish_batch(alerts, ["urgent"] * 3, key="one key")

    def handle(job):
        order.append((job.text(), urgent.describe()[0].in_flight + bulk.describe()[0].in_flight))

    client.worker({urgent: handle, bulk: handle}).run_until_empty()
    assert order == [("urgent", 1)] * 3 + [("bulk", 1)] * 3


def test_weighted_groups_share_one_limit(client, stream):
    heavy, light, order = client.group(stream, "heavy"), client.group(stream, "light"), []
    client.publish_batch(stream, ["x"] * 12)
    handlers = {heavy: lambda _: order.append("heavy"), light: lambda _: order.append("light")}
    client.worker(handlers, weights=[3, 1]).run_until_empty()
    assert (order[:12].count("heavy"), len(order)) == (9, 24)

    together, running, peaks = threading.Barrier(4, timeout=PATIENCE), set(), []

    def handle(job):
        running.add(job)
        together.wait()
        peaks.append(len(running))
        running.remove(job)

    client.publish_batch(stream, ["x"] * 6)
    client.worker({heavy: handle, light: handle}, weights=[1, 1], concurrency=4).run_until_empty()
    assert (max(peaks), len(peaks)) == (4, 12)


def test_a_worker_refuses_bad_arguments_by_name(client, stream):
    group = queue_of(client, stream, ["x"])
    bad = {
        "timeout": [0, -1, "1"],
        "concurrency": [0, 1.5],
        "weights": [[0], [1, 2], 3],
        "on_failure": [7, asyncio.sleep],
        "before_attempt": [7, asyncio.sleep],
        "after_attempt": [7, asyncio.sleep],
        "new_trace": ["yes"],
        "grace": ["long"],
        "time_limit": [1],
    }
    for name, values in bad.items():
        for value in values:
            with pytest.raises((TypeError, ValueError), match=name):
                client.worker({group: print}, **{name: value}).run_until_empty()
    with felix.connect() as other:
        for handlers, words in [
            ({}, "at least one group"),
            ([group], "handlers"),
            ({stream: print}, "handlers"),
            ({group: None}, "handler"),
            ({other.group(stream, "g"): print}, "another client"),
            ({group: print, client.group(stream, "g"): print}, "twice"),
        ]:
            with pytest.raises((TypeError, ValueError), match=words):
                client.worker(handlers).run_until_empty()
    for after in ("60", -1, float("nan"), timedelta(days=1)):
        with pytest.raises((TypeError, ValueError), match="after"):
            felix.Retry(after=after)
    with pytest.raises(TypeError, match="after="):
        felix.Retry(60)
    assert [job.attempts for job in group.poll(0, wait=PATIENCE)] == [1]
