"""The programs of test_queue_campaign.py, which use our Python package.

Usage: queue_clients.py worker|checker QUEUE RUNS. Workers note each attempt in the file RUNS. The checker carries out one
command for each line of its input, and prints the line when it has. It fails at the first wrong answer.
"""

import asyncio
import json
import os
import random
import sys
import time
from collections import defaultdict
from pathlib import Path
from typing import Any

import felix

ROLE, QUEUE, RUNS = sys.argv[1:]
DAY, HOUR = 86_400, 3_600
# Outlasts every fault, so that no call fails.
PATIENCE = 170
BATCH, BATCHES_AT_ONCE = 50, 8
KINDS = ["withdrawn", "parked", "delayed", "rejected", "flaky", "raced", "endless", *["plain"] * 13]
DELAYS = {"withdrawn": DAY, "parked": DAY, "delayed": 0.5}
UNFINISHED = {"scheduled", "waiting", "running", "retrying"}


def kind_of(number: int) -> str:
    return KINDS[number % len(KINDS)]


def key_of(number: int) -> str | None:
    """Each batch has two keys. Most of their jobs belong to another shard than their ids do."""
    has_key = number % 7 == 0 and kind_of(number) != "endless"
    return f"key-{number // BATCH}-{number % 2}" if has_key else None


async def work(queue: felix.AsyncQueue) -> None:
    runs = os.open(RUNS, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    async def handle(job: felix.AsyncJob) -> object:
        data = job.json()
        kind, number = data["kind"], data.get("number")
        if number is not None:
            os.write(runs, f"{json.dumps([number, job.id, job.attempts])}\n".encode())
        if kind == "rejected":
            raise felix.Reject("rejected")
        if kind == "old":
            raise felix.Retry(after=HOUR)
        if kind == "flaky" and job.attempts == 1:
            raise felix.Retry(after=0.1)
        if kind == "endless":
            await asyncio.Event().wait()
        return [number, job.attempts]

    await queue.worker(handle, concurrency=100, visibility=3).run()


class Checker:
    def __init__(self, queue: felix.AsyncQueue) -> None:
        self.queue, self.count, self.choices = queue, 0, random.Random(1)
        # The state and result of each job that stays as it is until the checker acts.
        self.known: dict[int, tuple[str, Any]] = {}
        self.runs_when_saved = 0

    def job(self, number: int) -> felix.AsyncJobHandle:
        return self.queue.job(f"job-{number}")

    async def add(self, numbers: range | list[int], *, are_new: bool) -> None:
        jobs = [
            felix.NewJob({"number": it, "kind": kind_of(it)}, id=f"job-{it}", key=key_of(it), delay=DELAYS.get(kind_of(it)))
            for it in numbers
        ]
        added = [it.added for it in await self.queue.add_many(jobs, timeout=PATIENCE)] if jobs else []
        assert added == [are_new] * len(jobs), f"adding {numbers} gave {added}"

    async def state(self, number: int) -> str:
        state = (await self.job(number).status(timeout=PATIENCE)).state
        assert state != "unknown", f"job {number} is lost"
        return state

    async def end(self, number: int) -> tuple[str, Any]:
        try:
            return "done", await self.job(number).result(PATIENCE)
        except felix.JobFailedError as error:
            return str(error.code).removeprefix("job_"), None

    async def follow(self, number: int) -> None:
        """Leads a job to the state that its kind calls for."""
        kind, expected = kind_of(number), "done"
        state = await self.state(number)
        if DELAYS.get(kind) == DAY:
            assert state == "scheduled", f"job {number} is {state} before it is due"
        if kind == "parked":
            self.known[number] = "scheduled", None
            return
        while kind == "endless" and state != "running":
            assert state in UNFINISHED, f"job {number} is {state}, but its handler never returns"
            await asyncio.sleep(0.2)
            state = await self.state(number)
        if kind in ("withdrawn", "raced", "endless"):
            is_cancelled = await self.job(number).cancel(timeout=PATIENCE)
            assert is_cancelled or kind == "raced", f"job {number} could not be cancelled"
            expected = "cancelled" if is_cancelled else "done"
        await self.expect_end(number, "dead" if kind == "rejected" else expected)

    async def expect_end(self, number: int, expected: str) -> None:
        state, result = self.known[number] = await self.end(number)
        assert state == expected, f"job {number} is {state}, not {expected}"
        assert state != "done" or result[0] == number, f"job {number} has the result {result}"

    async def audit(self, number: int) -> None:
        state = await self.state(number)
        found = await self.end(number) if state == "done" else (state, None)
        assert found == self.known[number], f"job {number} was {self.known[number]}, and is now {found}"

    async def audit_batch(self, numbers: range) -> None:
        """A cancelled or dead job has given up its id, so it is not added again."""
        await self.add([it for it in numbers if self.known[it][0] not in ("cancelled", "dead")], are_new=False)
        await asyncio.gather(*map(self.audit, numbers))

    async def in_batches(self, first: int, act: Any) -> None:
        batches = (range(it, it + BATCH) for it in range(first, self.count, BATCH))

        async def lane() -> None:
            for numbers in batches:
                await act(numbers)

        await asyncio.gather(*(lane() for _ in range(BATCHES_AT_ONCE)))

    def runs(self) -> list[list[Any]]:
        return [json.loads(line) for line in Path(RUNS).read_text().split("\n")[:-1]]

    # Commands

    async def run(self, count: int) -> None:
        """Adds jobs and follows them, and meanwhile asks again about earlier ones."""

        async def run_batch(numbers: range) -> None:
            await self.add(numbers, are_new=True)
            await asyncio.gather(*map(self.follow, numbers))
            first = self.choices.randrange(numbers.stop)
            await asyncio.gather(*(self.audit(it) for it in range(first, first + 10) if it in self.known))

        self.count += count
        await self.in_batches(self.count - count, run_batch)

    async def leave_waiting(self) -> None:
        """Adds jobs while no worker runs."""
        self.runs_when_saved = len(self.runs())
        self.waiting = [it for it in range(self.count, self.count + BATCH) if kind_of(it) == "plain"]
        await self.add(self.waiting, are_new=True)
        await self.check_waiting()

    async def check_waiting(self) -> None:
        states = set(await asyncio.gather(*map(self.state, self.waiting)))
        assert states == {"waiting"}, f"jobs that no worker has seen are {states}"

    async def check_all(self) -> None:
        await self.in_batches(0, self.audit_batch)
        listed, after = {}, None
        while True:
            page = await self.queue.jobs("done", limit=1000, after=after, timeout=PATIENCE)
            for job in page.jobs:
                assert job.id not in listed, f"{job.id} is listed twice"
                listed[job.id] = job.result
            if (after := page.next) is None:
                break
        assert listed == {f"job-{it}": result for it, (state, result) in self.known.items() if state == "done"}

    async def finish(self) -> None:
        """Runs the jobs that waited in the backup, and then checks the attempts that the workers noted."""
        parked = [it for it in range(self.count) if kind_of(it) == "parked"][:BATCH]
        assert all([await self.job(it).retry(timeout=PATIENCE) for it in parked])
        await asyncio.gather(*(self.expect_end(it, "done") for it in parked + self.waiting))
        runs = self.runs()
        assert {number for number, _, _ in runs[self.runs_when_saved :]} == {*parked, *self.waiting}
        attempts = defaultdict(list)
        for number, id, attempt in runs:
            assert id == f"job-{number}" and kind_of(number) != "withdrawn", f"job {number} ran as {id}"
            attempts[number].append(attempt)
        for number, (state, result) in self.known.items():
            if state == "done":
                assert result[1] == max(attempts[number]), f"job {number} ran again after its result {result}"
        started = defaultdict(list)
        for number in attempts:
            if key_of(number) and kind_of(number) not in DELAYS and kind_of(number) != "raced":
                started[key_of(number)].append(number)
        assert started and all(it == sorted(it) for it in started.values()), "jobs with one key began out of order"

    async def add_old(self) -> None:
        await self.queue.add({"kind": "old"}, id="retrying")
        await self.queue.add({"kind": "plain"}, id="scheduled", delay=DAY)

    async def flow(self, seconds: int, per_second: int) -> None:
        """Passes jobs through the queue at a steady rate."""
        began = time.monotonic()
        for second in range(1, seconds + 1):
            numbers = range(self.count, self.count + per_second)
            self.count += per_second
            jobs = [felix.NewJob({"kind": "plain", "padding": "x" * 1000}, id=f"job-{it}") for it in numbers]
            await (await self.queue.add_many(jobs, timeout=PATIENCE))[-1].result(PATIENCE)
            await asyncio.sleep(began + second - time.monotonic())

    async def finish_old(self) -> None:
        assert (await self.job(0).status()).state == "unknown"
        for state in "retrying", "scheduled":
            assert (await self.queue.job(state).status()).state == state
            assert await self.queue.job(state).retry()
        assert await self.queue.job("scheduled").result(PATIENCE) == [None, 1]
        # Only a handler that could read the job's record asks for another retry.
        while ((status := await self.queue.job("retrying").status()).state, status.attempts) != ("retrying", 2):
            assert status.state in UNFINISHED, status
            await asyncio.sleep(0.2)


async def main() -> None:
    async with await felix.connect_async() as client:
        if ROLE == "worker":
            return await work(client.queue(QUEUE))
        checker = Checker(client.queue(QUEUE))
        while line := await asyncio.to_thread(sys.stdin.readline):
            command, *arguments = line.split()
            await getattr(checker, command)(*map(int, arguments))
            print(line, end="", flush=True)


asyncio.run(main())
