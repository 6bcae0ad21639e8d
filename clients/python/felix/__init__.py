"""Streams, caches, counters and work queues of Felix.

    import felix

    with felix.connect() as client:
        client.publish("orders", "hello")

`connect_async` is the same for asyncio. `Client` and `AsyncClient` run programs written for felix-client 0.6.2.
"""

from . import _native
from ._arguments import Duration
from ._calls import Receipt
from ._catalogue import CacheDescription, QueueDescription, StreamDescription
from ._compat import AsyncClient, Client
from ._compat_types import (
    AsyncShardedSubscription,
    CacheWatchFilter,
    CacheWatchLagged,
    CacheWatchShardMoved,
    CommitOp,
    CommitReceipt,
    ShardedSubscriptionHandle,
    ShardLost,
    ShardMoved,
    ShardRecord,
    ShardRecovered,
    StreamDeleted,
)
from ._connection import AsyncConnection, AsyncProducer, Connection, ConnectOptions, Producer, connect, connect_async
from ._errors import (
    AuthError,
    ClosedError,
    CommitError,
    ConflictError,
    ConnectionError,
    CursorError,
    EventCountError,
    FelixError,
    ForkedError,
    JobFailedError,
    LockBusyError,
    LockLostError,
    NotFoundError,
    NotOnOwningShardError,
    OutcomeUnknownError,
    OutOfBoundsError,
    OverloadedError,
    ShardUnavailableError,
)
from ._failures import FailedAttempt, Reject, Retry
from ._groups import AsyncGroup, Group
from ._jobs import AsyncJob, AsyncJobHandle, Job, JobHandle, JobPage, JobState, JobStatus, ListedJob, NewJob
from ._keyed import AsyncCache, AsyncCounter, AsyncSchedule, Cache, Counter, Schedule
from ._locks import AsyncHeldLock, AsyncLock, HeldLock, Lock
from ._patterns import AsyncPatternSubscription, PatternSubscription
from ._queues import AsyncQueue, Queue, QueueOptions
from ._readers import AsyncSubscription, AsyncWatch, Subscription, Watch
from ._records import (
    Added,
    CacheChange,
    DeadLetter,
    Delayed,
    Entry,
    Event,
    GroupRecord,
    Notice,
    Record,
    Scheduled,
    ShardProgress,
    StateValue,
    Waiting,
)
from ._transaction import AsyncTransaction, Transaction
from ._transactional import transactional
from ._worker import AsyncWorker, Worker, WorkerOptions

__version__: str = _native.VERSION
"""The version of this package."""

SubscriptionHandle = Subscription
"""The name of `Subscription` in felix-client 0.6.2."""
CacheWatchHandle = Watch
"""The name of `Watch` in felix-client 0.6.2."""
AsyncCacheWatch = AsyncWatch
"""The name of `AsyncWatch` in felix-client 0.6.2."""

__all__ = [
    "AsyncCache", "AsyncCacheWatch", "AsyncClient", "AsyncConnection", "AsyncCounter", "AsyncGroup", "AsyncProducer",
    "AsyncSchedule", "AsyncShardedSubscription", "AsyncSubscription", "AsyncWatch", "AsyncWorker", "AuthError", "Cache",
    "CacheChange", "CacheWatchFilter", "CacheWatchHandle", "CacheWatchLagged", "CacheWatchShardMoved", "Client",
    "ClosedError", "CommitError", "CommitOp", "CommitReceipt", "ConflictError", "ConnectOptions", "Connection",
    "ConnectionError", "Counter", "CursorError", "DeadLetter", "Entry", "Event", "EventCountError", "FelixError",
    "ForkedError", "Group", "GroupRecord", "NotFoundError", "NotOnOwningShardError", "Notice", "OutcomeUnknownError",
    "OverloadedError", "Producer", "Receipt", "Schedule", "Scheduled", "ShardLost", "ShardMoved", "ShardProgress",
    "ShardRecord", "ShardRecovered", "ShardUnavailableError", "ShardedSubscriptionHandle", "StateValue",
    "StreamDeleted", "Subscription", "SubscriptionHandle", "Waiting", "Watch", "Worker", "__version__", "connect",
    "connect_async", "AsyncTransaction", "Transaction", "Added", "Delayed", "Record",
    "AsyncHeldLock", "AsyncLock", "HeldLock", "Lock", "LockBusyError", "LockLostError", "CacheDescription",
    "StreamDescription", "AsyncPatternSubscription", "PatternSubscription",
    "FailedAttempt", "Reject", "Retry", "WorkerOptions", "Duration",
    "AsyncJob", "AsyncJobHandle", "AsyncQueue", "Job", "JobFailedError", "JobHandle", "JobState", "JobStatus", "Queue",
    "QueueOptions", "OutOfBoundsError", "JobPage", "ListedJob", "NewJob", "QueueDescription", "transactional",
]  # fmt: skip
