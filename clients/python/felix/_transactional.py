"""Runs a worker's handler in a transaction that also finishes its job."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar

from ._arguments import Duration
from ._attempts import Route
from ._callbacks import finished, finished_async, refuse_generator, require_async, require_plain
from ._calls import Args, FutureHandle, Handle
from ._records import GroupRecord
from ._transaction import AsyncTransaction, Transaction, transact, transact_async

T = TypeVar("T")

# An attribute survives becoming a method, and decorators that use `functools.wraps`.
_MARK = "_felix_transactional"


def transactional(
    handler: Callable[[Any, Any], T],
    *,
    id: str | None = None,
    timeout: Duration | None = None,
    attempts: int | None = None,
) -> Callable[..., T]:
    """Makes a worker call `handler(txn, job)`, with a transaction that also finishes the job and stores its result.

    Pass the returned function to any `worker`. The options apply to the transaction, as in `Connection.transact`.
    """
    refuse_generator(handler, "the handler")
    if not callable(handler):
        raise TypeError("the handler must be a function that takes a transaction and a job")

    @functools.wraps(handler)
    def marked(*args: Any) -> T:
        return handler(*args)

    setattr(marked, _MARK, (handler, {"id": id, "timeout": timeout, "attempts": attempts}))
    return marked


def with_transaction(connection: Handle, route: Route) -> Route:
    """Returns a route whose handler takes only the job. An ordinary route stays as it is."""
    mark = getattr(route.handler, _MARK, None)
    if not isinstance(mark, tuple):
        return route
    original, options = mark
    is_async = isinstance(connection, FutureHandle)
    (require_async if is_async else require_plain)(original)
    handle = functools.partial(_handle_async if is_async else _handle, connection, options, route)
    return Route({**route.where, "transactions": options}, handle)


def _handle(connection: Handle, options: Args, route: Route, job: GroupRecord) -> None:
    def body(txn: Transaction) -> None:
        txn._write("ack", **route.where, **job._claim())
        _finish(txn, route, job, finished(route.handler(txn, job), "the handler"))

    transact(connection, options, body)


async def _handle_async(connection: Handle, options: Args, route: Route, job: GroupRecord) -> None:
    async def body(txn: AsyncTransaction) -> None:
        txn._write("ack", **route.where, **job._claim())
        _finish(txn, route, job, await finished_async(route.handler(txn, job), "the handler"))

    await transact_async(connection, options, body)


def _finish(txn: Transaction | AsyncTransaction, route: Route, job: GroupRecord, returned: object) -> None:
    if route.where.get("is_queue"):
        txn._write("finish_job", **route.where, **job._claim(), **route.result(returned))
