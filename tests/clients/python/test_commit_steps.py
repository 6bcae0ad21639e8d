"""A commit takes one flush or four in a row, and readers do not wait for a client that dies during one."""

import contextlib
import itertools
import os
import shutil
import subprocess
import sys
from functools import partial

import felix
import pytest

from rig.power import checkpoint, cut_power, log_directory
from rig.processes import slow_flushes
from rig.waiting import nothing, until

pytestmark = pytest.mark.skipif(not shutil.which("strace") or os.geteuid() != 0, reason="needs strace and root")

# Commits once for each line, which gives a name and a number of records. Nothing ends such a commit within an hour.
COMMITTER = """
import sys, felix
client = felix.connect()
for line in sys.stdin:
    name, count, size = line.split()
    with client.transaction(timeout=3600) as txn:
        for _ in range(int(count)):
            txn.publish("events", name.ljust(int(size)))
        txn.add("totals", name, int(count))
        txn.put("totals", "last", bytes(min(int(size), 30_000)))
    print(flush=True)
"""
# One flush is for up to 64 KiB, and one request for up to 1 MiB.
SMALL, MEDIUM, LARGE = (3, 10), (2, 25_000), (3, 500_000)


class Steps:
    """Brokers whose flushes are slow and counted."""

    def __init__(self, cluster, client):
        self.cluster, self.client = cluster, client
        self.calls = {name: cluster.home / f"flushes-{name}" for name in cluster.brokers}

    def counts(self):
        return [file.read_text().count("sync(") for file in self.calls.values()]

    def since(self, before):
        """The most flushes that any broker has begun."""
        return max(now - then for now, then in zip(self.counts(), before, strict=True))

    def fewest_flushes(self, commit):
        """The fewest of several tries leave out the brokers' background work."""

        def flushes():
            before = self.counts()
            commit()
            return self.since(before)

        return min(flushes() for _ in range(8))

    def committer(self, transport):
        """Starts a client, and commits until its id and the logs are ready."""
        process = subprocess.Popen(
            [sys.executable, "-c", COMMITTER],
            env=os.environ | {"FELIX_TRANSPORT": transport},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.commit(process, "first", SMALL)
        assert process.stdout.readline()
        return process

    def commit(self, process, name, size):
        print(name, *size, file=process.stdin, flush=True)

    def kill_at(self, flush, size, transport):
        name = f"{transport}-{size[1]}-{flush}"
        with self.committer(transport) as process:
            before = self.counts()
            self.commit(process, name, size)
            until(lambda: self.since(before) >= flush, f"flush {flush}")
            process.kill()
        # Once this is flushed, so is the record that opens the transaction.
        self.client.publish("events", f"after-{name}")
        until(lambda: nothing(self.cluster.json("transaction", "ls")["items"]), "the transaction to end")

        records = self.cluster.run("read", "events", "--from", "earliest").split()
        count = records.count(name)
        assert f"after-{name}" in records
        assert count in (0, size[0])
        assert (self.client.counter("totals").get(name) or 0) == count
        return count


@pytest.fixture
def brokers():
    return 1


@pytest.fixture
def steps(start, brokers, monkeypatch):
    cluster = start(brokers)
    monkeypatch.setenv("HOME", cluster.environment["HOME"])
    cluster.run("stream", "create", "events")
    cluster.run("cache", "create", "totals")
    with felix.connect() as client, contextlib.ExitStack() as tracers:
        steps = Steps(cluster, client)
        with steps.committer("tcp") as process:
            # The logs begin to share their flushes.
            for _ in range(3):
                steps.commit(process, "first", SMALL)
                assert process.stdout.readline()
        for name, broker in cluster.brokers.items():
            tracers.enter_context(slow_flushes(broker.process, 100, cluster.home / f"strace-{name}", steps.calls[name]))
        yield steps


def test_a_small_commit_takes_one_flush_and_a_larger_one_four(steps):
    def commit(size):
        steps.commit(process, "counted", size)
        assert process.stdout.readline()

    with steps.committer("tcp") as process:
        assert [steps.fewest_flushes(partial(commit, size)) for size in (SMALL, MEDIUM)] == [1, 4]


@pytest.mark.parametrize(("brokers", "flushes"), [(1, 1), (3, 4)])
def test_a_commit_in_one_request_ends_without_its_client(steps, flushes):
    counts = [steps.kill_at(flush, SMALL, "quic") for flush in range(1, flushes + 1)]
    assert SMALL[0] in counts


def test_a_commit_with_a_job_takes_one_flush_and_a_refused_one_changes_nothing(steps):
    client, numbers = steps.client, itertools.count(1)
    queue = client.queue("later", create=True)

    def commit(**bound):
        with client.transaction() as txn:
            txn.publish("events", "sold")
            txn.add_job(queue, next(numbers), delay=3600)
            txn.add("totals", "sold", 1, **bound)

    assert steps.fewest_flushes(commit) == 1
    with pytest.raises(felix.OutOfBoundsError):
        commit(max=8)
    commit(max=9)
    assert (steps.cluster.read("events").count("sold"), client.counter("totals").get("sold")) == (9, 9)
    assert len(queue.jobs("scheduled").jobs) == 9


def test_a_larger_commit_is_aborted_once_its_client_is_gone(steps):
    counts = [steps.kill_at(flush, LARGE, "tcp") for flush in range(1, 8)]
    # Over QUIC, only missed keep-alives show that the client is gone.
    counts.append(steps.kill_at(2, LARGE, "quic"))
    assert 0 in counts


def test_a_commit_in_one_flush_is_whole_after_a_power_cut(single, monkeypatch):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    single.run("stream", "create", "events")
    single.run("cache", "create", "totals")

    def commit(times):
        for _ in range(times):
            with client.transaction() as txn:
                txn.publish("events", "sold")
                txn.add("totals", "sold")

    with felix.connect() as client:
        commit(1)
        until(lambda: commit(1) or list(log_directory(single, "events").glob("ticket.*")), "a ticket")
        lose_later_writes, before = checkpoint(single, "events"), len(single.read("events"))
        commit(10)
    cut_power(single, lose_later_writes)
    with felix.connect() as client:
        assert len(single.read("events")) == client.counter("totals").get("sold") == before + 10
