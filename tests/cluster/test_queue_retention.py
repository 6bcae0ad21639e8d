"""A queue removes its finished jobs, and never a record that one of its groups still needs."""

import pytest

from adapters.kafka.brokers import OK, connect, coordinator_of_new_groups
from adapters.kafka.clients.rows import fresh
from cluster.backups import restart_from_backup
from rig.kafka import protocol
from rig.kafka.share import ShareMember
from rig.waiting import nothing, until

POLICY_VIOLATION = 44
LARGE = "x" * 400_000


def create_queue(felix):
    name = fresh("queue")
    felix.run("queue", "create", name, "--keep", "1s")
    return name


def finish(felix, queue, count):
    felix.run("group", "consume", queue, "workers", "--count", count, "--exec", "wc -c")


def await_records(felix, queue, expected):
    """Waits until only these records are left. Fails at once if one of them is gone."""

    def surplus():
        found = felix.read(queue)
        assert found[len(found) - len(expected) :] == expected
        return nothing(len(found) - len(expected))

    until(surplus, "the finished jobs to be removed")


def stored_bytes(felix, queue):
    """The size of the largest copy of the queue's records."""
    try:
        return max(sum(file.stat().st_size for file in broker.segments(queue)) for broker in felix.brokers.values())
    except FileNotFoundError:
        return len(LARGE)


def test_finished_jobs_leave_every_disk_after_keep(shared_of_each_size):
    felix = shared_of_each_size
    queue = create_queue(felix)
    felix.publish(queue, [LARGE] * 10)
    felix.publish(queue, ["waits"])
    finish(felix, queue, 10)
    await_records(felix, queue, ["waits"])
    until(lambda: stored_bytes(felix, queue) < len(LARGE), "the disk space to be freed")


def test_an_age_limit_removes_no_waiting_job(shared_single):
    queue = create_queue(shared_single)
    shared_single.run("stream", "set", queue, "--retention-age", "1s", "--yes")
    shared_single.publish(queue, ["done", "first", "second"])
    finish(shared_single, queue, 1)
    await_records(shared_single, queue, ["first", "second"])


def test_a_queue_at_its_size_limit_refuses_jobs_until_some_have_finished(shared_single):
    queue = create_queue(shared_single)
    shared_single.publish(queue, [LARGE] * 4)
    shared_single.run("stream", "set", queue, "--retention-size", "1MiB", "--yes")
    assert "size limit" in shared_single.attempt("queue", "add", queue, "job").stderr
    assert "size limit" in shared_single.attempt("pub", queue, "job").stderr
    assert "size limit" in shared_single.attempt("commit", queue, "entity", "job").stderr
    log = connect(shared_single, shared_single.topic(queue))
    assert log.produce(protocol.batch([(1, b"job")]))["error"] == POLICY_VIOLATION
    finish(shared_single, queue, 4)
    until(lambda: shared_single.attempt("queue", "add", queue, "job").returncode == 0, "room for a job")


def test_a_kafka_group_holds_back_the_jobs_that_it_has_not_read(shared):
    queue = create_queue(shared)
    coordinator, other, groups = coordinator_of_new_groups(shared)
    shared.make_leader(other.entry, queue)
    shared.publish(queue, ["a", "b", "c"])
    log = connect(coordinator, shared.topic(queue))
    reader = protocol.Member(groups[0])
    assert log.commit(reader, 1) == OK
    finish(shared, queue, 3)
    await_records(shared, queue, ["b", "c"])
    assert log.commit(reader, 2) == OK
    await_records(shared, queue, ["c"])


def test_a_share_consumer_that_is_the_first_worker_gets_the_earlier_jobs(shared_single):
    queue = create_queue(shared_single)
    shared_single.publish(queue, ["published"])
    shared_single.run("queue", "add", queue, "added", "--id", "one")
    log = connect(shared_single, shared_single.topic(queue))
    member = ShareMember(log.wire, "workers", log.topic, fresh("member")).join()
    assert member.take(2) == [(0, b"published", 1), (1, b"added", 1)]


@pytest.mark.parametrize("is_whole_node", [True, False], ids=["whole-node", "one-stream"])
def test_a_restored_queue_knows_the_ids_and_states_of_its_jobs(single, backup, is_whole_node):
    single.run("queue", "create", "jobs")
    for state, options in ("done", []), ("cancelled", []), ("waiting", []), ("scheduled", ["--delay", "1h"]):
        single.run("queue", "add", "jobs", "job", "--id", state, *options)
    finish(single, "jobs", 1)
    single.run("queue", "cancel", "jobs", "cancelled")
    single.run("backup", backup)
    if is_whole_node:
        restart_from_backup(single, backup)
    else:
        single.delete_stream("jobs")
        single.run("stream", "restore", "jobs", "--from", backup)
    for state in "done", "cancelled", "waiting", "scheduled":
        assert single.json("queue", "job", "jobs", state)["state"] == state
    assert not single.json("queue", "add", "jobs", "again", "--id", "waiting")["added"]
