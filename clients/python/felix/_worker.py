"""Runs a handler for each job of a group. The Rust client claims, renews and settles the jobs."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import queue
import signal
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from ._callbacks import finished, finished_async, require_async, require_plain
from ._calls import Args, BlockingHandle, FutureHandle, Handle, Receipt
from ._records import GroupRecord

_running: set[_Worker] = set()
_handler_before: Any = None


def _terminate(number: int, frame: Any) -> None:
    for worker in list(_running):
        worker.stop()
    if callable(_handler_before):
        _handler_before(number, frame)


@contextlib.contextmanager
def _stopped_by_sigterm(worker: _Worker) -> Iterator[None]:
    """Python lets only the main thread handle signals."""
    global _handler_before
    on_main_thread = threading.current_thread() is threading.main_thread()
    _running.add(worker)
    if on_main_thread and signal.getsignal(signal.SIGTERM) is not _terminate:
        _handler_before = signal.signal(signal.SIGTERM, _terminate)
    try:
        yield
    finally:
        _running.discard(worker)
        if on_main_thread and not _running and signal.getsignal(signal.SIGTERM) is _terminate:
            signal.signal(signal.SIGTERM, _handler_before or signal.SIG_DFL)


class _Worker:
    def __init__(self, connection: Handle, args: Args) -> None:
        name = args["name"] or f"{socket.gethostname()[:40]}-{os.getpid()}-{os.urandom(3).hex()}"
        self._connection, self._args = connection, {**args, "name": name, "connection": connection.id}
        self._handle: Handle | None = None
        self._stopped = False

    def stop(self) -> None:
        """Takes no more jobs. `run` returns once the running ones have ended, or after the grace period."""
        self._stopped = True
        if self._handle:
            self._handle.tell("stop", {})

    @contextlib.contextmanager
    def _open(self, handle: Handle) -> Iterator[None]:
        with _stopped_by_sigterm(self):
            # Opening is answered at once, so this does not block an event loop.
            Receipt(handle, "open.worker", self._args).result()
            self._handle = handle
            if self._stopped:
                self.stop()
            try:
                yield
            finally:
                handle.release()


def _reason(job: GroupRecord, error: BaseException) -> str:
    logging.getLogger("felix").warning("%r failed", job, exc_info=error)
    return f"{type(error).__name__}: {error}".encode(errors="replace").decode()


class Worker(_Worker):
    """Runs the handler in threads."""

    def __init__(self, connection: Handle, args: Args, handler: Callable[[GroupRecord], object]) -> None:
        require_plain(handler)
        super().__init__(connection, args)
        self._handler = handler

    def run(self) -> None:
        """Runs jobs until `stop`, SIGTERM or Ctrl-C. A second Ctrl-C does not wait for running jobs."""
        handle = BlockingHandle(self._connection.bridge)
        jobs: queue.SimpleQueue[Any] = queue.SimpleQueue()
        interrupted, threads = False, 0
        with self._open(handle):
            try:
                claim: Receipt[Any] = Receipt(handle, "next", {})
                while threads < self._args["concurrency"]:
                    threading.Thread(target=self._work, args=(handle, jobs), name="felix-job", daemon=True).start()
                    threads += 1
                while True:
                    try:
                        claimed = claim.result()
                    except KeyboardInterrupt:
                        if interrupted:
                            raise
                        interrupted = True
                        self.stop()
                        continue
                    if claimed is None:
                        break
                    for job in claimed:
                        jobs.put(job)
                    claim = Receipt(handle, "next", {})
            finally:
                for _ in range(threads):
                    jobs.put(None)
        if interrupted:
            raise KeyboardInterrupt

    def _work(self, handle: Handle, jobs: queue.SimpleQueue[Any]) -> None:
        for number, row in iter(jobs.get, None):
            job, reason = GroupRecord(row), None
            try:
                finished(self._handler(job), "the handler")
            except BaseException as error:
                reason = _reason(job, error)
            handle.tell("done", {"id": number, "reason": reason})


class AsyncWorker(_Worker):
    """Runs the handler in tasks."""

    def __init__(self, connection: Handle, args: Args, handler: Callable[[GroupRecord], Awaitable[object]]) -> None:
        require_async(handler)
        super().__init__(connection, args)
        self._handler = handler

    async def run(self) -> None:
        """Runs jobs until `stop`, SIGTERM or cancellation. Handlers that outlast the grace period are cancelled."""
        handle = FutureHandle(self._connection.bridge)
        with self._open(handle):
            dispatching = asyncio.ensure_future(self._dispatch(handle))
            try:
                await asyncio.shield(dispatching)
            except asyncio.CancelledError:
                self.stop()
                await dispatching
                raise

    async def _dispatch(self, handle: FutureHandle) -> None:
        loop = asyncio.get_running_loop()
        tasks: dict[int, asyncio.Task[None]] = {}

        async def work(number: int, job: GroupRecord) -> None:
            reason = None
            try:
                await finished_async(self._handler(job), "the handler")
            except (Exception, asyncio.CancelledError) as error:
                if number not in tasks:
                    return
                reason = _reason(job, error)
            tasks.pop(number, None)
            handle.tell("done", {"id": number, "reason": reason})

        try:
            while (claimed := await handle.call("next", {})) is not None:
                for number, row in claimed:
                    tasks[number] = loop.create_task(work(number, GroupRecord(row)))
        finally:
            while tasks:
                tasks.popitem()[1].cancel()
