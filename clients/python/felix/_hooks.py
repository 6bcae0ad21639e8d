"""Calls a worker's hooks and its logger, so that neither can fail a job or stop the worker."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
import logging
import queue
import threading
import warnings
from collections.abc import Callable, Iterator
from typing import Any

from ._callbacks import finished, finished_async, refuse_generator
from ._calls import Args

HOOK_PATIENCE_SECONDS = 5
"""How long a worker that has ended waits for a call of `on_failure`."""

_HOOK_NAMES = ("before_attempt", "after_attempt", "on_failure")
_WAITING_MAX = 10_000

_log = logging.getLogger("felix")


def log(level: int, message: str, error: BaseException | None = None) -> None:
    # A logging filter or handler of the application may raise.
    with contextlib.suppress(Exception):
        _log.log(level, "%s", message, exc_info=error)


@contextlib.contextmanager
def errors_logged(what: str) -> Iterator[None]:
    try:
        yield
    except (KeyboardInterrupt, GeneratorExit):
        raise
    except BaseException as error:
        log(logging.ERROR, f"{what} failed", error)


class Hooks:
    """The hooks of one worker, by the names of their options."""

    def __init__(self, args: Args) -> None:
        """Takes the hooks out of `args`."""
        self._hooks = {name: hook for name in _HOOK_NAMES if (hook := args.pop(name, None)) is not None}
        for name, hook in self._hooks.items():
            refuse_generator(hook, name)
            if not callable(hook):
                raise TypeError(f"{name} must be a function")

    def require_plain(self) -> None:
        for name, hook in self._hooks.items():
            if inspect.iscoroutinefunction(hook):
                raise TypeError(f"{name} must be a plain function; for an async one, use felix.connect_async")

    def call(self, name: str, argument: object) -> None:
        if name in self._hooks:
            with errors_logged(name):
                finished(self._hooks[name](argument), name)

    async def call_async(self, name: str, argument: object) -> None:
        if name in self._hooks:
            with errors_logged(name):
                await finished_async(self._hooks[name](argument), name)


class Background:
    """A thread that makes calls in order, during a `with` block. The block's end waits while they make progress."""

    def __init__(self, name: str) -> None:
        self._calls: queue.SimpleQueue[Callable[[], object] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def submit(self, function: Callable[..., object], *arguments: object) -> None:
        """Drops the call if the thread is far behind."""
        if self._calls.qsize() < _WAITING_MAX:
            self._calls.put(functools.partial(contextvars.copy_context().run, function, *arguments))
        else:
            # Not through the logger, which may be what hangs.
            with contextlib.suppress(RuntimeWarning):
                warnings.warn(f"{self._thread.name} is {_WAITING_MAX} calls behind, and drops new ones", RuntimeWarning, 1)

    def _run(self) -> None:
        while call := self._calls.get():
            call()

    def __enter__(self) -> Background:
        self._thread.start()
        return self

    def __exit__(self, error: Any, *_: object) -> None:
        self._calls.put(None)
        waiting = None
        while error is not KeyboardInterrupt and self._thread.is_alive() and waiting != self._calls.qsize():
            waiting = self._calls.qsize()
            self._thread.join(HOOK_PATIENCE_SECONDS)
