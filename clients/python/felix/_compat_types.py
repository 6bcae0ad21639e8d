"""The types that only the interface of felix-client 0.6.2 uses."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ._calls import Handle
from ._readers import AsyncReader, BlockingReader, Reader
from ._records import Event, Notice, Source, events_of


@dataclass(frozen=True)
class CommitOp:
    """One part of a commit: its event, or a change of state."""

    _stream: str
    _key: str | None
    _value: bytes | None

    @staticmethod
    def publish(stream: str, payload: bytes) -> CommitOp:
        return CommitOp(stream, None, payload)

    @staticmethod
    def enqueue(queue: str, payload: bytes) -> CommitOp:
        return CommitOp(queue, None, payload)

    @staticmethod
    def put(stream: str, key: str, value: bytes) -> CommitOp:
        if key is None or value is None:
            raise TypeError("put needs a key and a value")
        return CommitOp(stream, key, value)

    @staticmethod
    def delete(stream: str, key: str) -> CommitOp:
        return CommitOp(stream, key, None)


@dataclass(frozen=True)
class CommitReceipt:
    offset: int


@dataclass(frozen=True)
class CacheWatchFilter:
    _field: str
    _value: str

    @staticmethod
    def key(value: str) -> CacheWatchFilter:
        return CacheWatchFilter("key", value)

    @staticmethod
    def prefix(value: str) -> CacheWatchFilter:
        return CacheWatchFilter("prefix", value)


@dataclass(frozen=True)
class CacheWatchLagged:
    """Never delivered: a watch that falls behind catches up by itself."""

    resume_from: int


@dataclass(frozen=True)
class _Move:
    resume_from: int | None
    node_id: str | None
    addr: str | None
    generation: int


class CacheWatchShardMoved(_Move):
    """Never delivered: a watch follows its shard silently."""


@dataclass(frozen=True)
class ShardRecord:
    shard: int
    event: Event


@dataclass(frozen=True)
class ShardLost:
    shard: int
    error: str


@dataclass(frozen=True)
class ShardRecovered:
    shard: int


@dataclass(frozen=True)
class ShardMoved(_Move):
    """The subscription follows the shard. `node_id` and `generation` are not reported."""

    shard: int


@dataclass(frozen=True)
class StreamDeleted:
    shard: int


if TYPE_CHECKING:
    ShardEvent = ShardRecord | ShardLost | ShardRecovered | ShardMoved | StreamDeleted


class ShardEvents(Reader["ShardEvent"]):
    def __init__(self, handle: Handle, begins: Any, source: Source, resume: dict[int, int]) -> None:
        super().__init__(handle, None)
        self.shards: int = len(begins)
        self._source, self._delivered = source, resume

    def _accept(self, signal: Any) -> None:
        kind, shard = signal[:2]
        if kind == "events":
            self._items.extend([ShardRecord(shard, event) for event in events_of(self._source, shard, signal[5])])
        elif kind == "failed":
            self._items.append(ShardLost(shard, signal[2]["message"]))
        else:
            super()._accept(signal)

    def _notify(self, notice: Notice) -> None:
        shard = notice.shard or 0
        if notice.kind == "resumed":
            self._items.extend([ShardLost(shard, "the connection was lost"), ShardRecovered(shard)])
        elif notice.kind == "moved":
            self._items.append(ShardMoved(notice.at, None, notice.broker, 0, shard))
        elif notice.kind == "deleted":
            self._items.append(StreamDeleted(shard))
        else:
            super()._notify(notice)

    def _pop(self) -> ShardEvent | None:
        item = super()._pop()
        if isinstance(item, ShardRecord) and item.event.offset is not None:
            self._delivered[item.shard] = item.event.offset
        return item


class ShardedSubscriptionHandle(ShardEvents, BlockingReader["ShardEvent"]):
    def positions(self) -> dict[int, int]:
        """The last offset delivered from each shard."""
        return dict(self._delivered)


class AsyncShardedSubscription(ShardEvents, AsyncReader["ShardEvent"]):
    async def positions(self) -> dict[int, int]:
        """The last offset delivered from each shard."""
        return dict(self._delivered)
