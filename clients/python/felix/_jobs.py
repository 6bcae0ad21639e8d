"""The jobs of a queue, as their handlers and their adders see them."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal

from ._arguments import Duration, unix_time
from ._calls import Args, Async, Blocking, Handle, deadline_after, nothing, operation
from ._records import GroupRecord
from ._tracing import traced

if TYPE_CHECKING:
    from ._records import Data, Headers

JobState = Literal["scheduled", "waiting", "running", "retrying", "done", "dead", "cancelled", "unknown"]
"""The stage that a job has reached.

A job is `scheduled` until it is due, `waiting` until its first attempt, and then `running`, or `retrying` between
attempts. It ends as `done`, `dead` or `cancelled`. It is `unknown` if it never existed, or the queue has forgotten it.
"""

# A call cannot be cancelled, so a long wait for a result is made of short ones.
_TURN_SECONDS = 5


def job_args(
    data: object,
    *,
    id: str | None,
    key: Data | None,
    delay: Duration | None,
    at: datetime | None,
    headers: Headers | None,
) -> dict[str, object]:
    if at is not None and not isinstance(at, datetime):
        raise TypeError(f"at must be a datetime, not {type(at).__name__}; for a duration, use delay")
    payload = data if isinstance(data, (bytes, bytearray, memoryview)) else encoded(data, "data")
    record = {"payload": payload, "key": key, "headers": traced(headers)}
    return {**record, "id": id, "delay": delay, "at": at and unix_time(at, "at")}


def encoded(value: object, name: str) -> str:
    try:
        return json.dumps(value, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError, RecursionError) as error:
        raise TypeError(f"{name} must be convertible to JSON: {error}") from None


def _decoded(value: bytes | None) -> Any:
    return None if value is None else json.loads(value)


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
        claim = {"origin": self._origin, "shard": self.shard, "offset": self.offset, "attempts": self.attempts}
        args = {**self._where, **claim, "progress": encoded(progress, "progress")}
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


def _status(fields: Args) -> JobStatus:
    return JobStatus(**{**fields, "progress": _decoded(fields["progress"])})


class _JobHandle:
    def __init__(self, handle: Handle, where: Args, id: str) -> None:
        if not isinstance(id, str):
            raise TypeError(f"id must be a string, not {type(id).__name__}")
        self._handle, self._args, self.id = handle, {**where, "id": id}, id

    @operation
    def status(self, *, timeout: Duration | None = None) -> JobStatus:
        """Fetches the job's current state, progress and last error."""
        return self._handle.call("queue.status", {**self._args, "timeout": timeout}, _status)

    @operation
    def cancel(self, *, timeout: Duration | None = None) -> bool:
        """Cancels the job, and returns whether it is now cancelled.

        A handler that is already running is not stopped, but its result is refused.
        """
        return self._handle.call("queue.cancel", {**self._args, "timeout": timeout})

    def _turns(self, timeout: Duration | None) -> Iterator[Args]:
        """The arguments of each call that waits for the result, until the time is up."""
        deadline = deadline_after(timeout)
        while True:
            left = math.inf if deadline is None else max(deadline - time.monotonic(), 0)
            limit = None if deadline is None else min(left, 3600) + _TURN_SECONDS
            yield {**self._args, "wait": min(left, _TURN_SECONDS), "timeout": limit}
            if left <= _TURN_SECONDS:
                return

    def _unfinished(self) -> TimeoutError:
        return TimeoutError(f"job {self.id} has not ended yet; wait longer, and check that a worker serves its queue")

    def __repr__(self) -> str:
        return f"JobHandle(queue={self._args['stream']!r}, id={self.id!r})"


class JobHandle(_JobHandle, Blocking):
    """Follows a job that was added to a queue. Store its `id` to find the job again with `Queue.job`."""

    def result(self, timeout: Duration | None = None) -> Any:
        """Waits until the job is done, and returns what its handler returned.

        Raises `JobFailedError` if the job will never have a result, and `TimeoutError` after `timeout` seconds.
        """
        for args in self._turns(timeout):
            found: Any = self._handle.call("queue.result", args)
            if found:
                return _decoded(found[0])
        raise self._unfinished()


class AsyncJobHandle(_JobHandle, Async):
    """Follows a job that was added to a queue. Store its `id` to find the job again with `AsyncQueue.job`."""

    async def result(self, timeout: Duration | None = None) -> Any:
        """Waits until the job is done, and returns what its handler returned.

        Raises `JobFailedError` if the job will never have a result, and `TimeoutError` after `timeout` seconds.
        """
        for args in self._turns(timeout):
            waiting: Any = self._handle.call("queue.result", args)
            if found := await waiting:
                return _decoded(found[0])
        raise self._unfinished()
