"""A cache backend for Django.

    CACHES = {"default": {"BACKEND": "felix.django.FelixCache", "LOCATION": "pages"}}

`LOCATION` names a Felix cache, and `OPTIONS` holds arguments of `felix.connect`.
"""

from __future__ import annotations

import pickle
import random
import struct
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from ._arguments import Duration, seconds
from ._calls import Args, Handle, Receipt, sandboxes
from ._connection import _checked
from ._dial import dial_later
from ._errors import ConflictError
from ._keyed import Cache

if TYPE_CHECKING:
    # Django has no annotations, and need not be installed where this package is checked.
    BaseCache: Any
    DEFAULT_TIMEOUT: Any
    ImproperlyConfigured: type[Exception]
    sync_to_async: Any
else:
    from asgiref.sync import sync_to_async
    from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
    from django.core.exceptions import ImproperlyConfigured

# A stored value is this header and a pickle. The header has the expiry in Unix milliseconds, or 0 for never. `incr`
# keeps that, because Felix reports an expiry by its own clock, and each `incr` would add the clocks' difference.
_HEADER = struct.Struct(">Q")
_TTL_SECONDS_MIN = 0.001
_CALLS_IN_FLIGHT_MAX = 256
# How long `incr` and `touch` go on while other writers get in between, and the bounds of their random pauses.
_CONTENTION_SECONDS_MAX = 30
_PAUSE_SECONDS_FIRST, _PAUSE_SECONDS_MAX = 0.002, 0.1

# Django makes a backend for each thread, greenlet or ASGI request. Those with the same options share a connection.
_connections: dict[str, Handle] = {}


class FelixCache(BaseCache):  # type: ignore[misc]
    """A Django cache backend that keeps pickled values in a Felix cache. Each process connects with its first call.

    As everywhere in Django's cache API, `timeout` is a value's lifetime, and `version` is a part of its key.
    """

    def __init__(self, location: str, params: Mapping[str, Any]) -> None:
        if not location or not isinstance(location, str) or ":" in location:
            raise ImproperlyConfigured(
                f"LOCATION must be the name of a Felix cache, not {location!r}; addresses go in OPTIONS['brokers']"
            )
        options = dict(params.get("OPTIONS", {}))
        for name in options.keys() & {"MAX_ENTRIES", "CULL_FREQUENCY"}:
            raise ImproperlyConfigured(f"remove {name} from OPTIONS, and limit the Felix cache's size instead")
        try:
            self._options = _checked(options.pop("brokers", None), options)
        except TypeError as error:
            raise ImproperlyConfigured(f"OPTIONS of the cache {location!r}: {error}") from None
        super().__init__(params)
        if isinstance(params.get("TIMEOUT"), (float, timedelta)):
            # Django would round the one down, and replace the other with 300.
            self.default_timeout = seconds(params["TIMEOUT"], "TIMEOUT")
            """The lifetime of a value in seconds, if a call gives none. It comes from the setting `TIMEOUT`."""
        self._name, self._connection_key = location, repr(self._options)

    def get_backend_timeout(self, timeout: Duration | None = DEFAULT_TIMEOUT) -> float | None:
        """Converts Django's `timeout` to a lifetime in seconds. 0 means do not store, and None means never expire."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        if timeout is None:
            return None
        ttl = seconds(timeout, "timeout")
        return max(ttl, _TTL_SECONDS_MIN) if ttl > 0 else 0

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        stored = self._cache.get(self.make_and_validate_key(key, version))
        return default if stored is None else _value_of(stored)

    def has_key(self, key: Any, version: int | None = None) -> bool:
        """Returns whether a key exists."""
        return self._cache.get(self.make_and_validate_key(key, version)) is not None

    def set(self, key: Any, value: Any, timeout: Duration | None = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        """Sets a key, which expires after `timeout` seconds. If that fails, it deletes the key and raises the error."""
        self._set_each({key: value}, timeout, version)

    def add(self, key: Any, value: Any, timeout: Duration | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Sets a key only if it does not exist, and returns whether it did so. This is atomic."""
        key, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        stored = _header(ttl) + _pickled(value)
        if ttl == 0:
            return self._cache.get(key) is None
        try:
            self._cache.put_if(key, stored, None, ttl=ttl)
        except ConflictError:
            return False
        return True

    def touch(self, key: Any, timeout: Duration | None = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Gives a key a new lifetime. Returns False if the key does not exist."""
        key, ttl = self.make_and_validate_key(key, version), self.get_backend_timeout(timeout)
        cache, contention = self._cache, _Contention()
        if ttl == 0:
            return cache.delete(key) is not None
        while entry := cache.get_versioned(key):
            try:
                cache.put_if(key, _header(ttl) + entry.value[_HEADER.size :], entry.version, ttl=ttl)
                return True
            except ConflictError as conflict:
                contention.pause(conflict)
        return False

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """Adds `delta` atomically, keeps the expiry, and returns the new value. A missing key raises `ValueError`."""
        full_key = self.make_and_validate_key(key, version)
        cache, contention = self._cache, _Contention()
        while entry := cache.get_versioned(full_key):
            value = _value_of(entry.value) + delta
            stored = entry.value[: _HEADER.size] + _pickled(value)
            try:
                cache.put_if(full_key, stored, entry.version, ttl=_time_left(stored))
                return value
            except ConflictError as conflict:
                contention.pause(conflict)
        raise ValueError(f"Key {key!r} not found")

    def delete(self, key: Any, version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        return self._cache.delete(self.make_and_validate_key(key, version)) is not None

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """Returns the values of those `keys` that exist."""
        wanted = {self.make_and_validate_key(key, version): key for key in keys}
        found = self._call_each("cache.get", [{"key": key} for key in wanted])
        return {key: _value_of(stored) for key in wanted.values() if (stored := next(found)) is not None}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Duration | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Sets several keys, but not atomically. It fails as `set` does, so the list that it returns is empty."""
        self._set_each(data, timeout, version)
        return []

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """Deletes several keys, but not atomically."""
        self._delete_each([self.make_and_validate_key(key, version) for key in keys])

    def clear(self) -> None:
        """Deletes every key of the Felix cache, whatever its prefix."""
        after = None
        while True:
            entries, after = self._cache.page(after=after)
            self._delete_each([entry.key for entry in entries])
            if after is None:
                return

    # Django's other async methods call their blocking twins. Its versions of these would not be atomic or pipelined.

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """`incr` for async code."""
        return await sync_to_async(self.incr)(key, delta, version)

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> Any:
        """`get_many` for async code."""
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Duration | None = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """`set_many` for async code."""
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """`delete_many` for async code."""
        await sync_to_async(self.delete_many)(keys, version)

    @property
    def _connection(self) -> Handle:
        # In a test, the sandbox replaces the cluster that the settings name.
        key, options = ("sandbox", {}) if sandboxes else (self._connection_key, self._options)
        return _connections.get(key) or _connections.setdefault(key, dial_later(options))

    @property
    def _cache(self) -> Cache:
        return Cache(self._connection, self._name)

    def _set_each(self, data: Mapping[Any, Any], timeout: Duration | None, version: int | None) -> None:
        ttl = self.get_backend_timeout(timeout)
        values = {self.make_and_validate_key(key, version): value for key, value in data.items()}
        unstored = deque(values)
        try:
            puts = [{"key": key, "value": _header(ttl) + _pickled(value), "ttl": ttl} for key, value in values.items()]
            if ttl != 0:
                for _ in self._call_each("cache.put", puts):
                    unstored.popleft()
        finally:
            # Callers such as `cached_db` sessions ignore a failure, and would go on reading the older value.
            self._delete_each(unstored)

    def _delete_each(self, keys: Iterable[str]) -> None:
        deque(self._call_each("cache.delete", ({"key": key} for key in keys)), maxlen=0)

    def _call_each(self, name: str, calls: Iterable[Args]) -> Iterator[Any]:
        """Makes the calls without waiting for each, and yields their results in order."""
        connection = self._connection
        in_flight: deque[Receipt[Any]] = deque()
        for args in calls:
            if len(in_flight) == _CALLS_IN_FLIGHT_MAX:
                yield in_flight.popleft().result()
            in_flight.append(Receipt(connection, name, {"cache": self._name, **args}))
        while in_flight:
            yield in_flight.popleft().result()


class _Contention:
    """Spreads out the writers that compete for one key."""

    def __init__(self) -> None:
        self._deadline = time.monotonic() + _CONTENTION_SECONDS_MAX
        self._pause_max = _PAUSE_SECONDS_FIRST

    def pause(self, conflict: ConflictError) -> None:
        if time.monotonic() > self._deadline:
            raise conflict
        # The system's generator, so that an application's `random.seed` neither affects this nor is affected.
        time.sleep(random.SystemRandom().uniform(0, self._pause_max))
        self._pause_max = min(self._pause_max * 2, _PAUSE_SECONDS_MAX)


def _header(ttl: float | None) -> bytes:
    return _HEADER.pack(0 if ttl is None else round((time.time() + ttl) * 1000))


def _time_left(stored: bytes) -> float | None:
    expires_at_ms: int = _HEADER.unpack_from(stored)[0]
    return max(expires_at_ms / 1000 - time.time(), _TTL_SECONDS_MIN) if expires_at_ms else None


def _pickled(value: object) -> bytes:
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _value_of(stored: bytes) -> Any:
    return pickle.loads(memoryview(stored)[_HEADER.size :])
