"""One id is one job, and jobs join their queue in the order of the calls."""

import asyncio
import itertools
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import felix
import pytest

from rig import faketime
from rig.waiting import PATIENCE, until

DAY = timedelta(days=1)
KEYS = [None, *"abcdef"]

ADDER = """
import felix

with felix.connect() as client:
    queue = client.queue("jobs")
    queue.add(1, id="now")
    queue.add(2, id="later", delay=3600)
    client.transact(lambda txn: txn.add_job(queue, 3, id="committed", delay=3600))
"""


def run_all(queue):
    """Returns the data of the jobs that ran. Each job's result is its data."""
    ran = []
    queue.worker(lambda job: ran.append(job.json()) or job.json()).run_until_empty()
    return ran


def test_an_id_lives_as_long_as_its_job_and_then_for_keep(client):
    queue = client.queue("brief", create=True, keep=1)
    job, witness = queue.add("first", id="j"), queue.add("witness", id="w")
    witness.cancel()
    until(lambda: witness.status().state == "unknown", "keep to pass")
    assert (queue.add("second", id="j").added, job.status().state) == (False, "waiting")

    before_the_end = time.monotonic()
    assert run_all(queue) == ["first"]
    until(lambda: queue.add("third", id="j").added, "the id to be free")
    assert time.monotonic() - before_the_end >= 1
    assert run_all(queue) == ["third"]


@pytest.mark.parametrize("key", [None, "k"])
def test_a_job_that_ended_undone_is_replaced_and_add_says_so(queue, key):
    ids = ["cancelled", "unscheduled", "dead", "done"]
    first = [queue.add(id, id=id, key=key, delay=DAY if id == "unscheduled" else None) for id in ids]
    assert (first[0].cancel(), first[1].cancel()) == (True, True)

    def handle(job):
        if job.id == "dead":
            raise felix.Reject("bad data")
        return "first"

    queue.worker(handle).run_until_empty()
    second = [queue.add("corrected", id=id, key=key) for id in ids]
    assert [job.added for job in first + second] == [True] * 7 + [False]
    assert (queue.job("done").added, queue.group.dead_letters()) == (None, [])
    assert run_all(queue) == ["corrected"] * 3
    assert [job.result(PATIENCE) for job in first] == ["corrected"] * 3 + ["first"]


def test_an_id_is_one_job_whatever_its_key(client, queue):
    for first in KEYS:
        assert queue.add(f"{first}", id=f"id-{first}", key=first).added
        assert not any(queue.add("repeat", id=f"id-{first}", key=key).added for key in KEYS)
    client.transact(lambda txn: [txn.add_job(queue, "repeat", id=f"id-{key}", key="z") for key in KEYS])
    assert sorted(run_all(queue)) == sorted(map(str, KEYS))
    assert [queue.job(f"id-{key}").result(PATIENCE) for key in KEYS] == list(map(str, KEYS))


def test_clients_that_add_an_id_together_with_different_keys_add_one_job(queue):
    def add_all(key):
        with felix.connect() as client:
            return [client.queue(queue.name).add([number, key], id=f"id-{number}", key=key).added for number in range(4)]

    queue.group.describe()
    with ThreadPoolExecutor(len(KEYS)) as pool:
        added = dict(zip(KEYS, pool.map(add_all, KEYS), strict=True))
    winners = [[number, key] for number in range(4) for key in KEYS if added[key][number]]
    assert sorted(run_all(queue), key=lambda it: it[0]) == winners
    assert [queue.job(f"id-{number}").result(PATIENCE) for number in range(4)] == winners


@pytest.mark.parametrize(("shards", "count"), [(1, 200), (3, 40)])
async def test_adds_that_are_not_awaited_keep_their_order(dev, client, shards, count):
    name = dev.stream(shards=shards)
    async with await felix.connect_async() as adder:
        queue = adder.queue(name)
        await asyncio.gather(*[queue.add(it, key="k", id=f"id-{it}" if it % 3 else None) for it in range(count)])
    assert run_all(client.queue(name)) == list(range(count))


@pytest.mark.parametrize("key", [None, "k"])
async def test_calls_on_one_id_that_are_not_awaited_keep_their_order(dev, client, key):
    name = dev.stream(shards=3)
    async with await felix.connect_async() as adder:
        queue = adder.queue(name)

        async def replace(id):
            job = queue.job(id)
            calls = queue.add("old", id=id, key=key), job.cancel(), queue.add(id, id=id, key=key), job.status()
            first, is_cancelled, second, status = await asyncio.gather(*calls)
            return first.added, is_cancelled, second.added, status.state

        assert await asyncio.gather(*map(replace, "abcdef")) == [(True, True, True, "waiting")] * 6
    assert sorted(run_all(client.queue(name))) == list("abcdef")


async def test_the_handles_of_one_queue_share_the_order_of_a_key(dev, client):
    async with await felix.connect_async() as adder:
        handles = adder.queue("jobs", create=True), adder.queue("jobs", create=True, results=False)
        await asyncio.gather(*[handles[it % 2].add(it, key="k") for it in range(40)])
    assert run_all(client.queue("jobs")) == list(range(40))


def test_add_many_keeps_the_first_job_of_a_repeated_id_whatever_their_keys(dev, client):
    queue = client.queue(dev.stream(shards=3))
    for key in "abcdef":
        jobs = queue.add_many([felix.NewJob("first", id=f"id-{key}", key=key), felix.NewJob("second", id=f"id-{key}")])
        assert [job.added for job in jobs] == [True, False]
    assert run_all(queue) == ["first"] * 6


def test_the_id_of_a_purged_job_is_free(dev, client):
    queue = client.queue("jobs", create=True)
    queue.add("purged", id="j")
    dev.felixctl("stream", "purge", "jobs", "--yes")
    assert queue.add("new", id="j").added
    assert run_all(queue) == ["new"]


@pytest.mark.parametrize(("delay", "state"), [(None, "waiting"), (DAY, "scheduled")])
def test_a_recurring_schedule_cannot_take_the_id_of_a_job(client, delay, state):
    queue = client.queue("jobs", create=True)
    job = queue.add(1, id="report", delay=delay)
    with pytest.raises(felix.FelixError, match="a job of the queue has this id"):
        client.schedule(queue.name).add_recurring("report", "0 0 1 1 *", "run")
    assert job.status().state == state


def test_a_job_that_replaces_one_of_another_key_runs_before_the_later_jobs_of_its_key(dev, client):
    queue = client.queue(dev.stream(shards=3))
    # Among these are ids whose home has the new key, but not the old one.
    for old, new in itertools.permutations("abcd", 2):
        queue.add("cancelled", id=old + new, key=old).cancel()
        queue.add_many([felix.NewJob(1, id=old + new, key=new), felix.NewJob(2, key=new)])
        assert run_all(queue) == [1, 2], (old, new)


def test_the_jobs_of_a_transaction_keep_their_order_with_and_without_ids(client, queue):
    def add(txn, start):
        for number in range(start, start + 4):
            txn.add_job(queue, number, key="k", id=None if number % 2 else f"id-{number}")

    for start in 0, 5, 10:
        client.transact(lambda txn, start=start: add(txn, start))
        queue.add(start + 4, key="k")
    assert run_all(queue) == list(range(15))


@pytest.mark.parametrize("error", [-12, 12])
def test_a_delay_does_not_depend_on_the_clock_of_the_program_that_adds(client, error):
    queue = client.queue("jobs", create=True)
    queue.group.describe()
    before = time.time()
    environment = os.environ | faketime.clock_at(before + error)
    subprocess.run([sys.executable, "-c", ADDER], env=environment, check=True, timeout=PATIENCE)
    assert queue.job("now").status().state == "waiting"
    for id in "later", "committed":
        assert before <= queue.job(id).status().due_ms / 1000 - 3600 <= time.time()


def test_add_many_adds_its_jobs_in_order_and_says_which_are_new(queue):
    queue.add("old", id="known", key="k")
    jobs = queue.add_many(
        [
            felix.NewJob("first", key="k"),
            felix.NewJob("repeat", id="known"),
            felix.NewJob("second", id="new", key="k"),
            felix.NewJob("repeat", id="new", key="other"),
            felix.NewJob("third", key="k"),
            felix.NewJob("later", delay=DAY),
            {"id": "only data"},
        ]
    )
    assert [job.added for job in jobs] == [True, False, True, False, True, True, True]
    assert [it for it in run_all(queue) if isinstance(it, str)] == ["old", "first", "second", "third"]
    assert (jobs[5].status().state, jobs[6].result(PATIENCE), queue.add_many([])) == ("scheduled", {"id": "only data"}, [])


def test_a_bad_item_is_named_and_add_many_adds_nothing(dev, queue):
    for error, words, item in [
        (TypeError, "data", object()),
        (TypeError, "id", felix.NewJob(1, id=7)),
        (ValueError, "id", felix.NewJob(1, id="")),
        (ValueError, "delay", felix.NewJob(1, delay=-1)),
        (ValueError, "expires", felix.NewJob(1, delay=60, expires=30)),
    ]:
        with pytest.raises(error, match=f"2.*{words}"):
            queue.add_many([0, 1, item])
    with pytest.raises(TypeError, match="jobs"):
        queue.add_many({"to": "ann"})
    assert dev.records(queue.name) == []
