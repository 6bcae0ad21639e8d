"""Caches, counters and schedules."""

from __future__ import annotations

import time
from datetime import datetime
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

from ._arguments import Duration, items_of, seconds
from ._callbacks import check_on_notice
from ._calls import Async, Blocking, Handle, nothing, operation
from ._readers import AsyncWatch, Changes, Watch
from ._records import Added, Delayed, Entry, Scheduled, Waiting
from ._tracing import traced

if TYPE_CHECKING:
    from collections.abc import Iterable

    from ._readers import OnNotice
    from ._records import Data, Headers

W = TypeVar("W", bound=Changes)


class _Named:
    def __init__(self, handle: Handle, name: str) -> None:
        self._handle, self.name = handle, name


class _Cache(_Named, Generic[W]):
    _watch: type[W]

    @operation
    def get(self, key: str, *, timeout: Duration | None = None) -> bytes | None:
        return self._handle.call("cache.get", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def get_versioned(self, key: str, *, timeout: Duration | None = None) -> Entry | None:
        args = {"cache": self.name, "key": key, "timeout": timeout}
        return self._handle.call("cache.entry", args, lambda it: it and Entry(**it))

    @operation
    def put(self, key: str, value: Data, *, ttl: Duration | None = None, timeout: Duration | None = None) -> int:
        """Sets a key, for `ttl` seconds or for good. Returns its version."""
        args = {"cache": self.name, "key": key, "value": value, "ttl": ttl, "timeout": timeout}
        return self._handle.call("cache.put", args)

    @operation
    def put_if(
        self,
        key: str,
        value: Data,
        version: int | None,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Sets a key if it has this version, or for None if it holds nothing. Otherwise raises `ConflictError`."""
        args = {"cache": self.name, "key": key, "value": value, "version": version, "ttl": ttl, "timeout": timeout}
        return self._handle.call("cache.put_if", args)

    @operation
    def delete(self, key: str, *, timeout: Duration | None = None) -> bytes | None:
        """Returns the value that was removed."""
        return self._handle.call("cache.delete", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def delete_if(self, key: str, version: int, *, timeout: Duration | None = None) -> None:
        """Raises `ConflictError` unless the key has this version."""
        args = {"cache": self.name, "key": key, "version": version, "timeout": timeout}
        return self._handle.call("cache.delete_if", args, nothing)

    @operation
    def page(
        self, prefix: str = "", *, after: str | None = None, limit: int = 0, timeout: Duration | None = None
    ) -> tuple[list[Entry], str | None]:
        """Returns some entries in key order, and the `after` of the next page if there is one."""
        args = {"cache": self.name, "prefix": prefix, "after": after, "limit": limit, "timeout": timeout}
        return self._handle.call("cache.list", args, lambda page: ([Entry(**it) for it in page[0]], page[1]))

    @operation
    def watch(
        self,
        *,
        key: str | None = None,
        prefix: str = "",
        retained: bool = True,
        on_notice: OnNotice | None = None,
        timeout: Duration | None = None,
    ) -> W:
        """Watches a key, or all keys with a prefix. With `retained`, the current values come first."""
        if key is not None and prefix:
            raise TypeError("pass key or prefix, not both")
        args = {"cache": self.name, "key": key, "prefix": prefix, "retained": retained, "timeout": timeout}
        check_on_notice(on_notice)
        return self._handle.open("watch", args, lambda handle, start: self._watch(handle, start, on_notice))


class Cache(_Cache[Watch], Blocking):
    """Keys and values."""

    _watch = Watch


class AsyncCache(_Cache[AsyncWatch], Async):
    """Keys and values."""

    _watch = AsyncWatch


class _Counter(_Named):
    @operation
    def add(
        self,
        key: str,
        delta: int = 1,
        *,
        once: Data | None = None,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> int:
        """Returns the new sum. Within ten minutes, adds with the same `once` count only once.

        A counter that has no expiry yet expires after `ttl` seconds. Later adds do not extend that.
        """
        args = {"cache": self.name, "key": key, "delta": delta, "once": once, "ttl": ttl, "timeout": timeout}
        if ttl is None:
            return self._handle.call("counter.add", args)
        return self._handle.call("counter.add_timed", args, lambda it: int(it["value"]))

    @operation
    def add_timed(
        self, key: str, delta: int = 1, *, ttl: Duration, once: Data | None = None, timeout: Duration | None = None
    ) -> Added:
        """Like `add`, but also returns the time until the counter expires."""
        args = {"cache": self.name, "key": key, "delta": delta, "once": once, "ttl": ttl, "timeout": timeout}
        return self._handle.call("counter.add_timed", args, lambda it: Added(it["value"], it["expires_in_ms"] / 1000))

    @operation
    def get(self, key: str, *, timeout: Duration | None = None) -> int | None:
        return self._handle.call("counter.get", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def delete(self, key: str, *, timeout: Duration | None = None) -> int | None:
        """Returns the sum that the counter had. The next add starts at 0."""
        return self._handle.call("counter.delete", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def page(
        self, prefix: str = "", *, after: str | None = None, limit: int = 0, timeout: Duration | None = None
    ) -> tuple[dict[str, int], str | None]:
        """Returns some sums in key order, and the `after` of the next page if there is one."""
        args = {"cache": self.name, "prefix": prefix, "after": after, "limit": limit, "timeout": timeout}
        return self._handle.call("counter.list", args, lambda page: (dict(page[0]), page[1]))


class Counter(_Counter, Blocking):
    """The counters of a cache."""


class AsyncCounter(_Counter, Async):
    """The counters of a cache."""


def timestamp(when: datetime | Duration) -> float:
    return when.timestamp() if isinstance(when, datetime) else time.time() + seconds(when, "when")


def _delayed(it: Delayed) -> dict[str, object]:
    if not isinstance(it, Delayed):
        raise TypeError(f"records must be a list of felix.Delayed, not of {type(it).__name__}")
    return {"at": timestamp(it.when), "id": it.id, "payload": it.payload, "key": it.key, "headers": traced(it.headers)}


class _Schedule(_Named):
    @operation
    def add(
        self,
        when: datetime | Duration,
        payload: Data,
        *,
        id: str | None = None,
        key: Data | None = None,
        headers: Headers | None = None,
        timeout: Duration | None = None,
    ) -> Scheduled:
        """Publishes a record at a time, or after some seconds. If `id` already waits, nothing changes.

        A repeat may be scheduled again if its key, the stream's shard count or `spread_keyless` has changed.
        """
        at = timestamp(when)
        args = {"stream": self.name, "at": at, "id": id, "payload": payload, "key": key, "headers": traced(headers)}
        return self._handle.call("schedule.add", {**args, "timeout": timeout}, lambda it: Scheduled(**it))

    @operation
    def add_many(self, records: Iterable[Delayed], *, timeout: Duration | None = None) -> list[Scheduled]:
        """Like `add` for each record, but far faster. If it fails, some may be scheduled, so give them ids."""
        args = {"stream": self.name, "jobs": [_delayed(it) for it in items_of(records, "records")], "timeout": timeout}
        return self._handle.call("schedule.add_many", args, lambda added: [Scheduled(**it) for it in added])

    @operation
    def add_recurring(
        self,
        id: str,
        cron: str,
        payload: Data,
        *,
        time_zone: str = "UTC",
        missed: Literal["once", "skip", "all"] = "once",
        key: Data | None = None,
        headers: Headers | None = None,
        timeout: Duration | None = None,
    ) -> Scheduled:
        """Publishes a record at each run of `cron`. It replaces the schedule `id`, so call it at every start."""
        args = {"stream": self.name, "id": id, "cron": cron, "time_zone": time_zone, "missed": missed, "timeout": timeout}
        record = {"payload": payload, "key": key, "headers": traced(headers)}
        return self._handle.call("schedule.add_recurring", {**args, **record}, lambda it: Scheduled(**it))

    @operation
    def cancel(self, id: str, *, timeout: Duration | None = None) -> bool:
        """Says whether it was waiting."""
        return self._handle.call("schedule.cancel", {"stream": self.name, "id": id, "timeout": timeout})

    @operation
    def waiting(self, limit: int = 1000, *, timeout: Duration | None = None) -> list[Waiting]:
        args = {"stream": self.name, "limit": limit, "timeout": timeout}
        return self._handle.call("schedule.list", args, lambda found: [Waiting(**it) for it in found])

    @operation
    def page(
        self, *, after: str | None = None, limit: int = 1000, timeout: Duration | None = None
    ) -> tuple[list[Waiting], str | None]:
        """Returns some waiting records, and the `after` of the next page if there may be one."""
        args = {"stream": self.name, "after": after, "limit": limit, "timeout": timeout}
        return self._handle.call("schedule.page", args, lambda page: ([Waiting(**it) for it in page[0]], page[1]))


class Schedule(_Schedule, Blocking):
    """The records that wait for their time on a stream."""


class AsyncSchedule(_Schedule, Async):
    """The records that wait for their time on a stream."""
