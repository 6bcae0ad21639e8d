"""Bounds the publishes that blocking code has sent without waiting, and finishes them when Python exits."""

from __future__ import annotations

import atexit
import logging
import time
import weakref
from collections import deque
from typing import Any

from ._calls import Args, Handle, Receipt

# A publish takes one slot, and one more for each SLOT_BYTES of its payload.
_SLOTS = 4096
_SLOT_BYTES = 4096
_EXIT_SECONDS = 5


class _Sent(Receipt[Any]):
    """Logs a failure that nobody has looked at, as asyncio does for a future."""

    __slots__ = ("_is_seen",)

    def result(self) -> Any:
        self._is_seen = True
        return super().result()

    def __del__(self) -> None:
        if hasattr(self, "_is_seen") or not hasattr(self, "_answer") or self._bridge.is_forked():
            return
        answer = self._answer or next(iter(self._queue.take()), None)
        if answer and not answer[1]:
            logging.getLogger("felix").warning("a record from `send` may not be stored: %s", answer[2]["message"])


class Window:
    def __init__(self, connection: Handle) -> None:
        self._connection = connection
        self._slots: deque[Receipt[Any]] = deque()
        _windows.add(self)

    def send(self, handle: Handle, args: Args) -> Receipt[Any]:
        slots = self._slots
        while len(slots) >= _SLOTS:
            slots.popleft().wait()
        receipt = _Sent(handle, "publish", args)
        receipt.check_arguments()
        slots.extend([receipt] * (1 + len(args["payload"]) // _SLOT_BYTES))
        return receipt

    def flush(self, timeout: float | None = None) -> None:
        if self._slots and self._slots[-1]._bridge.is_forked():
            # The parent sent these.
            self._slots.clear()
        if self._slots and Receipt(self._connection, "flush", {}).wait(timeout):
            self._slots.clear()
            # Publishes without an ack leave the process during this round trip.
            Receipt(self._connection, "brokers", {}).wait(timeout)


_windows: weakref.WeakSet[Window] = weakref.WeakSet()


@atexit.register
def _flush_all() -> None:
    deadline = time.monotonic() + _EXIT_SECONDS
    for window in list(_windows):
        window.flush(deadline - time.monotonic())
