"""Checks the ids, status, progress and results of a queue's jobs."""

import asyncio
import threading
from datetime import UTC, datetime, timedelta

import felix
import pytest

from clients.dev import ONE_COPY
from rig.kafka.transactional import ABORT, Producer
from rig.kafka.wire import Wire
from rig.waiting import PATIENCE, until

DAY = timedelta(days=1)


def failure_of(job):
    with pytest.raises(felix.JobFailedError) as failed:
        job.result(PATIENCE)
    return failed.value.code


def test_a_job_shows_each_state_with_its_attempts_progress_and_error(queue):
    queue.group.set_retry_policy(attempts=2, backoff=3600, backoff_max=3600)
    job, seen = queue.add({"to": "ann"}), []
    assert job.status() == felix.JobStatus("waiting", 0, None, None, None)

    def send(running):
        seen.append((running.id, job.status()))
        running.progress({"attempt": running.attempts})
        if running.attempts == 1:
            raise felix.Retry("busy", after=3600)
        return {"sent": running.json()["to"]}

    worker = queue.worker(send, on_failure=lambda _: worker.stop())
    worker.run()
    retrying = job.status()
    assert (retrying.state, retrying.attempts, retrying.progress, retrying.error) == ("retrying", 1, {"attempt": 1}, "busy")
    assert retrying.due_ms > datetime.now(UTC).timestamp() * 1000
    with pytest.raises(TimeoutError, match=job.id):
        job.result(timeout=0)

    queue.group.seek("earliest")
    queue.worker(send).run_until_empty(skip_delays=True)
    assert job.result() == {"sent": "ann"}
    assert queue.job(job.id).status() == felix.JobStatus("done", 2, {"attempt": 2}, None, None)
    assert seen[0] == (job.id, felix.JobStatus("running", 1, None, None, None))


def test_each_job_gets_its_own_result_on_every_shard(queue):
    jobs = [queue.add(number, key=key) for number, key in enumerate([None, None, None, "a", "b", "c"])]
    assert {job.id[0] for job in jobs} == set("012")
    queue.worker(lambda job: job.json() or None, concurrency=4).run_until_empty()
    assert [job.result() for job in jobs] == [None, 1, 2, 3, 4, 5]


def test_an_id_makes_one_job_that_keeps_its_place_among_its_key(queue):
    ran = []
    first = queue.add("first", id="welcome ann/é", key="ann")
    queue.add("second", key="ann")
    queue.add("again", id=first.id, key="bob")
    assert first.status().state == "waiting"
    queue.worker(lambda job: ran.append(job.json()) or job.id).run_until_empty()
    assert queue.add("late", id=first.id).result() == "welcome ann/é"
    assert ran == ["first", "second"]


def test_a_delayed_job_is_found_after_it_fell_due_or_an_operator_ran_it(dev, queue):
    soon, late = queue.add("soon", delay=0.05), queue.add("late", at=datetime.now(UTC) + DAY)
    assert (late.status().state, late.status().attempts) == ("scheduled", 0)
    dev.felixctl("schedule", "run", queue.name, late.id)
    until(lambda: [job.status().state for job in (soon, late)] == ["waiting", "waiting"])
    queue.worker(lambda job: job.json()).run_until_empty()
    assert (soon.result(), late.result()) == ("soon", "late")


def test_a_cancelled_job_never_runs_and_frees_its_id(dev, queue):
    jobs = [queue.add(1), queue.add(2, id="waiting"), queue.add(3, id="reminder", delay=DAY)]
    assert [job.cancel() for job in jobs * 2] == [True] * 6
    assert [(job.status().state, failure_of(job)) for job in jobs] == [("cancelled", "job_cancelled")] * 3
    again, ran = queue.add(4, id="reminder"), []
    queue.worker(lambda job: ran.append(job.json())).run_until_empty()
    assert (ran, again.cancel(), again.status().state) == ([4], False, "done")

    removed = queue.add(5, delay=DAY)
    dev.felixctl("schedule", "cancel", queue.name, removed.id)
    assert removed.status().state == "cancelled"
    for unknown in queue.job("never"), queue.job("0/999"), queue.job("7/0"):
        assert (unknown.status().state, failure_of(unknown), unknown.cancel()) == ("unknown", "job_unknown", False)


def test_a_job_can_be_cancelled_while_it_falls_due(dev, client):
    # With one copy, the append waits for the periodic flush.
    queue = client.queue(dev.stream(**ONE_COPY), create=True)
    for _ in range(5):
        assert queue.add("job", at=datetime.now(UTC)).cancel()


def test_a_job_does_not_take_the_id_of_the_job_whose_headers_it_gets(queue):
    queue.add("first", id="first")
    followers = []

    def handle(job):
        if job.json() == "first":
            followers.append(queue.add("second", headers=job.headers))
        return job.id

    queue.worker(handle).run_until_empty()
    assert followers[0].result() == followers[0].id


def test_an_add_to_a_deleted_queue_says_so_unless_it_may_create_it(client):
    creating, plain = client.queue("emails", create=True), client.queue("emails")
    for queue in creating, plain:
        queue.add("old")
    client.delete_stream("emails")
    with pytest.raises(felix.NotFoundError):
        plain.add("refused")
    assert creating.add("new").status().state == "waiting"
    client.delete_stream("emails")
    client.queue("emails", create=True).worker(print).run_until_empty()


def test_a_program_that_names_no_group_uses_that_of_the_queue(client):
    job = client.queue("emails", create=True, group="senders").add(1)
    queue = client.queue("emails")
    assert [it.lag for it in queue.group.describe()] == [1]
    queue.transactional_worker(lambda *_: "sent").run_until_empty(raise_errors=True)
    assert job.result(PATIENCE) == "sent"


def test_only_the_attempt_that_finished_a_job_gives_its_result(queue):
    job = queue.add("job")
    for result in "first", None, "third":
        queue.group.seek("earliest")
        assert job.status().state == "waiting"
        queue.worker(lambda _, result=result: result).run_until_empty()
        assert job.result() == result


def test_a_job_that_is_cancelled_while_it_runs_shows_no_result(queue):
    job, failures = queue.add("job"), []
    queue.worker(lambda _: job.cancel(), on_failure=failures.append).run_until_empty()
    assert (failure_of(job), failures) == ("job_cancelled", [])


@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_job_whose_result_cannot_be_stored_is_done_and_result_names_the_problem(queue, is_transactional):
    results, ran = {"convertible to JSON": {1, 2}, "bytes": "x" * (2 << 20)}, []
    jobs = [queue.add(problem, key="k") for problem in results]

    def handle(*arguments):
        ran.append(arguments[-1].json())
        return results[ran[-1]]

    queue.worker(felix.transactional(handle) if is_transactional else handle).run_until_empty(raise_errors=True)
    assert ([(job.status().state, failure_of(job)) for job in jobs], ran) == ([("done", "result_unusable")] * 2, [*results])
    for job, listed, problem in zip(jobs, queue.jobs("done").jobs, results, strict=True):
        with pytest.raises(felix.JobFailedError, match=problem):
            job.result()
        assert listed.result is None and problem in listed.error


def test_a_queue_is_one_stream_that_has_its_group_from_the_start(client):
    client.queue("emails", create=True, keep=60).add(1)
    (stream,) = client.list_streams()
    assert (stream.shards, stream.queue, client.list_caches()) == (1, felix.QueueDescription("workers", 60, True), [])
    assert [it.lag for it in client.group("emails", "workers").describe()] == [1]


def test_an_ordinary_stream_serves_as_a_queue_for_other_publishers_too(dev, client):
    stream, ran = dev.stream(shards=1), []
    queue = client.queue(stream, results=False)
    job = queue.add(b"added")
    dev.cluster.publish(stream, ["published"])
    queue.worker(lambda job: ran.append(job.text()) or object()).run_until_empty()
    assert (ran, job.status().state, job.result()) == (["added", "published"], "done", None)


def test_a_finished_job_is_forgotten_and_a_queue_that_is_created_again_knows_no_old_ids(client):
    queue = client.queue("brief", create=True, keep=1)
    job = queue.add("old")
    queue.worker(lambda _: "result").run_until_empty()
    until(lambda: job.status().state == "unknown", "the job to be forgotten")
    assert failure_of(job) == "job_unknown"

    queue = client.queue("recreated", create=True)
    for data in "old", "new":
        job = queue.add(data, id="same")
        queue.worker(lambda job: job.json()).run_until_empty()
        assert job.result() == data
        client.delete_stream(queue.name)
        until(lambda: queue.name not in [stream.name for stream in client.list_streams()])


async def test_an_oversized_job_fails_alone_and_a_waiter_gets_the_result(dev):
    async with await felix.connect_async() as client:
        queue = client.queue("emails", create=True)
        adds = [queue.add(data) for data in ("a", "x" * (2 << 20), "b")]
        first, refused, last = await asyncio.gather(*adds, return_exceptions=True)
        assert refused.code == "limit_exceeded"

        async def shout(job):
            await job.progress(100)
            return job.json().upper()

        results = asyncio.gather(first.result(), last.result(PATIENCE))
        await queue.worker(shout).run_until_empty()
        assert (await results, (await last.status()).progress) == (["A", "B"], 100)


def test_a_paused_queue_keeps_its_jobs(client):
    queue, ran = client.queue("emails", create=True), threading.Event()
    queue.group.pause()
    job = queue.add("job")
    assert queue.group.poll(0, wait=0) == []
    queue.group.resume()
    queue.worker(lambda _: ran.set()).run_until_empty()
    assert ran.is_set() and job.status().state == "done"


def test_a_mistake_is_reported_by_its_name_and_adds_nothing(dev, client, queue):
    for error, words, call in [
        (TypeError, "'keep'", lambda: client.queue("q", keeps=60)),
        (ValueError, "keep", lambda: client.queue("q", keep=0).add(1)),
        (ValueError, "name", lambda: client.queue("a b").add(1)),
        (felix.NotFoundError, "create", lambda: client.queue("missing").add(1)),
        (ValueError, "durable", lambda: client.queue(dev.cluster.create_stream(durable=False, replication_factor=1)).add(1)),
        (ValueError, "compacted", lambda: client.create_stream("c", compact=True) and client.queue("c").add(1)),
        (TypeError, "name", lambda: client.queue(None)),
        (TypeError, "data", lambda: queue.add(object())),
        (TypeError, "data", lambda: queue.add(float("nan"))),
        (TypeError, "delay", lambda: queue.add(1, at=60)),
        (TypeError, "delay", lambda: queue.add(1, delay="5m")),
        (TypeError, "not both", lambda: queue.add(1, delay=1, at=datetime.now(UTC))),
        (TypeError, "id", lambda: queue.add(1, id=7)),
        (ValueError, "id", lambda: queue.add(1, id="")),
        (ValueError, "id", lambda: queue.add(1, id="0/41")),
        (TypeError, "id", lambda: queue.job(7)),
        (TypeError, "expires", lambda: queue.add(1, expires=datetime.now(UTC))),
        (ValueError, "expires", lambda: queue.add(1, expires=0)),
        (ValueError, "expires", lambda: queue.add(1, delay=60, expires=30)),
        (ValueError, "state", lambda: queue.jobs("failed")),
        (ValueError, "state", lambda: queue.jobs("unknown")),
        (ValueError, "limit", lambda: queue.jobs("done", limit=0)),
        (ValueError, "after", lambda: queue.jobs("done", after="page 2")),
        (TypeError, "'job_timeout'", lambda: queue.transactional_worker(print, job_timeout=1)),
        (TypeError, "handler", lambda: felix.transactional(None)),
    ]:
        with pytest.raises(error, match=words):
            call()
    assert dev.records(queue.name) == [] and client.schedule(queue.name).waiting() == []


@pytest.mark.parametrize("command", [("create", "--at", "earliest"), ("seek", "--to", "earliest"), ("poll", "--ack", "--wait", "30s")])
def test_a_group_that_felixctl_makes_before_its_first_worker_keeps_the_order_of_a_key(dev, client, command):
    stream, ran = dev.stream(), []
    if command[0] == "poll":
        client.publish(stream, "only polled")
    dev.felixctl("group", command[0], stream, "g", *command[1:])
    client.publish_batch(stream, ["first", "second"], key="ann")

    def handle(job):
        ran.append(job.text())
        if len(ran) == 1:
            raise felix.Retry(after=0.3)

    client.group(stream, "g").worker(handle).run_until_empty()
    assert ran == ["first", "first", "second"]


@pytest.mark.parametrize("in_transaction", [False, True])
def test_an_id_is_free_after_an_operator_cancelled_its_schedule_unless_it_recurs(dev, client, queue, in_transaction):
    def add(data, id):
        if in_transaction:
            return client.transact(lambda txn: txn.add_job(queue, data, id=id, key="k"))
        return queue.add(data, id=id, key="k")

    queue.add("first", id="r", key="k", delay=DAY)
    dev.felixctl("schedule", "cancel", queue.name, "r")
    job = add("second", "r")
    queue.worker(lambda running: running.json()).run_until_empty()
    assert job.result(PATIENCE) == "second"
    client.schedule(queue.name).add_recurring("yearly", "@yearly", "{}", key="k")
    with pytest.raises(ValueError, match="recurring"):
        add("once", "yearly")


def test_the_jobs_of_transactions_keep_their_place_and_run_before_the_queue_is_empty(client, queue):
    ran = []
    for number in range(0, 20, 2):
        client.transact(lambda txn, number=number: txn.add_job(queue, number, key="k"))
        queue.add(number + 1, key="k")

    def handle(txn, job):
        ran.append(job.json())
        if 19 <= job.json() < 25:
            txn.add_job(queue, job.json() + 1, key="k", id=f"next-{job.json()}")

    queue.group.transactional_worker(handle).run_until_empty()
    assert list(dict.fromkeys(ran)) == list(range(26))


def test_a_job_behind_an_open_transaction_is_waiting(dev, client):
    queue = client.queue(dev.stream(shards=1), create=True)
    topic = dev.cluster.topic(queue.name)
    with Wire(dev.cluster) as wire:
        producer = Producer(wire, topic)
        until(lambda: producer.init() == 0 and producer.add(topic, 0) == [0])
        job = client.transact(lambda txn: txn.add_job(queue, 1))
        assert job.status().state == "waiting"
        assert producer.end(ABORT) == 0
