"""Connects to Felix, and publishes and subscribes."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypedDict, TypeVar

from ._arguments import Duration, items_of, refuse_unknown, unix_time
from ._callbacks import check_on_notice
from ._calls import Async, AsyncHandle, Blocking, Handle, Receipt, operation
from ._catalogue import Catalogue
from ._dial import dial, dial_async
from ._groups import AsyncGroup, Group
from ._keyed import AsyncCache, AsyncCounter, AsyncSchedule, Cache, Counter, Schedule
from ._locks import AsyncLocks, Locks
from ._patterns import AsyncPatterns, Patterns
from ._queues import AsyncQueue, Queue, QueueOptions, routes_of, worker_options
from ._readers import AsyncSubscription, Events, Subscription
from ._records import Record, Source, StateValue, pairs, start_of
from ._tracing import traced
from ._transaction import (
    AsyncTransaction,
    Transaction,
    begin,
    once_args,
    only_once,
    only_once_async,
    transact,
    transact_async,
)
from ._window import Window
from ._worker import AsyncWorker, Worker, WorkerOptions

if TYPE_CHECKING:
    from typing import Self, Unpack

    from ._jobs import AsyncJob, Job
    from ._readers import OnNotice
    from ._records import Data, GroupRecord, Headers, Start

    Batch = Sequence[Data] | Sequence[Data | Record]
    """The records of a batch. Each is a payload, or a `Record` with its own key and headers."""
    Handlers = (
        Mapping[Queue, Callable[[Job], object]]
        | Mapping[Group, Callable[[GroupRecord], object]]
        | Mapping[Queue | Group, Callable[[Any], object]]
    )
    """Maps each queue or group to the function that runs its jobs."""
    AsyncHandlers = (
        Mapping[AsyncQueue, Callable[[AsyncJob], Awaitable[object]]]
        | Mapping[AsyncGroup, Callable[[GroupRecord], Awaitable[object]]]
        | Mapping[AsyncQueue | AsyncGroup, Callable[[Any], Awaitable[object]]]
    )
    """Maps each queue or group to the async function that runs its jobs."""

S = TypeVar("S", bound=Events)
T = TypeVar("T")


class ConnectOptions(TypedDict, total=False):
    """The keyword arguments of `connect` and `connect_async`.

    A setting that you leave out comes from the `FELIX_…` environment variables, and then from `felixctl`'s current
    context.
    """

    credentials: str | os.PathLike[str]
    """A file with the cluster's addresses and an account's key. By default, `FELIX_CREDENTIALS` names it."""
    context: str
    """The name of the `felixctl` context, a saved set of connection settings, to use instead of the current one."""
    tenant: str
    """The tenant to sign in to."""
    namespace: str
    """The namespace in which stream and cache names are looked up."""
    token: str
    """The access token. To renew it before it expires, pass `token_provider` instead."""
    token_provider: Callable[[], str | Awaitable[str]]
    """A function that returns an access token. It is called at the start, and again before each token expires."""
    ca_file: str | os.PathLike[str]
    """The path of a PEM file with the certificate authorities to trust."""
    server_name: str
    """The name that the brokers' certificates must have, if it differs from their address."""
    client_cert_file: str | os.PathLike[str]
    """The path of a PEM certificate to show to brokers that require one. It needs `client_key_file`."""
    client_key_file: str | os.PathLike[str]
    """The path of that certificate's private key."""
    connect_timeout: Duration
    """How long connecting and signing in to one broker may take; 10 s by default."""
    request_timeout: Duration
    """How long a call keeps trying before it fails; 30 s by default."""


def connect(brokers: str | Sequence[str] | None = None, **options: Unpack[ConnectOptions]) -> Connection:
    """Connects to a cluster, and returns a `Connection` whose methods block.

    `brokers` is one or more `host:port` addresses. Without arguments, the settings come from the environment, as
    `ConnectOptions` describes. Threads and greenlets may share the connection, and a forked child reconnects by itself.
    """
    return Connection(dial(_checked(brokers, options)))


async def connect_async(
    brokers: str | Sequence[str] | None = None, **options: Unpack[ConnectOptions]
) -> AsyncConnection:
    """Connects to a cluster, and returns an `AsyncConnection` for asyncio. It takes the same arguments as `connect`."""
    return AsyncConnection(await dial_async(AsyncHandle(), _checked(brokers, options)))


def _checked(brokers: object, options: Mapping[str, Any]) -> dict[str, Any]:
    refuse_unknown(options, ["brokers", *ConnectOptions.__annotations__], "connect()")
    if options.get("client_key_file") is not None and options.get("client_cert_file") is None:
        raise TypeError("client_key_file has no effect without client_cert_file; pass both")
    return {"brokers": brokers, **options}


def _item(it: Data | Record) -> object:
    if isinstance(it, dict) and not it.keys() <= {"payload", "key", "headers"}:
        raise TypeError("payloads must hold bytes, strings or felix.Record, not dict")
    return {"payload": it.payload, "key": it.key, "headers": traced(it.headers)} if isinstance(it, Record) else it


def _batch(payloads: Batch) -> list[object]:
    return [_item(it) for it in items_of(payloads, "payloads")]


class _Connection(Generic[S]):
    _subscription: type[S]

    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    @operation
    def publish(
        self,
        stream: str,
        payload: Data,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        shard: int | None = None,
        timeout: Duration | None = None,
    ) -> int | None:
        """Appends a record to a stream, and returns its offset once it is stored. An in-memory stream returns None.

        The `key` picks the shard, unless you name a `shard`. Within a shard, records are stored in the order of the
        calls.
        """
        args = {"stream": stream, "payload": payload, "key": key, "headers": traced(headers), "shard": shard}
        return self._handle.call("publish", {**args, "timeout": timeout})

    @operation
    def publish_batch(
        self,
        stream: str,
        payloads: Batch,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        at_offset: int | None = None,
        shard: int | None = None,
        timeout: Duration | None = None,
    ) -> int | None:
        """Appends several records to one shard, either all or none, and returns the offset of the first.

        With `at_offset`, it raises `ConflictError` unless the first record gets exactly that offset. If the records
        have different keys, name the `shard`; with `at_offset`, it is enough that all keys belong to one shard.
        """
        args = {"stream": stream, "payloads": _batch(payloads), "key": key, "headers": traced(headers), "shard": shard}
        name = "publish" if at_offset is None else "publish_if"
        return self._handle.call(name, {**args, "offset": at_offset, "timeout": timeout})

    @operation
    def publish_tombstone(self, stream: str, key: Data, *, timeout: Duration | None = None) -> int | None:
        """Deletes a key from a compacted stream, by appending a record without a payload. Returns its offset."""
        return self._handle.call("publish", {"stream": stream, "key": key, "tombstone": True, "timeout": timeout})

    @operation
    def subscribe(
        self,
        stream: str,
        *,
        start: Start = "latest",
        position: str | None = None,
        shard: int | None = None,
        on_notice: OnNotice | None = None,
        timeout: Duration | None = None,
    ) -> S:
        """Starts reading a stream, and returns a subscription to iterate over. It reads all shards, or one `shard`.

        By default it delivers only new records; `start` can also be `"earliest"`, an offset or a `datetime`. To resume
        an earlier subscription, pass its `position`, which overrides `start`. `on_notice` is called with a `Notice`
        after a reconnect or a gap. Without it, gaps are logged. On several shards, an offset above 0 needs `shard`.
        """
        args = {"stream": stream, "start": start_of(start), "position": position, "shard": shard, "timeout": timeout}
        source = Source("", "", stream)
        check_on_notice(on_notice)
        return self._handle.open("subscription", args, lambda it, at: self._subscription(it, at, source, on_notice))

    @operation
    def shards(self, stream: str, *, timeout: Duration | None = None) -> int:
        """Returns the number of shards that a stream has."""
        return self._handle.call("shards", {"stream": stream, "timeout": timeout})

    @operation
    def offset_for_time(
        self, stream: str, at: datetime, *, shard: int | None = None, timeout: Duration | None = None
    ) -> int | None:
        """Returns the offset of a shard's first record written at or after a time, or None if there is none.

        On a stream of several shards, it needs `shard`.
        """
        if not isinstance(at, datetime):
            raise TypeError(f"at must be a datetime, not {type(at).__name__}")
        args = {"stream": stream, "time": unix_time(at, "at"), "shard": shard, "timeout": timeout}
        return self._handle.call("offset_for_time", args)

    @operation
    def commit(
        self,
        stream: str,
        entity: Data,
        payload: Data,
        state: Mapping[str, Data | None] | None = None,
        *,
        if_versions: Mapping[str, int | None] | None = None,
        once: Data | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Publishes an event and updates an entity's state in one atomic write. Returns the event's offset.

        An entity is the thing that the event is about, such as one order, and it has its own keys and values. `state`
        has the keys to set; None deletes a key. With `if_versions`, it raises `ConflictError` unless those keys have
        those versions. `once` is an idempotency key: repeating a commit with the same one writes nothing new.
        """
        args = {"stream": stream, "entity": entity, "payload": payload, "once": once, "timeout": timeout}
        changes = {"state": pairs(state, "state"), "if_versions": pairs(if_versions, "if_versions")}
        return self._handle.call("entity.commit", {**args, **changes})

    @operation
    def state_of(self, stream: str, entity: Data, key: str, *, timeout: Duration | None = None) -> StateValue:
        """Reads one key of the state that `commit` has stored for an entity."""
        args = {"stream": stream, "entity": entity, "key": key, "timeout": timeout}
        return self._handle.call("entity.state", args, lambda it: StateValue(**it))


class Connection(_Connection[Subscription], Catalogue, Locks, Patterns, Blocking):
    """A connection to a cluster, from `connect`. It reconnects by itself when a broker fails.

    Use it in a `with` block, or call `close`.
    """

    _subscription = Subscription

    def __init__(self, handle: Handle) -> None:
        super().__init__(handle)
        self._window = Window(handle)

    def send(
        self, stream: str, payload: Data, *, key: Data | None = None, headers: Headers | None = None
    ) -> Receipt[int | None]:
        """Publishes a record without waiting for the broker, which is much faster than `publish` for many records.

        Call the receipt's `result` later; otherwise a failure is only logged. It blocks while too many records await
        their acknowledgement.
        """
        args = {"stream": stream, "payload": payload, "key": key, "headers": traced(headers)}
        return self._window.send(self._handle, args)

    def producer(self, stream: str) -> Producer:
        """Opens a producer, which stores a series of records once each and in order, even when a broker fails."""
        return self._handle.open("producer", {"stream": stream}, lambda handle, _: Producer(handle, self._window))

    def cache(self, name: str) -> Cache:
        """Returns an object that reads and writes the cache `name`. Create the cache with `create_cache`."""
        return Cache(self._handle, name)

    def counter(self, cache: str) -> Counter:
        """Returns an object that reads and changes the counters stored in `cache`."""
        return Counter(self._handle, cache)

    def group(self, stream: str, name: str) -> Group:
        """Returns the consumer group `name` of a stream. The first poll or worker creates it, at the oldest record."""
        return Group(self._handle, {"stream": stream, "group": name})

    def queue(self, name: str, **options: Unpack[QueueOptions]) -> Queue:
        """Returns the job queue `name`, without contacting a broker. Pass `create=True` to create it on first use."""
        return Queue(self._handle, name, options)

    def worker(self, handlers: Handlers, **options: Unpack[WorkerOptions]) -> Worker:
        """Returns a worker that serves several queues or groups, each with its own handler. Call its `run` to start it.

        It takes each job from the first queue or group that has one ready, unless you pass `weights`.
        """
        return Worker(self._handle, worker_options(options), routes_of(self._handle, handlers))

    def schedule(self, stream: str) -> Schedule:
        """Returns an object that publishes records to a stream at a later time, once or repeatedly."""
        return Schedule(self._handle, stream)

    def transaction(self, *, id: str | None = None, timeout: Duration | None = None) -> Transaction:
        """Begins a transaction, which is not retried after a conflict. `transact` retries, and explains the options."""
        return Transaction(begin(self._handle, {"id": id, "timeout": timeout, "attempts": 1}))

    def transact(
        self,
        body: Callable[[Transaction], T],
        *,
        id: str | None = None,
        timeout: Duration | None = None,
        attempts: int | None = None,
        once: str | None = None,
        once_cache: str | None = None,
        once_keep: Duration | None = None,
    ) -> T:
        """Calls `body` with a new transaction, commits it, and returns what `body` returned.

        After a conflict or a temporary failure it calls `body` again, up to `attempts` times in all (20 by default).
        It also does so if `body` raises and something that it read has changed. `timeout` is how many seconds the call
        may wait for Felix in all; by default, the connection's `request_timeout`. `id` is the transactional id, the
        name to which permissions for transactions refer. A trailing `*` stands for a random suffix; the default is
        `felix-client-*`.

        With `once`, such as a request's idempotency key, only the first call that commits has an effect. A repeat
        returns that call's result, which must be convertible to JSON. The result is kept for `once_keep` (a day) in
        the cache `once_cache` (`felix.once`, which is created on first use).
        """
        body = only_once(body, once_args(once, once_cache, once_keep))
        return transact(self._handle, {"id": id, "timeout": timeout, "attempts": attempts}, body)

    def close(self) -> None:
        """Closes the connection, after waiting up to 30 s for unfinished publishes. Subscriptions and watches end."""
        self._handle.connect = None
        self._handle.call("close", {}, instead={"closed": None, "forked": None})
        self._handle.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncConnection(_Connection[AsyncSubscription], Catalogue, AsyncLocks, AsyncPatterns, Async):
    """A connection to a cluster for asyncio, from `connect_async`. It reconnects by itself when a broker fails.

    Use it in an `async with` block, or call `close`. To publish quickly, call `publish` many times and await the calls
    afterwards: each one starts at once, before it is awaited.
    """

    _subscription = AsyncSubscription

    async def producer(self, stream: str) -> AsyncProducer:
        """Opens a producer, which stores a series of records once each and in order, even when a broker fails."""
        opened: Any = self._handle.open("producer", {"stream": stream}, lambda handle, _: handle)
        return AsyncProducer(await opened)

    def cache(self, name: str) -> AsyncCache:
        """Returns an object that reads and writes the cache `name`. Create the cache with `create_cache`."""
        return AsyncCache(self._handle, name)

    def counter(self, cache: str) -> AsyncCounter:
        """Returns an object that reads and changes the counters stored in `cache`."""
        return AsyncCounter(self._handle, cache)

    def group(self, stream: str, name: str) -> AsyncGroup:
        """Returns the consumer group `name` of a stream. The first poll or worker creates it, at the oldest record."""
        return AsyncGroup(self._handle, {"stream": stream, "group": name})

    def queue(self, name: str, **options: Unpack[QueueOptions]) -> AsyncQueue:
        """Returns the job queue `name`, without contacting a broker. Pass `create=True` to create it on first use."""
        return AsyncQueue(self._handle, name, options)

    def worker(self, handlers: AsyncHandlers, **options: Unpack[WorkerOptions]) -> AsyncWorker:
        """Returns a worker that serves several queues or groups, each with its own handler. Call its `run` to start it.

        It takes each job from the first queue or group that has one ready, unless you pass `weights`.
        """
        return AsyncWorker(self._handle, worker_options(options), routes_of(self._handle, handlers))

    def schedule(self, stream: str) -> AsyncSchedule:
        """Returns an object that publishes records to a stream at a later time, once or repeatedly."""
        return AsyncSchedule(self._handle, stream)

    def transaction(self, *, id: str | None = None, timeout: Duration | None = None) -> AsyncTransaction:
        """Begins a transaction, which is not retried after a conflict. `transact` retries, and explains the options."""
        return AsyncTransaction(begin(self._handle, {"id": id, "timeout": timeout, "attempts": 1}))

    async def transact(
        self,
        body: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        id: str | None = None,
        timeout: Duration | None = None,
        attempts: int | None = None,
        once: str | None = None,
        once_cache: str | None = None,
        once_keep: Duration | None = None,
    ) -> T:
        """Calls `body` with a new transaction, commits it, and returns what `body` returned.

        After a conflict or a temporary failure it calls `body` again, up to `attempts` times in all (20 by default).
        It also does so if `body` raises and something that it read has changed. `timeout` is how many seconds the call
        may wait for Felix in all; by default, the connection's `request_timeout`. `id` is the transactional id, the
        name to which permissions for transactions refer. A trailing `*` stands for a random suffix; the default is
        `felix-client-*`.

        With `once`, such as a request's idempotency key, only the first call that commits has an effect. A repeat
        returns that call's result, which must be convertible to JSON. The result is kept for `once_keep` (a day) in
        the cache `once_cache` (`felix.once`, which is created on first use).
        """
        body = only_once_async(body, once_args(once, once_cache, once_keep))
        return await transact_async(self._handle, {"id": id, "timeout": timeout, "attempts": attempts}, body)

    async def close(self) -> None:
        """Closes the connection, after waiting up to 30 s for unfinished publishes. Subscriptions and watches end."""
        closed: Any = self._handle.call("close", {}, instead={"closed": None, "forked": None})
        await closed
        self._handle.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class _Producer:
    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    @operation
    def publish(
        self, payload: Data, *, key: Data | None = None, headers: Headers | None = None, timeout: Duration | None = None
    ) -> int | None:
        """Appends a record, and returns its offset once it is stored. An in-memory stream returns None."""
        args = {"payload": payload, "key": key, "headers": traced(headers), "timeout": timeout}
        return self._handle.call("publish", args)

    @operation
    def publish_batch(
        self,
        payloads: Batch,
        *,
        key: Data | None = None,
        headers: Headers | None = None,
        timeout: Duration | None = None,
    ) -> int | None:
        """Appends all records or none, and returns the offset of the first. Their keys must belong to one shard."""
        args = {"payloads": _batch(payloads), "key": key, "headers": traced(headers), "timeout": timeout}
        return self._handle.call("publish", args)


class Producer(_Producer, Blocking):
    """Publishes a series of records to one stream, without duplicates or gaps. Get one from `Connection.producer`.

    It waits when a quota is used up, and stops at the first record that fails.
    """

    def __init__(self, handle: Handle, window: Window) -> None:
        super().__init__(handle)
        self._window = window

    def send(self, payload: Data, *, key: Data | None = None, headers: Headers | None = None) -> Receipt[int | None]:
        """Publishes a record without waiting for the broker, as `Connection.send` does."""
        return self._window.send(self._handle, {"payload": payload, "key": key, "headers": traced(headers)})


class AsyncProducer(_Producer, Async):
    """Publishes a series of records to one stream, without duplicates or gaps. It is `Producer` for asyncio."""
