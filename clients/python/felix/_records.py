"""The values that calls take and return."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from ._arguments import Duration, seconds, unix_time

if TYPE_CHECKING:
    Data = bytes | bytearray | memoryview | str
    """A payload, key or value. A string is sent as UTF-8."""
    Headers = Mapping[str, Data | None]
    """The headers of a record, by name."""
    Start = Literal["latest", "earliest"] | int | datetime
    """Where reading begins: with new records, with the oldest record, at an offset, or at a time."""


def pairs(mapping: Mapping[Any, Any] | None, name: str = "headers") -> list[tuple[Any, Any]] | None:
    if mapping is not None and not isinstance(mapping, Mapping):
        raise TypeError(f"{name} must be a mapping, not {type(mapping).__name__}")
    return list(mapping.items()) if mapping else None


@dataclass(frozen=True)
class Record:
    """A record with its own key and headers, for `publish_batch`."""

    payload: Data
    """The record's content."""
    key: Data | None = None
    """The record's key, in place of the key passed to `publish_batch`."""
    headers: Headers | None = None
    """Headers that are added after those passed to `publish_batch`."""


def start_of(start: Start | None) -> object:
    return {"time": unix_time(start, "start")} if isinstance(start, datetime) else start


class _Record:
    __slots__ = ("_headers", "key", "payload", "skipped_before", "time_ms")

    payload: bytes
    """The record's content. `text` and `json` decode it."""
    key: bytes | None
    """The key that the record was published with, or None."""
    skipped_before: int
    """How many offsets directly before this one had no record to deliver."""
    time_ms: int | None
    """When the record was stored, in Unix milliseconds."""
    _headers: Any

    @property
    def headers(self) -> dict[str, bytes | None]:
        """The record's headers. If a name occurs more than once, this has its last value."""
        return dict(self._headers or ())

    def text(self) -> str:
        """Returns the payload decoded as UTF-8."""
        return self.payload.decode()

    def json(self) -> Any:
        """Returns the payload parsed as JSON."""
        return json.loads(self.payload)


class Source(NamedTuple):
    tenant_id: str
    namespace: str
    stream: str


class Event(_Record):
    """A record that a subscription delivers."""

    __slots__ = ("_source", "is_tombstone", "offset", "shard")

    offset: int | None
    """The record's number in its shard, or None on an in-memory stream."""
    shard: int
    """The shard that holds the record."""
    is_tombstone: bool
    """Whether the record deletes its key from a compacted stream."""
    _source: Source

    @property
    def stream(self) -> str:
        """The stream that holds the record."""
        return self._source.stream

    @property
    def tenant_id(self) -> str:
        """The tenant. It is empty unless the subscription is from a `Client` or an `AsyncClient`."""
        return self._source.tenant_id

    @property
    def namespace(self) -> str:
        """The namespace. It is empty unless the subscription is from a `Client` or an `AsyncClient`."""
        return self._source.namespace

    def __repr__(self) -> str:
        return f"Event(stream={self.stream!r}, shard={self.shard}, offset={self.offset}, {len(self.payload)} bytes)"


def events_of(source: Source, shard: int, rows: Any) -> list[Event]:
    """Fills the events in one loop, because calling an `__init__` for each takes half as long again."""
    events = []
    for row in rows:
        it = Event()
        it._source, it.shard = source, shard
        it.offset, it.payload, it.key, it._headers, it.time_ms, it.skipped_before, it.is_tombstone = row
        events.append(it)
    return events


class GroupRecord(_Record):
    """A job: a record that a consumer group has delivered to a handler or to `poll`."""

    __slots__ = ("_origin", "attempts", "is_cancelled", "is_stopping", "offset", "shard")

    shard: int
    """The shard that holds the record."""
    offset: int
    """The record's number in its shard."""
    attempts: int
    """The number of this attempt, starting at 1."""
    is_cancelled: bool
    """Becomes true when the time limit, the grace period or `cancel` ends this attempt. The handler should then return."""
    is_stopping: bool
    """Becomes true when the worker's grace period begins. `raise Retry(after=0)` then gives the job back, uncounted."""

    def __init__(self, row: Any) -> None:
        self.shard, self.offset, self.attempts, self.payload, self.key = row[:5]
        self._headers, self.time_ms, self.skipped_before = row[5:8]
        self._origin = row[8:]
        self.is_cancelled = self.is_stopping = False

    def _claim(self) -> dict[str, Any]:
        return {"origin": self._origin, "shard": self.shard, "claim": (self.offset, self.attempts)}

    def __repr__(self) -> str:
        return f"GroupRecord(shard={self.shard}, offset={self.offset}, attempts={self.attempts})"


@dataclass(frozen=True)
class Notice:
    """Tells `on_notice` of a reconnect, a gap or a similar change. The subscription or watch continues by itself."""

    kind: Literal["resumed", "moved", "lagged", "reset", "deleted", "caught_up", "resnapshot", "other"]
    """What happened.

    * `resumed`: the connection was lost, and reading has resumed.
    * `moved`: another broker now serves the shard.
    * `lagged`: reading was too slow, and `missed` says how many records were lost.
    * `reset`: the log was truncated or recreated, so offsets may repeat with other records.
    * `deleted`: the stream was deleted, and nothing more comes from it.
    * `caught_up`: a watch has delivered all current values, and only changes follow.
    * `resnapshot`: a watch sends the shard's current values again.
    """
    shard: int | None
    """The shard that is affected, or None if the notice is about all shards."""
    at: int | None = None
    """The offset at which reading continues."""
    missed: int = 0
    """How many records were deleted before they were read."""
    cause: str | None = None
    """Why the log was reset: `truncated` or `recreated`."""
    broker: str | None = None
    """After `moved`, the address of the broker that now serves the shard."""
    stream: str | None = None
    """The stream that is affected, if the subscription is from `subscribe_pattern`."""


@dataclass(frozen=True)
class CacheChange:
    """A change to one key of a cache, which a watch delivers."""

    key: str
    """The key that changed."""
    value: bytes | None
    """The new value, or None if the key was deleted or has expired."""
    offset: int
    """The version of the value."""
    expires_at_millis: int
    """When the value expires, in Unix milliseconds, or 0 if it never does."""
    retained: bool
    """Whether the value was there before the watch began."""


@dataclass(frozen=True)
class Entry:
    """A key of a cache, with its value and version."""

    key: str
    """The key."""
    value: bytes
    """The value."""
    version: int
    """Changes with every write to the key. Pass it to `put_if` or `delete_if`."""
    expires_at_ms: int | None
    """When the entry expires, in Unix milliseconds, or None if it never does."""


@dataclass(frozen=True)
class Added:
    """A counter's new sum and remaining lifetime, as returned by `Counter.add_timed`."""

    value: int
    """The new sum."""
    expires_in: float
    """The seconds until the counter expires."""


@dataclass(frozen=True)
class StateValue:
    """One key of an entity's state, as returned by `Connection.state_of`."""

    value: bytes | None
    """The value, or None if the key is not set."""
    version: int | None
    """The offset of the commit that wrote the value. Pass it in `if_versions`."""
    as_of: int | None
    """The offset of the shard's latest commit. Subscribe from the next offset to see every later event."""


@dataclass(frozen=True, init=False)
class Delayed:
    """A record with the time at which to publish it, for `Schedule.add_many`."""

    when: datetime | float
    """When to publish it: a `datetime`, or a number of seconds from now."""
    payload: Data
    """The record's content."""
    id: str | None = None
    """An id for `Schedule.cancel`. If a record with this id is already waiting, this one is not added."""
    key: Data | None = None
    """The record's key."""
    headers: Headers | None = None
    """The record's headers."""

    def __init__(
        self,
        when: datetime | Duration,
        payload: Data,
        id: str | None = None,
        key: Data | None = None,
        headers: Headers | None = None,
    ) -> None:
        when = when if isinstance(when, datetime) else seconds(when, "when")
        vars(self).update(when=when, payload=payload, id=id, key=key, headers=headers)


@dataclass(frozen=True)
class Scheduled:
    """Confirms that a record is scheduled, as returned by `Schedule.add`."""

    id: str
    """The id to pass to `Schedule.cancel`."""
    shard: int
    """The shard to which the record will be published."""
    due_ms: int
    """When the record is due, in Unix milliseconds. For a recurring schedule, this is its next run."""


@dataclass(frozen=True)
class Waiting(Scheduled):
    """A scheduled record that is not published yet, as listed by `Schedule.waiting`."""

    key: bytes | None
    """The record's key, or None."""
    payload: bytes
    """The record's content."""
    cron: str | None
    """The cron expression, or None if the record is published only once."""
    time_zone: str | None
    """The time zone of the cron expression, or None if the record is published only once."""


@dataclass(frozen=True)
class DeadLetter:
    """A record that a group has given up on, because it was rejected or ran out of attempts."""

    shard: int
    """The shard that the record came from."""
    offset: int
    """The record's number in its shard."""
    attempts: int
    """How many times the record was delivered."""
    reason: str
    """Why the group gave up, such as the handler's last exception."""
    key: bytes | None
    """The record's key, or None."""
    payload: bytes
    """The record's content."""


@dataclass(frozen=True)
class ShardProgress:
    """A group's position and backlog on one shard, as returned by `Group.describe`."""

    shard: int
    """The shard's number."""
    committed: int | None
    """All records before this offset are finished. It is None until the group has a position."""
    tail: int
    """The offset that the shard's next record will get."""
    lag: int
    """How many records have never been delivered."""
    in_flight: int
    """How many records workers have claimed right now."""
    owed: int
    """How many records are waiting to be delivered again."""
    dead_letters: int
    """How many records the group has given up on."""
