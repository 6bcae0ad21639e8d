"""Transactions. The Rust client collects the writes, commits them, and decides whether to run the body again."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypeVar
from uuid import uuid4

from ._arguments import Duration
from ._callbacks import finished, finished_async, refuse_generator
from ._calls import Args, Async, Blocking, Handle, Receipt, operation
from ._errors import exception
from ._jobs import NewJob, _JobHandle, job_args
from ._json import decoded, encoded
from ._keyed import timestamp
from ._records import GroupRecord
from ._tracing import traced

if TYPE_CHECKING:
    from typing import Self

    from ._groups import AsyncGroup, Group
    from ._jobs import AsyncJobHandle, JobHandle
    from ._queues import _Queue
    from ._records import Data, Headers

J = TypeVar("J")
T = TypeVar("T")

_BODY = "the function of a transaction"
_ENDED = {
    "kind": "other",
    "code": "transaction_ended",
    "message": "the transaction has already ended; begin a new one",
    "retry": "fatal",
    "detail": None,
}


def begin(connection: Handle, options: Args) -> Handle:
    """Opening is answered at once, like every write, so it does not block an event loop."""
    handle = type(connection)(connection.bridge)
    Receipt(handle, "open.transaction", {**options, "connection": connection.id}).result()
    return handle


class _Transaction:
    def __init__(self, handle: Handle, *, is_borrowed: bool = False) -> None:
        self._handle: Handle | None = handle
        self._is_borrowed = is_borrowed

    def publish(
        self,
        stream: str,
        payload: Data,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        shard: int | None = None,
    ) -> None:
        """Appends a record to a stream when the transaction commits."""
        self._write("publish", stream=stream, payload=payload, key=key, headers=traced(headers), shard=shard)

    def publish_tombstone(self, stream: str, key: Data) -> None:
        """Deletes a key from a compacted stream when the transaction commits."""
        self._write("publish", stream=stream, key=key, tombstone=True)

    def schedule(
        self,
        stream: str,
        when: datetime | Duration,
        payload: Data,
        *,
        id: str | None = None,
        key: Data | None = None,
        headers: Headers | None = None,
    ) -> str:
        """Schedules a record when the transaction commits, as `Schedule.add` does. Returns the record's id."""
        id = uuid4().hex if id is None else id
        record = {"payload": payload, "key": key, "headers": traced(headers)}
        self._write("schedule", stream=stream, at=timestamp(when), id=id, **record)
        return id

    def add_job(
        self,
        queue: _Queue[J],
        data: object,
        *,
        id: str | None = None,
        key: Data | None = None,
        delay: Duration | None = None,
        at: datetime | None = None,
        expires: Duration | None = None,
        headers: Headers | None = None,
    ) -> J:
        """Adds a job when the transaction commits, as `Queue.add` does. Until then, its status is `unknown`."""
        if not hasattr(queue, "_job_handle"):
            raise TypeError(f"queue must come from client.queue, and not be a {type(queue).__name__}")
        random_id, args = uuid4().hex, job_args(NewJob(data, id, key, delay, at, expires, headers))
        self._write("add_job", **queue._where, **args, random_id=random_id)
        return queue.job(random_id if id is None else id)

    def cancel(self, job: JobHandle | AsyncJobHandle) -> None:
        """Cancels a job when the transaction commits, unless it has ended by then."""
        if not isinstance(job, _JobHandle):
            raise TypeError(f"job must come from queue.add or queue.job, and not be a {type(job).__name__}")
        self._write("cancel_job", **job._args)

    def ack(self, group: Group | AsyncGroup, job: GroupRecord) -> None:
        """Marks a job of `group` as done when the transaction commits.

        If the claim on the job has ended by then, the commit fails with the code `claim_lost`.
        """
        if not isinstance(job, GroupRecord):
            raise TypeError("job must come from a worker or from poll")
        self._write("ack", **group._where, **job._claim())

    @operation
    def get(self, cache: str, key: str) -> bytes | None:
        """Returns a key's value, including this transaction's own writes, or None if the key does not exist.

        If another client changes the key before the commit, the commit raises `ConflictError`.
        """
        return self._open().call("get", {"cache": cache, "key": key})

    def put(self, cache: str, key: str, value: Data, *, ttl: Duration | None = None) -> None:
        """Sets a key of a cache when the transaction commits. With `ttl`, it expires after that many seconds."""
        self._write("put", cache=cache, key=key, value=value, ttl=ttl)

    def delete(self, cache: str, key: str) -> None:
        """Deletes a key of a cache when the transaction commits."""
        self._write("delete", cache=cache, key=key)

    def check(self, cache: str, key: str, version: int | None) -> None:
        """Makes the commit raise `ConflictError` unless the key has this `version`. None means no such key."""
        self._write("check", cache=cache, key=key, version=version)

    def add(
        self,
        cache: str,
        key: str,
        delta: int = 1,
        *,
        ttl: Duration | None = None,
        min: int | None = None,
        max: int | None = None,
    ) -> None:
        """Adds `delta` to a counter when the transaction commits.

        The commit raises `OutOfBoundsError` if the new sum would be below `min` or above `max`. With `ttl`, a counter
        that has no expiry yet expires that many seconds after the commit.
        """
        self._write("add", cache=cache, key=key, delta=delta, ttl=ttl, min=min, max=max)

    @operation
    def counter(self, cache: str, key: str) -> int:
        """Returns a counter's sum, including this transaction's own adds.

        If another client changes the counter before the commit, the commit raises `ConflictError`.
        """
        return self._open().call("counter", {"cache": cache, "key": key})

    @operation
    def commit(self) -> None:
        """Applies all writes atomically. Do not call it inside `transact`, which commits for you.

        If it raises a `FelixError` other than `OutcomeUnknownError`, no write was applied. If the call is cancelled or
        interrupted, the commit continues in the background.
        """
        if self._is_borrowed:
            raise TypeError("transact commits this transaction; do not commit it yourself")
        return self._end().call("commit", {}, lambda _: None)

    def abort(self) -> None:
        """Discards all writes. It has no effect once `commit` has started."""
        self._handle = None

    def _open(self) -> Handle:
        if self._handle is None:
            raise exception(_ENDED)
        return self._handle

    def _end(self) -> Handle:
        handle, self._handle = self._open(), None
        return handle

    def _write(self, name: str, **args: Any) -> None:
        Receipt(self._open(), name, args).result()


class Transaction(_Transaction, Blocking):
    """Collects writes to streams, caches and queues that take effect together, or not at all.

    Get one from `Connection.transact`, or use `Connection.transaction` in a `with` block. The end of the block commits
    it, unless the block raised. If it raised and something that it read has changed, you get `ConflictError` instead.
    """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if error is None and self._handle:
            self.commit()
        elif isinstance(error, type) and issubclass(error, Exception) and self._handle:
            self._end().call("fail", {})
        self.abort()


class AsyncTransaction(_Transaction, Async):
    """Collects writes that take effect together, or not at all. It is `Transaction` for asyncio.

    Only `get`, `counter` and `commit` are awaited.
    """

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error: object, *_: object) -> None:
        if error is None and self._handle:
            await self.commit()
        elif isinstance(error, type) and issubclass(error, Exception) and self._handle:
            checked: Any = self._end().call("fail", {})
            await checked
        self.abort()


def transact(connection: Handle, options: Args, body: Callable[[Transaction], T]) -> T:
    handle = begin(connection, options)
    while True:
        txn = Transaction(handle, is_borrowed=True)
        try:
            result = finished(body(txn), _BODY)
            txn._end()
        except Exception:
            txn.abort()
            if handle.call("fail", {}):
                raise
        else:
            if handle.call("commit", {}):
                return result
        finally:
            txn.abort()


async def transact_async(connection: Handle, options: Args, body: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
    handle = begin(connection, options)
    while True:
        txn = AsyncTransaction(handle, is_borrowed=True)
        try:
            result = await finished_async(body(txn), _BODY)
            txn._end()
        except Exception:
            txn.abort()
            stands: Any = handle.call("fail", {})
            if await stands:
                raise
        else:
            committed: Any = handle.call("commit", {})
            if await committed:
                return result
        finally:
            txn.abort()


def once_args(key: str | None, cache: str | None, keep: Duration | None) -> Args | None:
    if key is None and (cache is not None or keep is not None):
        raise TypeError("once_cache and once_keep have no effect without once; pass the request's key")
    return None if key is None else {"once": key, "once_cache": cache, "once_keep": keep}


def only_once(body: Callable[[Transaction], T], once: Args | None) -> Callable[[Transaction], T]:
    """Returns a body that runs `body` and stores its result, unless a result is stored already."""
    refuse_generator(body, _BODY)
    if once is None:
        return body

    def run(txn: Transaction) -> Any:
        first: bytes | None = txn._open().call("once", once)
        return _remembered(txn, once, finished(body(txn), _BODY)) if first is None else decoded(first)

    return run


def only_once_async(
    body: Callable[[AsyncTransaction], Awaitable[T]], once: Args | None
) -> Callable[[AsyncTransaction], Awaitable[T]]:
    refuse_generator(body, _BODY)
    if once is None:
        return body

    async def run(txn: AsyncTransaction) -> Any:
        reading: Any = txn._open().call("once", once)
        first = await reading
        return _remembered(txn, once, await finished_async(body(txn), _BODY)) if first is None else decoded(first)

    return run


def _remembered(txn: _Transaction, once: Args, result: T) -> T:
    txn._write("remember", **once, result=encoded(result, "the result of a transaction with once"))
    return result
