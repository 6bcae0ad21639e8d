"""Job queues."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypedDict, TypeVar

from ._arguments import Duration, items_of, refuse_unknown
from ._attempts import Route
from ._calls import Args, Async, Blocking, Handle, operation
from ._groups import AsyncGroup, Group, _Group
from ._jobs import AsyncJob, AsyncJobHandle, Job, JobHandle, JobPage, JobState, NewJob, job_args, page_of
from ._transaction import AsyncTransaction, Transaction
from ._transactional import transactional
from ._worker import AsyncWorker, Worker, WorkerOptions

if TYPE_CHECKING:
    from typing import Unpack

    from ._records import Data, Headers

J = TypeVar("J")


class QueueOptions(TypedDict, total=False):
    """The keyword arguments of `Connection.queue`."""

    create: bool
    """Whether to create the queue on first use, if it is missing."""
    group: str
    """The group that runs the jobs. By default it is the one that the queue was created with, or else `workers`."""
    keep: Duration
    """How long a job is known after its end; a day by default. A queue that exists has its own setting."""
    results: bool
    """Whether workers store results. They do by default."""


class _Queue(Generic[J]):
    _job_handle: Callable[[Handle, Args, str, bool | None], J]

    def __init__(self, handle: Handle, name: str, options: Mapping[str, Any]) -> None:
        if not isinstance(name, str):
            raise TypeError(f"name must be a string, not {type(name).__name__}")
        refuse_unknown(options, list(QueueOptions.__annotations__), "queue()")
        self._handle, self.name = handle, name
        self._where = {**options, "stream": name, "is_queue": True}

    @operation
    def add(
        self,
        data: object,
        *,
        id: str | None = None,
        key: Data | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
        expires: Duration | None = None,
        headers: Headers | None = None,
        timeout: Duration | None = None,
    ) -> J:
        """Adds a job, and returns a handle for its status and result. `data` is stored as JSON, unless it is bytes.

        The job runs at once, after `delay` seconds, or `at` a time. If it has not started `expires` seconds after this
        call, it never runs. Jobs with the same `key` run one after another. If a job with this `id` is unfinished or
        done, you get its handle, whose `added` is False. A job that is dead, cancelled or expired is replaced.
        """
        args = job_args(NewJob(data, id, key, delay, at, expires, headers))
        return self._handle.call("queue.add", {**self._where, **args, "timeout": timeout}, self._added)

    @operation
    def add_many(self, jobs: Iterable[object], *, timeout: Duration | None = None) -> list[J]:
        """Adds jobs in their order, with one request for each shard. Each item is a job's data, or a `NewJob`.

        If an item is invalid, nothing is added. After any other error, some of the jobs may have been added.
        """
        items = [_item(index, it) for index, it in enumerate(items_of(jobs, "jobs"))]
        args = {**self._where, "jobs": items, "timeout": timeout}
        return self._handle.call("queue.add_many", args, lambda rows: [self._added(it) for it in rows])

    def job(self, id: str) -> J:
        """Returns a handle for the job with this id. It does not check that the job exists."""
        return self._added((id, None))

    @operation
    def jobs(
        self, state: JobState, *, limit: int = 100, after: str | None = None, timeout: Duration | None = None
    ) -> JobPage:
        """Lists up to `limit` jobs that are in a state, with their results. To go on, pass a page's `next` as `after`."""
        args = {**self._where, "state": state, "limit": limit, "after": after, "timeout": timeout}
        return self._handle.call("queue.jobs", args, page_of)

    def _added(self, row: tuple[str, bool | None]) -> J:
        return type(self)._job_handle(self._handle, self._where, *row)


def _item(index: int, job: object) -> Args:
    try:
        return job_args(job if isinstance(job, NewJob) else NewJob(job))
    except (TypeError, ValueError) as error:
        raise (TypeError if isinstance(error, TypeError) else ValueError)(f"jobs[{index}]: {error}") from None


class Queue(_Queue[JobHandle], Blocking):
    """A job queue, whose jobs have ids, a status, progress and results. Get one from `Connection.queue`."""

    _job_handle = JobHandle

    @property
    def group(self) -> Group:
        """The consumer group that delivers the jobs. Use it for retries, limits, dead letters and pausing."""
        return Group(self._handle, self._where)

    def worker(self, handler: Callable[[Job], object], **options: Unpack[WorkerOptions]) -> Worker:
        """Returns a worker that calls `handler` for each job. Call its `run` to start it.

        The handler's return value is stored as the job's result. An exception fails the attempt.
        """
        return Worker(self._handle, worker_options(options), routes_of(self._handle, {self: handler}))

    def transactional_worker(
        self,
        handler: Callable[[Transaction, Job], object],
        *,
        id: str | None = None,
        **options: Unpack[WorkerOptions],
    ) -> Worker:
        """Like `worker`, but the handler also gets a transaction, which commits its writes and its result together.

        `id` is the transactional id. For the transaction's other options, pass `felix.transactional` to `worker`.
        """
        return self.worker(transactional(handler, id=id), **options)


class AsyncQueue(_Queue[AsyncJobHandle], Async):
    """A job queue, whose jobs have ids, a status, progress and results. It is `Queue` for asyncio."""

    _job_handle = AsyncJobHandle

    @property
    def group(self) -> AsyncGroup:
        """The consumer group that delivers the jobs. Use it for retries, limits, dead letters and pausing."""
        return AsyncGroup(self._handle, self._where)

    def worker(self, handler: Callable[[AsyncJob], Awaitable[object]], **options: Unpack[WorkerOptions]) -> AsyncWorker:
        """Returns a worker that calls `handler` for each job. Call its `run` to start it.

        The handler's return value is stored as the job's result. An exception fails the attempt.
        """
        return AsyncWorker(self._handle, worker_options(options), routes_of(self._handle, {self: handler}))

    def transactional_worker(
        self,
        handler: Callable[[AsyncTransaction, AsyncJob], Awaitable[object]],
        *,
        id: str | None = None,
        **options: Unpack[WorkerOptions],
    ) -> AsyncWorker:
        """Like `worker`, but the handler also gets a transaction, which commits its writes and its result together.

        `id` is the transactional id. For the transaction's other options, pass `felix.transactional` to `worker`.
        """
        return self.worker(transactional(handler, id=id), **options)


def routes_of(connection: Handle, handlers: Mapping[Any, Any]) -> list[Route]:
    if not isinstance(handlers, Mapping) or not all(isinstance(it, (_Queue, _Group)) for it in handlers):
        raise TypeError("handlers must map queues or groups to functions, such as {client.queue(name): handler}")
    if any(it._handle is not connection for it in handlers):
        raise ValueError("handlers has a queue or group of another client; take each from the worker's own client")
    return [Route(it._where, handler) for it, handler in handlers.items()]


def worker_options(options: Mapping[str, Any]) -> dict[str, Any]:
    refuse_unknown(options, list(WorkerOptions.__annotations__), "worker()")
    return dict(options)
