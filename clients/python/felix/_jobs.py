"""The jobs of a queue, as their handlers and their adders see them."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from ._arguments import Duration, seconds, unix_time
from ._calls import Args, Async, Blocking, Handle, nothing, operation
from ._json import decoded, encoded
from ._records import GroupRecord
from ._tracing import traced

if TYPE_CHECKING:
    from ._records import Data, Headers

JobState = Literal["scheduled", "waiting", "running", "retrying", "done", "dead", "cancelled", "expired", "unknown"]
"""The stage that a job has reached.

A job is `scheduled` until it is due, `waiting` until its first attempt, and then `running`, or `retrying` between
attempts. It ends as `done`, `dead`, `cancelled`, or `expired` if it did not start in time. It is `unknown` if it never
existed, or the queue has forgotten it.
"""

# How much longer than its timeout a wait for a result gives the broker to answer.
_ANSWER_SECONDS = 5
# A longer timeout counts as none.
_WAIT_SECONDS_MAX = 1e9


@dataclass(frozen=True)
class NewJob:
    """A job with its own options, for `Queue.add_many`. `Queue.add` explains them."""

    data: object
    """The job's content."""
    id: str | None = None
    """The job's id."""
    key: Data | None = None
    """Jobs with the same key run one after another."""
    delay: Duration | None = None
    """How long to wait before the job runs."""
    at: datetime | None = None
    """When to run the job, instead of after a delay."""
    expires: Duration | None = None
    """How long after the add the job may still start."""
    headers: Headers | None = None
    """The headers of the job's record."""


def job_args(job: NewJob) -> Args:
    data, at = job.data, job.at
    if at is not None and not isinstance(at, datetime):
        raise TypeError(f"at must be a datetime, not {type(at).__name__}; for a duration, use delay")
    payload = data if isinstance(data, (bytes, bytearray, memoryview)) else encoded(data, "data")
    record = {"payload": payload, "key": job.key, "headers": traced(job.headers)}
    return {**record, "id": job.id, "delay": job.delay, "at": at and unix_time(at, "at"), "expires": job.expires}


class _Job(GroupRecord):
    __slots__ = ("_handle", "_where", "id")

    id: str
    """The job's id. `Queue.job` finds the job by it."""

    def __init__(self, row: Any, id: str, handle: Handle, where: Args) -> None:
        super().__init__(row)
        self.id, self._handle, self._where = id, handle, where

    @operation
    def progress(self, progress: object) -> None:
        """Reports this attempt's progress, as any JSON value. Other programs see it in the job's status."""
        args = {**self._where, **self._claim(), "progress": encoded(progress, "progress")}
        return self._handle.call("queue.progress", args, nothing)

    def __repr__(self) -> str:
        return f"Job(id={self.id!r}, attempts={self.attempts})"


class Job(_Job, Blocking):
    """A job as a queue's handler receives it. `json()` returns the data that was passed to `Queue.add`."""


class AsyncJob(_Job, Async):
    """A job as an asyncio handler receives it. `json()` returns the data that was passed to `AsyncQueue.add`."""


@dataclass(frozen=True)
class JobStatus:
    """The state and progress of a job, as returned by `JobHandle.status`."""

    state: JobState
    """The stage that the job has reached, such as `running` or `done`."""
    attempts: int | None
    """The attempts so far, including a running one. None if the queue does not know."""
    progress: Any
    """The value that the latest attempt last passed to `Job.progress`, or None."""
    error: str | None
    """The last error of an unfinished job, or the reason of a dead letter."""
    due_ms: int | None
    """When a scheduled or retrying job is due, in Unix milliseconds."""


@dataclass(frozen=True)
class ListedJob(JobStatus):
    """A job with its status, as listed by `Queue.jobs`. It has its progress only while it runs."""

    id: str
    """The job's id. `Queue.job` finds the job by it."""
    result: Any
    """What the handler of a job that is done returned. If that could not be stored, `error` says why."""


@dataclass(frozen=True)
class JobPage:
    """Some of a queue's jobs, as returned by `Queue.jobs`."""

    jobs: list[ListedJob]
    """The jobs."""
    next: str | None
    """Pass it as `after` to get the next page. It is None on the last."""


def _status(fields: Args) -> Args:
    return {**fields, "progress": decoded(fields["progress"])}


def page_of(page: Any) -> JobPage:
    rows, after = page
    return JobPage([ListedJob(**_status(status), id=id, result=decoded(result)) for id, status, result in rows], after)


class _JobHandle:
    id: str
    """The job's id. `Queue.job` finds the job by it."""
    added: bool | None
    """Whether `Queue.add` added this job, and did not find it there. None for a handle from anywhere else."""

    def __init__(self, handle: Handle, where: Args, id: str, added: bool | None) -> None:
        if not isinstance(id, str):
            raise TypeError(f"id must be a string, not {type(id).__name__}")
        self._handle, self._args, self.id, self.added = handle, {**where, "id": id}, id, added

    @operation
    def status(self, *, timeout: Duration | None = None) -> JobStatus:
        """Fetches the job's current state, progress and last error."""
        args = {**self._args, "timeout": timeout}
        return self._handle.call("queue.status", args, lambda fields: JobStatus(**_status(fields)))

    @operation
    def cancel(self, *, timeout: Duration | None = None) -> bool:
        """Cancels the job, and returns whether it is now cancelled.

        A handler that is running it sees `is_cancelled` within a second, and its result is refused.
        """
        return self._handle.call("queue.cancel", {**self._args, "timeout": timeout})

    @operation
    def retry(self, *, timeout: Duration | None = None) -> bool:
        """Runs a scheduled, retrying or dead job now. Returns False for a job in any other state."""
        return self._handle.call("queue.retry", {**self._args, "timeout": timeout})

    @contextlib.contextmanager
    def _waiting(self, timeout: Duration | None) -> Iterator[Any]:
        """Makes the call that waits for the result. Leaving the block ends it, also after an interrupt."""
        args = {**self._args, "connection": self._handle.id}
        if timeout is not None and (wait := max(seconds(timeout, "timeout"), 0)) < _WAIT_SECONDS_MAX:
            args.update(wait=wait, timeout=wait + _ANSWER_SECONDS)
        self._handle.check_sandbox("open")
        handle = type(self._handle)(self._handle.connected(args.get("timeout")))
        try:
            yield handle.call("open.result", args)
        finally:
            handle.release()

    def _result(self, found: Any) -> Any:
        if not found:
            raise TimeoutError(f"job {self.id} has not ended yet; wait longer, and check that a worker serves its queue")
        return decoded(found[0])

    def __repr__(self) -> str:
        return f"JobHandle(queue={self._args['stream']!r}, id={self.id!r})"


class JobHandle(_JobHandle, Blocking):
    """Follows a job that was added to a queue. Store its `id` to find the job again with `Queue.job`."""

    def result(self, timeout: Duration | None = None) -> Any:
        """Waits until the job is done, and returns what its handler returned.

        Raises `JobFailedError` if the job will never have a result, and `TimeoutError` after `timeout` seconds.
        """
        with self._waiting(timeout) as found:
            return self._result(found)


class AsyncJobHandle(_JobHandle, Async):
    """Follows a job that was added to a queue. Store its `id` to find the job again with `AsyncQueue.job`."""

    async def result(self, timeout: Duration | None = None) -> Any:
        """Waits until the job is done, and returns what its handler returned.

        Raises `JobFailedError` if the job will never have a result, and `TimeoutError` after `timeout` seconds.
        """
        with self._waiting(timeout) as waiting:
            return self._result(await waiting)
