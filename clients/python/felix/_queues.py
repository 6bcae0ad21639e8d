"""Job queues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypedDict, TypeVar

from ._arguments import Duration, refuse_unknown
from ._attempts import Route
from ._calls import Async, Blocking, Handle, operation
from ._groups import AsyncGroup, Group, _Group
from ._jobs import AsyncJob, AsyncJobHandle, Job, JobHandle, job_args
from ._worker import AsyncWorker, Worker, WorkerOptions

if TYPE_CHECKING:
    from typing import Unpack

    from ._records import Data, Headers

J = TypeVar("J")


class QueueOptions(TypedDict, total=False):
    """The keyword arguments of `Connection.queue`. Give a queue the same options in all programs that use it."""

    create: bool
    """Whether to create the stream and its cache on first use, if they are missing."""
    group: str
    """The group that runs the jobs; `workers` by default."""
    keep: Duration
    """How long results, progress and ids are kept; a day by default."""
    results: bool
    """Whether workers store results, which costs one write for each job. They do by default."""


class _Queue(Generic[J]):
    _job_handle: Callable[[Handle, dict[str, Any], str], J]

    def __init__(self, handle: Handle, name: str, options: Mapping[str, Any]) -> None:
        if not isinstance(name, str):
            raise TypeError(f"name must be a string, not {type(name).__name__}")
        refuse_unknown(options, list(QueueOptions.__annotations__), "queue()")
        self._handle, self.name = handle, name
        self._where = {"group": "workers", **options, "stream": name, "is_queue": True}

    @operation
    def add(
        self,
        data: object,
        *,
        id: str | None = None,
        key: Data | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
        headers: Headers | None = None,
        timeout: Duration | None = None,
    ) -> J:
        """Adds a job, and returns a handle for its status and result. `data` is stored as JSON, unless it is bytes.

        The job runs at once, after `delay` seconds, or `at` a time. Jobs with the same `key` run one after another. If
        a job with this `id` exists, nothing is added, and you get the handle of that job.
        """
        args = job_args(data, id=id, key=key, delay=delay, at=at, headers=headers)
        return self._handle.call("queue.add", {**self._where, **args, "timeout": timeout}, self.job)

    def job(self, id: str) -> J:
        """Returns a handle for the job with this id. It does not check that the job exists."""
        return type(self)._job_handle(self._handle, self._where, id)


class Queue(_Queue[JobHandle], Blocking):
    """A job queue, whose jobs have ids, a status, progress and results. Get one from `Connection.queue`."""

    _job_handle = JobHandle

    @property
    def group(self) -> Group:
        """The consumer group that delivers the jobs. Use it for retries, limits, dead letters and pausing."""
        return Group(self._handle, self.name, self._where["group"], self._where)

    def worker(self, handler: Callable[[Job], object], **options: Unpack[WorkerOptions]) -> Worker:
        """Returns a worker that calls `handler` for each job. Call its `run` to start it.

        The handler's return value is stored as the job's result. An exception fails the attempt.
        """
        return Worker(self._handle, worker_options(options), routes_of(self._handle, {self: handler}))


class AsyncQueue(_Queue[AsyncJobHandle], Async):
    """A job queue, whose jobs have ids, a status, progress and results. It is `Queue` for asyncio."""

    _job_handle = AsyncJobHandle

    @property
    def group(self) -> AsyncGroup:
        """The consumer group that delivers the jobs. Use it for retries, limits, dead letters and pausing."""
        return AsyncGroup(self._handle, self.name, self._where["group"], self._where)

    def worker(self, handler: Callable[[AsyncJob], Awaitable[object]], **options: Unpack[WorkerOptions]) -> AsyncWorker:
        """Returns a worker that calls `handler` for each job. Call its `run` to start it.

        The handler's return value is stored as the job's result. An exception fails the attempt.
        """
        return AsyncWorker(self._handle, worker_options(options), routes_of(self._handle, {self: handler}))


def routes_of(connection: Handle, handlers: Mapping[Any, Any]) -> list[Route]:
    if not isinstance(handlers, Mapping) or not all(isinstance(it, (_Queue, _Group)) for it in handlers):
        raise TypeError("handlers must map queues or groups to functions, such as {client.queue(name): handler}")
    if any(it._handle is not connection for it in handlers):
        raise ValueError("handlers has a queue or group of another client; take each from the worker's own client")
    return [Route(it._where, handler) for it, handler in handlers.items()]


def worker_options(options: Mapping[str, Any]) -> dict[str, Any]:
    refuse_unknown(options, list(WorkerOptions.__annotations__), "worker()")
    return dict(options)
