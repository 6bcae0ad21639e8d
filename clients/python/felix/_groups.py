"""Consumer groups."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from ._arguments import Duration
from ._attempts import Route
from ._calls import Args, Async, Blocking, Handle, nothing, operation
from ._failures import FailedAttempt
from ._records import DeadLetter, GroupRecord, ShardProgress, start_of
from ._transaction import AsyncTransaction, Transaction
from ._transactional import transactional
from ._worker import AsyncWorker, Worker

if TYPE_CHECKING:
    from ._records import Start

H = TypeVar("H")
W = TypeVar("W")
T = TypeVar("T")


class Claimed:
    """Decodes the answer to a poll."""

    def __init__(self, handle: Handle, where: Args) -> None:
        self._handle, self._where = handle, where

    def __call__(self, rows: Any) -> list[GroupRecord]:
        return [GroupRecord(row) for row in rows]

    def abandon(self, rows: Any) -> None:
        """Gives back what a cancelled poll claimed."""
        if rows:
            self._handle.tell("group.release", {**self._where, "claims": [row[1:3] for row in rows]})


class _Group(Generic[H, W]):
    _worker: type[Any]

    def __init__(self, handle: Handle, where: Args) -> None:
        """If `where` describes a queue, each call opens that first, and a worker stores results."""
        self._handle, self._where = handle, where

    def _call(self, name: str, decode: Callable[[Any], T], **args: Any) -> T:
        return self._handle.call(f"group.{name}", {**self._where, **args}, decode)

    def _settle(self, name: str, record: GroupRecord, **args: Any) -> None:
        if not isinstance(record, GroupRecord):
            raise TypeError("record must come from a worker or from poll")
        claims = [(record.offset, record.attempts)]
        return self._call(name, nothing, origin=record._origin, shard=record.shard, claims=claims, **args)

    def worker(
        self,
        handler: H,
        *,
        concurrency: int = 1,
        name: str | None = None,
        visibility: Duration = 30,
        grace: Duration = 25,
        timeout: Duration | None = None,
        on_failure: Callable[[FailedAttempt], object] | None = None,
        before_attempt: Callable[[GroupRecord], object] | None = None,
        after_attempt: Callable[[GroupRecord], object] | None = None,
        new_trace: bool = False,
    ) -> W:
        """Returns a worker that calls `handler` for each job. Call its `run` to start it.

        If the handler returns, the job is done. If it raises or takes more than `timeout` seconds, the attempt fails,
        and the group's retry policy applies. `WorkerOptions` explains the options.
        """
        options = {"concurrency": concurrency, "name": name, "visibility": visibility, "grace": grace}
        hooks = {"on_failure": on_failure, "before_attempt": before_attempt, "after_attempt": after_attempt}
        rules = {"timeout": timeout, "new_trace": new_trace, **hooks}
        route = Route(self._where, cast("Callable[..., Any]", handler))
        worker: W = self._worker(self._handle, {**options, **rules}, [route])
        return worker

    @operation
    def poll(
        self, shard: int, *, max_records: int = 32, wait: Duration = 5, visibility: Duration = 30
    ) -> list[GroupRecord]:
        """Claims up to `max_records` records of one shard, waiting up to `wait` seconds for the first.

        Call `ack` for each within `visibility` seconds, or it is delivered again. Most programs should use `worker`,
        which also renews claims and runs the jobs of one key in order.
        """
        claimed = Claimed(self._handle, {**self._where, "shard": shard})
        return self._call("poll", claimed, shard=shard, max_records=max_records, wait=wait, visibility=visibility)

    @operation
    def ack(self, record: GroupRecord) -> None:
        """Marks a claimed record as done, so that it is not delivered again."""
        return self._settle("ack", record)

    @operation
    def nack(self, record: GroupRecord, delay: Duration = 0) -> None:
        """Gives a claimed record back, to be delivered again after `delay` seconds.

        The attempt counts as failed. If it was the last one allowed, the record becomes a dead letter.
        """
        return self._settle("nack", record, delay=delay)

    @operation
    def extend(self, record: GroupRecord, visibility: Duration) -> None:
        """Keeps the claim on a record for `visibility` seconds from now. A worker does this by itself."""
        return self._settle("extend", record, visibility=visibility)

    @operation
    def set_aside(self, record: GroupRecord, reason: str) -> None:
        """Gives up on a claimed record, and keeps it as a dead letter with this `reason`."""
        return self._settle("set_aside", record, reason=reason)

    @operation
    def dead_letters(self, limit: int = 1000) -> list[DeadLetter]:
        """Lists up to `limit` dead letters, the records that the group has given up on."""
        return self._call("dead_letters", lambda found: [DeadLetter(**it) for it in found], limit=limit)

    @operation
    def redrive(self, letter: DeadLetter | None = None) -> int:
        """Delivers a dead letter again, from its first attempt. Without `letter`, all of them. Returns how many."""
        return self._call("redrive", sum, **_chosen(letter))

    @operation
    def discard(self, letter: DeadLetter | None = None) -> int:
        """Deletes a dead letter. Without `letter`, it deletes all of them. Returns how many."""
        return self._call("discard", sum, **_chosen(letter))

    @operation
    def describe(self) -> list[ShardProgress]:
        """Returns the group's position and backlog on each shard."""
        return self._call("describe", lambda found: [ShardProgress(**it) for it in found])

    @operation
    def seek(self, start: Start, *, shard: int | None = None) -> None:
        """Moves the group to `start`, to replay or skip records, on one `shard` or on all. Current claims end.

        On a stream of several shards, an offset above 0 needs `shard`.
        """
        return self._call("seek", nothing, start=start_of(start), shard=shard)

    @operation
    def delete(self, *, force: bool = False) -> None:
        """Deletes the group with its position, dead letters and retry policy. The stream's records stay.

        A group that has workers is deleted only with `force`. They then stop with an error.
        """
        return self._call("delete", nothing, force=force)

    @operation
    def pause(self) -> None:
        """Stops delivering jobs to all workers until `resume` is called. Running jobs can still finish."""
        return self._call("pause", nothing)

    @operation
    def resume(self) -> None:
        """Starts delivering jobs again after `pause`."""
        return self._call("resume", nothing)

    @operation
    def configure(
        self,
        *,
        shared: bool | None = None,
        max_running: int | None = None,
        rate: tuple[int, float] | tuple[int, timedelta] | None = None,
    ) -> None:
        """Changes the settings that you pass, and keeps the others.

        If `shared` is true, every worker takes jobs from every shard; otherwise each shard has one worker.
        `max_running` limits the jobs that run at once, across all workers. `rate=(100, 60)` lets at most 100 jobs start
        in any 60 seconds. A limit of 0 jobs removes that limit.
        """
        return self._call("configure", nothing, shared=shared, max_running=max_running, rate=rate)

    @operation
    def set_retry_policy(
        self,
        *,
        attempts: int | None = None,
        backoff: Duration | None = None,
        backoff_max: Duration | None = None,
        multiplier: int | None = None,
        jitter_percent: int | None = None,
    ) -> None:
        """Sets how failed jobs are retried. An option that you leave out returns to its default.

        A job gets `attempts` tries (5) before it becomes a dead letter. The first retry waits for `backoff` (5 s), and
        each later one `multiplier` times longer (4), up to `backoff_max` (600 s). Each delay is shortened at random by
        up to `jitter_percent` (20).
        """
        delays = {"backoff": backoff, "backoff_max": backoff_max, "multiplier": multiplier}
        return self._call("set_retry_policy", nothing, attempts=attempts, jitter_percent=jitter_percent, **delays)


def _chosen(letter: DeadLetter | None) -> Args:
    if letter is not None and not isinstance(letter, DeadLetter):
        raise TypeError("letter must come from dead_letters")
    return {"shard": letter.shard, "offsets": [letter.offset]} if letter else {}


class Group(_Group[Callable[[GroupRecord], object], Worker], Blocking):
    """A consumer group, which gives each record of a stream to one of its workers. Get one from `Connection.group`."""

    _worker = Worker

    def transactional_worker(
        self,
        handler: Callable[[Transaction, GroupRecord], object],
        *,
        concurrency: int = 1,
        name: str | None = None,
        visibility: Duration = 30,
        grace: Duration = 25,
        id: str | None = None,
        timeout: Duration | None = None,
        job_timeout: Duration | None = None,
        on_failure: Callable[[FailedAttempt], object] | None = None,
        before_attempt: Callable[[GroupRecord], object] | None = None,
        after_attempt: Callable[[GroupRecord], object] | None = None,
        new_trace: bool = False,
    ) -> Worker:
        """Like `worker`, but the handler also gets a transaction that commits its writes and the job's `ack` together.

        `id` and `timeout` apply to the transaction, as in `Connection.transact`. A job's time limit is `job_timeout`.
        """
        route = Route(self._where, transactional(handler, id=id, timeout=timeout))
        args = {"concurrency": concurrency, "name": name, "visibility": visibility, "grace": grace}
        hooks = {"on_failure": on_failure, "before_attempt": before_attempt, "after_attempt": after_attempt}
        return Worker(self._handle, {**args, **hooks, "job_timeout": job_timeout, "new_trace": new_trace}, [route])


class AsyncGroup(_Group[Callable[[GroupRecord], Awaitable[object]], AsyncWorker], Async):
    """A consumer group, which gives each record of a stream to one of its workers. It is `Group` for asyncio."""

    _worker = AsyncWorker

    def transactional_worker(
        self,
        handler: Callable[[AsyncTransaction, GroupRecord], Awaitable[object]],
        *,
        concurrency: int = 1,
        name: str | None = None,
        visibility: Duration = 30,
        grace: Duration = 25,
        id: str | None = None,
        timeout: Duration | None = None,
        job_timeout: Duration | None = None,
        on_failure: Callable[[FailedAttempt], object] | None = None,
        before_attempt: Callable[[GroupRecord], object] | None = None,
        after_attempt: Callable[[GroupRecord], object] | None = None,
        new_trace: bool = False,
    ) -> AsyncWorker:
        """Like `worker`, but the handler also gets a transaction that commits its writes and the job's `ack` together.

        `id` and `timeout` apply to the transaction, as in `Connection.transact`. A job's time limit is `job_timeout`.
        """
        route = Route(self._where, transactional(handler, id=id, timeout=timeout))
        args = {"concurrency": concurrency, "name": name, "visibility": visibility, "grace": grace}
        hooks = {"on_failure": on_failure, "before_attempt": before_attempt, "after_attempt": after_attempt}
        return AsyncWorker(self._handle, {**args, **hooks, "job_timeout": job_timeout, "new_trace": new_trace}, [route])
