"""Locks. The Rust client takes, renews and releases them on its own thread, so busy Python code delays no renewal."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from typing import Any, Generic, TypeVar

from ._calls import Args, Handle, Receipt
from ._errors import FelixError

H = TypeVar("H", bound="_Held")

# Keeps the handles of held locks, so that the garbage collector releases none.
_held_handles: set[Handle] = set()


class _Held:
    def __init__(self, handle: Handle, name: str, token: int) -> None:
        self._handle = handle
        self.name = name
        """The lock's name."""
        self.token = token
        """The fencing token, a number greater than that of every earlier holder.

        Send it with your writes to another system, so that it can refuse those of an earlier holder.
        """
        _held_handles.add(handle)

    @property
    def is_held(self) -> bool:
        """Whether the lock is certain to be held now. It is judged by this machine's clock, without asking a broker."""
        return self._handle in _held_handles and Receipt[bool](self._handle, "is_held", {}).result()

    @contextlib.contextmanager
    def _forgetting(self) -> Iterator[None]:
        try:
            yield
        finally:
            _held_handles.discard(self._handle)
            self._handle.release()


class HeldLock(_Held):
    """A lock that this client holds. The client renews it until it is released or the connection is closed."""

    _ended: Receipt[None] | None = None

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock may have been lost, or is released. Returns False if it is still held after `timeout`."""
        self._ended = self._ended or Receipt(self._handle, "ended", {})
        return self._ended.wait(timeout) or not self.is_held

    def release(self) -> None:
        """Releases the lock. Raises `LockLostError` if it was lost in the meantime. A second call does nothing."""
        if self._handle in _held_handles:
            with self._forgetting():
                self._handle.call("unlock", {})


class AsyncHeldLock(_Held):
    """A lock that this asyncio client holds. The client renews it until it is released or the connection is closed."""

    async def wait_lost(self) -> None:
        """Waits until the lock may have been lost, or is released."""
        ended: Any = self._handle.call("ended", {}, instead={"closed": None})
        await ended

    async def release(self) -> None:
        """Releases the lock. Raises `LockLostError` if it was lost in the meantime. A second call does nothing."""
        if self._handle in _held_handles:
            with self._forgetting():
                released: Any = self._handle.call("unlock", {})
                await released


class _Lock(Generic[H]):
    _held: H

    def __init__(self, connection: Handle, args: Args) -> None:
        self._connection = connection
        self._args = {**args, "connection": connection.id}
        self._is_entered = False

    @contextlib.contextmanager
    def _waiting(self) -> Iterator[Handle]:
        """If the wait is interrupted, the native library stops it, and releases the lock if it came meanwhile."""
        handle = type(self._connection)(self._connection.bridge)
        try:
            yield handle
        except BaseException:
            handle.release()
            raise

    @contextlib.contextmanager
    def _entering(self) -> Iterator[None]:
        if self._is_entered:
            raise RuntimeError("this lock object is in use; call client.lock for each `with`")
        self._is_entered = True
        try:
            yield
        except BaseException:
            self._is_entered = False
            raise

    @contextlib.contextmanager
    def _leaving(self, raised: BaseException | None) -> Iterator[None]:
        """A failed release must not hide the exception of the block."""
        try:
            yield
        except FelixError as error:
            if raised is None:
                raise
            logging.getLogger("felix").warning("%s", error)
        finally:
            self._is_entered = False


class Lock(_Lock[HeldLock]):
    """A lock from `Connection.lock`. A `with` block takes it, gives a `HeldLock`, and releases it at the end."""

    def acquire(self) -> HeldLock:
        """Takes the lock without `with`. The caller must release it."""
        with self._waiting() as handle:
            return HeldLock(handle, self._args["name"], handle.call("open.lock", self._args))

    def __enter__(self) -> HeldLock:
        with self._entering():
            self._held = self.acquire()
        return self._held

    def __exit__(self, _kind: object, raised: BaseException | None, _traceback: object) -> None:
        with self._leaving(raised):
            self._held.release()


class AsyncLock(_Lock[AsyncHeldLock]):
    """A lock from `AsyncConnection.lock`. An `async with` block takes it, and releases it at the end."""

    async def acquire(self) -> AsyncHeldLock:
        """Takes the lock without `async with`. The caller must release it."""
        with self._waiting() as handle:
            token: Any = handle.call("open.lock", self._args)
            return AsyncHeldLock(handle, self._args["name"], await token)

    async def __aenter__(self) -> AsyncHeldLock:
        with self._entering():
            self._held = await self.acquire()
        return self._held

    async def __aexit__(self, _kind: object, raised: BaseException | None, _traceback: object) -> None:
        with self._leaving(raised):
            await self._held.release()


class Locks:
    _handle: Handle

    def lock(self, name: str, *, ttl: float = 30, wait: float | None = None, cache: str | None = None) -> Lock:
        """Returns a lock that only one client can hold at a time. Take it with `with`.

        Taking it waits for the current holder, and raises `LockBusyError` after `wait` seconds; by default there is no
        limit. If a holder dies, its lock is free after at most `ttl` seconds. `cache` names the cache that stores the
        lock. The default is `felix-locks`, which is created on first use.

        A `wait` above 0 ends at most a second late, even if no broker answers.
        """
        return Lock(self._handle, {"name": name, "ttl": ttl, "wait": wait, "cache": cache})


class AsyncLocks:
    _handle: Handle

    def lock(self, name: str, *, ttl: float = 30, wait: float | None = None, cache: str | None = None) -> AsyncLock:
        """Returns a lock that only one client can hold at a time. `Connection.lock` explains the options."""
        return AsyncLock(self._handle, {"name": name, "ttl": ttl, "wait": wait, "cache": cache})
