"""Checks the broker's shared workers, group limits and cron schedules through the Python package."""

import contextlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from zoneinfo import ZoneInfo

import felix
import pytest

from rig import faketime
from rig.cluster import Cluster
from rig.waiting import PATIENCE, until

BERLIN = ZoneInfo("Europe/Berlin")


@contextlib.contextmanager
def working(stream, handler, workers, concurrency=1):
    """Runs workers of the group `g`, each on its own connection."""
    with contextlib.ExitStack() as stack:
        for _ in range(workers):
            worker = stack.enter_context(felix.connect()).group(stream, "g").worker(handler, concurrency=concurrency)
            thread = threading.Thread(target=worker.run)
            thread.start()
            stack.callback(thread.join)
            stack.callback(worker.stop)
        yield


def finish(dev, stream):
    until(lambda: dev.is_finished(stream, "g"))


def test_eight_workers_share_one_shard_and_keep_the_order_of_each_key(dev):
    stream, together, log = dev.stream(shards=1), threading.Barrier(8, timeout=PATIENCE), []

    def handle(job):
        log.append((job.key, job.text(), "start"))
        # Passes only while all eight workers run a job.
        together.wait()
        log.append((job.key, job.text(), "end"))

    with felix.connect() as client:
        for key in range(8):
            client.publish_batch(stream, [str(number) for number in range(10)], key=str(key))
        with working(stream, handle, workers=8):
            finish(dev, stream)
    expected = [(str(number), step) for number in range(10) for step in ("start", "end")]
    for key in range(8):
        assert [entry[1:] for entry in log if entry[0] == b"%d" % key] == expected


def test_a_retry_holds_back_its_own_key_only(dev):
    stream, log = dev.stream(shards=1), []

    def handle(job):
        if job.text() == "a1" and "b1" not in log:
            raise ValueError("not yet")
        log.append(job.text())

    with felix.connect() as client:
        group = client.group(stream, "g")
        group.set_retry_policy(attempts=1000, backoff=0.2, multiplier=1)
        for payload in ("a1", "a2", "b1"):
            client.publish(stream, payload, key=payload[0])
        with working(stream, handle, workers=1):
            finish(dev, stream)
    assert log == ["b1", "a1", "a2"]


def test_jobs_are_scheduled_in_bulk_listed_in_pages_and_cancelled(dev):
    with felix.connect() as client:
        schedule = client.schedule(dev.stream())
        added = schedule.add_many(felix.Delayed(10**8, "x", id=str(n), key=str(n)) for n in range(20))
        assert [it.id for it in added] == [str(n) for n in range(20)]
        assert schedule.cancel("0")
        first, after = schedule.page(limit=12)
        rest, end = schedule.page(after=after)
    assert (len(first), end) == (12, None)
    assert sorted(int(it.id) for it in first + rest) == list(range(1, 20))


def test_a_group_that_a_named_consumer_polled_first_is_not_shared(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        client.publish_batch(stream, ["a", "b"], key="k")
    dev.felixctl("group", "poll", stream, "g", "--consumer", "first", "--wait", "30s")
    assert json.loads(dev.felixctl("group", "settings", stream, "g"))["shared"] is False


def test_a_busy_worker_stops_with_an_error_when_its_group_is_deleted_by_force(dev):
    stream, ran, is_deleted = dev.stream(shards=1), [], threading.Event()

    def handle(job):
        ran.append(job.payload)
        assert job.payload == b"finished" or is_deleted.wait(PATIENCE)

    with felix.connect() as client, ThreadPoolExecutor() as pool:
        client.publish_batch(stream, ["finished", "running"], key="k")
        group = client.group(stream, "g")
        worker = group.worker(handle)
        running = pool.submit(worker.run)
        try:
            until(lambda: len(ran) == 2, "the second job")
            with pytest.raises(felix.FelixError, match="has workers"):
                group.delete()
            group.delete(force=True)
            is_deleted.set()
            with pytest.raises(felix.FelixError, match="the group was deleted"):
                running.result(PATIENCE)
        finally:
            is_deleted.set()
            worker.stop()
    assert ran == [b"finished", b"running"]


def test_no_more_jobs_run_at_once_than_the_limit(dev):
    stream, running, peaks, together = dev.stream(shards=1), set(), [], threading.Barrier(3, timeout=PATIENCE)

    def handle(job):
        running.add(job.offset)
        together.wait()
        peaks.append(len(running))
        running.remove(job.offset)

    with felix.connect() as client:
        group = client.group(stream, "g")
        group.configure(max_running=3)
        client.publish_batch(stream, ["x"] * 30)
        with working(stream, handle, workers=2, concurrency=8):
            finish(dev, stream)
    assert max(peaks) == 3, peaks


def test_the_rate_limit_holds_back_jobs_until_it_is_lifted(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        group = client.group(stream, "g")
        group.configure(rate=(4, 3600))
        fifth = client.publish_batch(stream, ["x"] * 10) + 4
        with working(stream, id, workers=2, concurrency=8):
            until(lambda: group.describe()[0].committed == fifth)
            assert (group.poll(0, wait=0.5), group.describe()[0].committed) == ([], fifth)
            group.configure(rate=(0, 0))
            finish(dev, stream)


def runs_around(home, times):
    """Starts a node at each time, killing it in between. Returns when a daily 02:30 schedule ran, in Berlin."""
    for now in (datetime.fromisoformat(text).timestamp() for text in times):
        with Cluster(home, 1, variables=faketime.clock_at(now)) as node:
            known = {name: node.ready[name] for name in ("tenant", "token", "ca_file")}
            with felix.connect(node.addresses, **known) as client:
                schedule = client.schedule("orders")
                if not schedule.waiting():
                    schedule.add_recurring("nightly", "30 2 * * *", "x", time_zone=BERLIN.key, missed="all")
                until(lambda schedule=schedule, now=now: schedule.waiting()[0].due_ms > now * 1000)
                count = client.publish("orders", "marker") + 1
                events = client.subscribe("orders", start="earliest")
                headers = [next(events).headers for _ in range(count)]
    runs = [int(found["felix-scheduled-at"]) / 1000 for found in headers if found]
    return [datetime.fromtimestamp(run, BERLIN).isoformat(timespec="minutes") for run in runs]


def test_a_daily_schedule_runs_once_on_the_day_that_skips_its_hour(tmp_path):
    times = "2027-03-27T00:00+01:00", "2027-03-28T03:01+02:00", "2027-03-28T03:40+02:00", "2027-03-29T12:00Z"
    runs = runs_around(tmp_path, times)
    assert runs == ["2027-03-27T02:30+01:00", "2027-03-28T03:00+02:00", "2027-03-29T02:30+02:00"], runs


def test_a_daily_schedule_runs_once_on_the_day_that_repeats_its_hour(tmp_path):
    times = "2027-10-30T00:00+02:00", "2027-10-31T02:31+02:00", "2027-10-31T02:31+01:00", "2027-11-01T12:00Z"
    runs = runs_around(tmp_path, times)
    assert runs == ["2027-10-30T02:30+02:00", "2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"], runs
