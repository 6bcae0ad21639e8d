"""A commit takes four flushes in a row, and readers do not wait for a client that dies during one."""

import os
import shutil
import subprocess
import sys

import felix
import pytest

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
    print(flush=True)
"""
SMALL, LARGE = (3, 10), (3, 500_000)


class Steps:
    """A broker whose flushes are slow and counted."""

    def __init__(self, cluster, client):
        self.cluster, self.client, self.calls = cluster, client, cluster.home / "flushes"

    def flushes(self):
        return self.calls.read_text().count("sync(")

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
            before = self.flushes()
            self.commit(process, name, size)
            until(lambda: self.flushes() >= before + flush, f"flush {flush}")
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
def steps(single, monkeypatch):
    monkeypatch.setenv("HOME", single.environment["HOME"])
    single.run("stream", "create", "events")
    single.run("cache", "create", "totals")
    with felix.connect() as client:
        steps = Steps(single, client)
        with steps.committer("tcp") as process:
            # The logs begin to share their flushes.
            for _ in range(3):
                steps.commit(process, "first", SMALL)
                assert process.stdout.readline()
        with slow_flushes(single.dev, 100, single.home / "strace", steps.calls):
            yield steps


def test_a_commit_takes_four_flushes(steps):
    def flushes():
        before = steps.flushes()
        steps.commit(process, "counted", SMALL)
        assert process.stdout.readline()
        return steps.flushes() - before

    # The fewest leave out the broker's background work.
    with steps.committer("tcp") as process:
        assert min(flushes() for _ in range(8)) == 4


def test_a_commit_in_one_request_ends_without_its_client(steps):
    counts = [steps.kill_at(flush, SMALL, "quic") for flush in range(1, 5)]
    assert SMALL[0] in counts


def test_a_larger_commit_is_aborted_once_its_client_is_gone(steps):
    counts = [steps.kill_at(flush, LARGE, "tcp") for flush in range(1, 8)]
    # Over QUIC, only missed keep-alives show that the client is gone.
    counts.append(steps.kill_at(2, LARGE, "quic"))
    assert 0 in counts
