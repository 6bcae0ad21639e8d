"""Creates, lists and deletes streams and caches."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from ._calls import Handle, operation

SyncMode = Literal["on_commit", "periodic", "none"]
"""When a broker flushes writes to disk.

`on_commit` flushes before it acknowledges a write, so a power cut loses nothing. `periodic` flushes four times a
second, and `none` leaves it to the operating system.
"""


@dataclass(frozen=True)
class _Description:
    name: str
    """The name of the stream or cache."""
    shards: int
    """The number of shards."""
    replication: int
    """How many brokers keep a copy of each shard."""
    durable: bool
    """True if it is kept on disk, and False if it is only in memory."""
    sync: SyncMode
    """When brokers flush its writes to disk."""
    max_record_bytes: int
    """The size limit of one record, including its key."""


@dataclass(frozen=True)
class QueueDescription:
    """The settings that make a stream a job queue."""

    group: str
    """The group that runs the jobs."""
    keep: float
    """How many seconds a job is known after its end."""
    removes_finished: bool
    """Whether the records of finished jobs are removed after `keep`."""


@dataclass(frozen=True)
class StreamDescription(_Description):
    """A stream and its main settings, as returned by `list_streams`."""

    retention: int | None
    """How many seconds records are kept, or None for no limit."""
    retention_bytes: int | None
    """The most bytes that each shard keeps, or None if the stream sets no limit. A quota may still set one."""
    compact: bool
    """Whether the stream is compacted, which keeps only the latest record of each key."""
    spread_keyless: bool
    """Whether records without a key use every shard. Otherwise they go to shard 0, and keep their order."""
    queue: QueueDescription | None = None
    """The queue's settings, or None for an ordinary stream."""


@dataclass(frozen=True)
class CacheDescription(_Description):
    """A cache and its main settings, as returned by `list_caches`."""

    memory_bytes: int
    """The most bytes that each shard of an in-memory cache holds before it evicts entries."""


def _stream(fields: dict[str, Any]) -> StreamDescription:
    if queue := fields["queue"]:
        fields["queue"] = QueueDescription(queue["group"], queue["keep_ms"] / 1000, queue["removes_finished"])
    return StreamDescription(**fields)


class Catalogue:
    """The methods of a connection that manage its namespace."""

    _handle: Handle

    @operation
    def create_stream(
        self,
        name: str,
        *,
        shards: int | None = None,
        replication: int | None = None,
        durable: bool | None = None,
        sync: SyncMode | None = None,
        max_record_bytes: int | None = None,
        retention: float | None = None,
        retention_bytes: int | None = None,
        compact: bool | None = None,
        spread_keyless: bool | None = None,
    ) -> bool:
        """Creates a stream, and returns once it can be used. The result is False if it already existed.

        It is safe to call at every start. If the stream exists and a setting that you pass differs, it raises
        `ConflictError`. By default a stream is durable, has one shard, and has three copies if the cluster can hold
        them. `retention` is in seconds. `StreamDescription` explains the other settings.
        """
        args = {"name": name, "shards": shards, "replication": replication, "durable": durable, "sync": sync}
        limits = {"max_record_bytes": max_record_bytes, "retention": retention, "retention_bytes": retention_bytes}
        switches = {"compact": compact, "spread_keyless": spread_keyless}
        return self._handle.call("catalogue.create_stream", {**args, **limits, **switches})

    @operation
    def create_cache(
        self,
        name: str,
        *,
        shards: int | None = None,
        replication: int | None = None,
        durable: bool | None = None,
        sync: SyncMode | None = None,
        max_record_bytes: int | None = None,
        memory_bytes: int | None = None,
    ) -> bool:
        """Creates a cache, and returns once it can be used. The result is False if it already existed.

        It has the same defaults and errors as `create_stream`. `CacheDescription` explains the settings.
        """
        limits = {"max_record_bytes": max_record_bytes, "memory_bytes": memory_bytes}
        args = {"name": name, "shards": shards, "replication": replication, "durable": durable, "sync": sync, **limits}
        return self._handle.call("catalogue.create_cache", args)

    @operation
    def list_streams(self) -> list[StreamDescription]:
        """Lists the streams on which this client has any permission, sorted by name."""
        return self._handle.call("catalogue.list_streams", {}, lambda rows: [_stream(it) for it in rows])

    @operation
    def list_caches(self) -> list[CacheDescription]:
        """Lists the caches on which this client has any permission, sorted by name."""
        return self._handle.call("catalogue.list_caches", {}, lambda rows: [CacheDescription(**it) for it in rows])

    @operation
    def delete_stream(self, name: str) -> bool:
        """Deletes a stream with its records and groups. Returns False if it did not exist."""
        return self._handle.call("catalogue.delete_stream", {"name": name})

    @operation
    def delete_cache(self, name: str) -> bool:
        """Deletes a cache with its values and counters. Returns False if it did not exist."""
        return self._handle.call("catalogue.delete_cache", {"name": name})
