"""Lets workers finish their jobs at SIGTERM, without keeping alive a process that the signal would have ended."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

# How long the code after `run` may take, before the signal has its usual effect.
_CLEANUP_SECONDS = 5

_stops: list[Callable[[], None]] = []
_handler_before: Any = None
_is_signal_owed = False
# Holds the signal mask that a thread had before it began to fork.
_forking = threading.local()


def _terminate(number: int, frame: Any) -> None:
    global _is_signal_owed
    for stop in list(_stops):
        stop()
    if callable(_handler_before):
        _handler_before(number, frame)
    elif _handler_before == signal.SIG_DFL and _stops:
        _is_signal_owed = True
    elif _handler_before == signal.SIG_DFL:
        # The last worker ended on another thread, which could not restore the handler.
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)


def _before_fork() -> None:
    """Holds SIGTERM back, because Python discards a signal that reaches the child before `_after_fork_in_child`."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]) if _stops else None


def _after_fork() -> None:
    if (mask := getattr(_forking, "mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    """The child has no workers. If it kept our handler, `multiprocessing` could not terminate it."""
    global _is_signal_owed
    _is_signal_owed = False
    _stops.clear()
    _restore_handler()
    _after_fork()


def _restore_handler() -> None:
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, _handler_before or signal.SIG_DFL)


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)


@contextlib.contextmanager
def stopped_by_sigterm(stop: Callable[[], None]) -> Iterator[None]:
    """Python lets only the main thread handle signals."""
    global _handler_before, _is_signal_owed
    on_main_thread = threading.current_thread() is threading.main_thread()
    _stops.append(stop)
    if on_main_thread and signal.getsignal(signal.SIGTERM) is not _terminate:
        _handler_before = signal.signal(signal.SIGTERM, _terminate)
    try:
        yield
    finally:
        # A forked child has forgotten the worker.
        with contextlib.suppress(ValueError):
            _stops.remove(stop)
        if on_main_thread and not _stops:
            _restore_handler()
        if _is_signal_owed and not _stops:
            _is_signal_owed = False
            timer = threading.Timer(_CLEANUP_SECONDS, os.kill, (os.getpid(), signal.SIGTERM))
            timer.daemon = True
            timer.start()
