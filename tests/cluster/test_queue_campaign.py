"""A queue knows its jobs through kills, a backup and a restore, and does not grow with the jobs that have passed."""

import contextlib
import sys
from pathlib import Path

import pytest

from clients import packages
from rig.cluster import USUAL
from rig.waiting import Pending, until

CLIENTS = Path(__file__).with_name("queue_clients.py")
QUEUE = "jobs"
HOUR = 3600
SIZES = [
    pytest.param(1, 400, id="sample"),
    pytest.param(20, 5_000, id="100000-jobs", marks=[pytest.mark.long, pytest.mark.timeout(HOUR)]),
]


@pytest.mark.parametrize(("rounds", "jobs"), SIZES)
def test_every_job_keeps_its_state_and_result_through_kills_a_backup_and_a_restore(start, backup, rounds, jobs):
    cluster = start(3, failure_timeout=USUAL)
    cluster.run("queue", "create", QUEUE, "--shards", 3)
    cluster.run("group", "policy", QUEUE, "workers", "--attempts", 50)
    programs = Programs(cluster)
    workers = [programs.spawn("worker", number) for number in range(2)]
    for number in range(rounds):
        before = programs.attempts()
        programs.send("run", jobs)
        programs.wait(lambda before=before: programs.attempts() > before + jobs // 10, "the round's first jobs")
        workers[number % 2].kill()
        with cluster.fault("kill", cluster.assignments(QUEUE)[number % 3]["leader"]):
            workers[number % 2] = programs.spawn("worker", number % 2)
            programs.await_commands()
        cluster.await_shards()
    for worker in workers:
        worker.kill()
        worker.wait()
    programs.command("leave_waiting")
    programs.command("check_all")

    cluster.run("cluster", "backup", backup)
    cluster.delete_stream(QUEUE)
    cluster.run("stream", "restore", QUEUE, "--from", backup)

    programs.command("check_all")
    programs.command("check_waiting")
    programs.spawn("worker", 0)
    programs.command("finish")


@pytest.mark.long
def test_ten_keeps_of_jobs_take_at_most_twice_the_disk_and_memory_of_one(start):
    keep_seconds, per_second = 30, 200
    cluster = start(3)
    cluster.run("queue", "create", QUEUE, "--keep", f"{keep_seconds}s")
    programs = Programs(cluster)
    programs.spawn("worker", 0)
    programs.command("add_old")
    sizes = []
    for _ in range(10):
        programs.command("flow", keep_seconds, per_second)
        brokers = cluster.brokers.values()
        sizes.append((max(map(disk_bytes, brokers)), max(map(memory_bytes, brokers))))
        print("after {} keeps: {:,} bytes of disk and {:,} of memory".format(len(sizes), *sizes[-1]), flush=True)

    for first, *later in zip(*sizes, strict=True):
        assert max(later) <= 2 * first, sizes
    with cluster.fault("kill", cluster.leader(QUEUE)):
        programs.command("finish_old")


class Programs:
    """The workers and the checker of queue_clients.py."""

    def __init__(self, cluster):
        self.cluster, self.runs, self.sent = cluster, cluster.home / "runs", 0
        self.runs.touch()
        self.variables = packages.unpack_python(cluster.home / "python")
        self.checker = self.spawn("checker", 0)

    def spawn(self, role, number):
        return self.cluster.spawn(f"{role}-{number}", [sys.executable, CLIENTS, role, QUEUE, self.runs], self.variables)

    def attempts(self):
        return self.runs.read_bytes().count(b"\n")

    def send(self, *words):
        self.sent += 1
        self.checker.stdin.write(f"{' '.join(map(str, words))}\n".encode())

    def wait(self, condition, what):
        def answer():
            assert self.checker.poll() is None, self.cluster.log("checker-0")[-3000:]
            return condition() or Pending(self.runs.stat().st_size)

        # A check of all jobs shows no progress until it ends.
        until(answer, what, seconds=HOUR // 4)

    def await_commands(self):
        self.wait(lambda: len(self.cluster.output("checker-0")) == self.sent, "the checker")

    def command(self, *words):
        self.send(*words)
        self.await_commands()


def disk_bytes(broker):
    total = 0
    for file in broker.data.glob(f"streams/*/*/{QUEUE}@*/**/*"):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def memory_bytes(broker):
    """Leaves out the pages of the program itself, which would hide any growth."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{broker.process.pid}/status").read_text().splitlines())
    return int(status["RssAnon"].split()[0]) * 1024
