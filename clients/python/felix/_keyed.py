"""Caches, counters and schedules."""

from __future__ import annotations

import time
from datetime import datetime
from typing import TYPE_CHECKING, Generic, Literal, TypeVar

from ._arguments import Duration, items_of, seconds, unix_time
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
        """Returns a key's value, or None if the key does not exist."""
        return self._handle.call("cache.get", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def get_versioned(self, key: str, *, timeout: Duration | None = None) -> Entry | None:
        """Returns a key's value with its version and expiry, or None. Pass the version to `put_if` or `delete_if`."""
        args = {"cache": self.name, "key": key, "timeout": timeout}
        return self._handle.call("cache.entry", args, lambda it: it and Entry(**it))

    @operation
    def put(self, key: str, value: Data, *, ttl: Duration | None = None, timeout: Duration | None = None) -> int:
        """Sets a key, and returns its new version. It expires after `ttl` seconds, or never without `ttl`."""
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
        """Sets a key only if it still has this `version`, and returns the new one. Otherwise raises `ConflictError`.

        With None as the `version`, the key must not exist.
        """
        args = {"cache": self.name, "key": key, "value": value, "version": version, "ttl": ttl, "timeout": timeout}
        return self._handle.call("cache.put_if", args)

    @operation
    def delete(self, key: str, *, timeout: Duration | None = None) -> bytes | None:
        """Deletes a key. Returns the value that it had, or None if it did not exist."""
        return self._handle.call("cache.delete", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def delete_if(self, key: str, version: int, *, timeout: Duration | None = None) -> None:
        """Deletes a key only if it still has this `version`. Otherwise raises `ConflictError`."""
        args = {"cache": self.name, "key": key, "version": version, "timeout": timeout}
        return self._handle.call("cache.delete_if", args, nothing)

    @operation
    def page(
        self, prefix: str = "", *, after: str | None = None, limit: int = 0, timeout: Duration | None = None
    ) -> tuple[list[Entry], str | None]:
        """Lists the entries whose keys begin with `prefix`, in key order, one page at a time.

        Returns the entries and a cursor, which is None on the last page. Pass the cursor as `after` to get the next
        page. With a `limit` of 0, the broker chooses the page size.
        """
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
        """Follows the changes to one `key`, or to all keys that begin with `prefix`. Returns a watch to iterate over.

        The current values come first, unless `retained` is false.
        """
        if key is not None and prefix:
            raise TypeError("pass key or prefix, not both")
        args = {"cache": self.name, "key": key, "prefix": prefix, "retained": retained, "timeout": timeout}
        check_on_notice(on_notice)
        return self._handle.open("watch", args, lambda handle, start: self._watch(handle, start, on_notice))


class Cache(_Cache[Watch], Blocking):
    """Reads and writes the keys of one cache. Get one from `Connection.cache`."""

    _watch = Watch


class AsyncCache(_Cache[AsyncWatch], Async):
    """Reads and writes the keys of one cache. It is `Cache` for asyncio."""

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
        """Adds `delta` to a counter, which starts at 0, and returns the new sum.

        `once` is an idempotency key: within ten minutes, adds with the same one count only once. With `ttl`, a counter
        that has no expiry yet expires after that many seconds. Later adds do not extend that.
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
        """Returns a counter's sum, or None if the counter does not exist."""
        return self._handle.call("counter.get", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def delete(self, key: str, *, timeout: Duration | None = None) -> int | None:
        """Deletes a counter. Returns the sum that it had, or None if it did not exist."""
        return self._handle.call("counter.delete", {"cache": self.name, "key": key, "timeout": timeout})

    @operation
    def page(
        self, prefix: str = "", *, after: str | None = None, limit: int = 0, timeout: Duration | None = None
    ) -> tuple[dict[str, int], str | None]:
        """Lists the counters whose keys begin with `prefix`, with their sums. Pages work as in `Cache.page`."""
        args = {"cache": self.name, "prefix": prefix, "after": after, "limit": limit, "timeout": timeout}
        return self._handle.call("counter.list", args, lambda page: (dict(page[0]), page[1]))


class Counter(_Counter, Blocking):
    """Reads and atomically changes the integer counters in one cache. Get one from `Connection.counter`."""


class AsyncCounter(_Counter, Async):
    """Reads and atomically changes the integer counters in one cache. It is `Counter` for asyncio."""


def timestamp(when: datetime | Duration) -> float:
    return unix_time(when, "when") if isinstance(when, datetime) else time.time() + seconds(when, "when")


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
        """Schedules a record to be published at a `datetime`, or after a number of seconds.

        If a record with this `id` is already waiting, nothing is added. That check can miss the first record if the
        `key`, the stream's shard count or its `spread_keyless` setting has changed since.
        """
        at = timestamp(when)
        args = {"stream": self.name, "at": at, "id": id, "payload": payload, "key": key, "headers": traced(headers)}
        return self._handle.call("schedule.add", {**args, "timeout": timeout}, lambda it: Scheduled(**it))

    @operation
    def add_many(self, records: Iterable[Delayed], *, timeout: Duration | None = None) -> list[Scheduled]:
        """Schedules many records, far faster than `add`. If it fails, some may be scheduled, so give them ids."""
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
        """Publishes a record at each time that matches the `cron` expression.

        It replaces any schedule with the same `id`, so it is safe to call at every start. `missed` says which runs are
        made up after an outage: the latest (`once`), only one that is at most a minute late (`skip`), or all of the
        last 30 days (`all`).
        """
        args = {"stream": self.name, "id": id, "cron": cron, "time_zone": time_zone, "missed": missed, "timeout": timeout}
        record = {"payload": payload, "key": key, "headers": traced(headers)}
        return self._handle.call("schedule.add_recurring", {**args, **record}, lambda it: Scheduled(**it))

    @operation
    def cancel(self, id: str, *, timeout: Duration | None = None) -> bool:
        """Cancels a scheduled record or a recurring schedule. Returns False if none with this `id` was waiting."""
        return self._handle.call("schedule.cancel", {"stream": self.name, "id": id, "timeout": timeout})

    @operation
    def waiting(self, limit: int = 1000, *, timeout: Duration | None = None) -> list[Waiting]:
        """Lists up to `limit` records that are not published yet. Within a shard, the soonest come first."""
        args = {"stream": self.name, "limit": limit, "timeout": timeout}
        return self._handle.call("schedule.list", args, lambda found: [Waiting(**it) for it in found])

    @operation
    def page(
        self, *, after: str | None = None, limit: int = 1000, timeout: Duration | None = None
    ) -> tuple[list[Waiting], str | None]:
        """Lists the records that are still waiting to be published, one page at a time.

        Returns the records and a cursor. Unless the cursor is None, pass it as `after` to get the next page.
        """
        args = {"stream": self.name, "after": after, "limit": limit, "timeout": timeout}
        return self._handle.call("schedule.page", args, lambda page: ([Waiting(**it) for it in page[0]], page[1]))


class Schedule(_Schedule, Blocking):
    """Publishes records to one stream at a later time, once or repeatedly. Get one from `Connection.schedule`."""


class AsyncSchedule(_Schedule, Async):
    """Publishes records to one stream at a later time, once or repeatedly. It is `Schedule` for asyncio."""
