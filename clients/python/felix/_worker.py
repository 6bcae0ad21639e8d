"""Runs a handler for each job of some groups. The Rust client claims, renews, times and settles the jobs."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import inspect
import logging
import os
import queue
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, TypedDict

from ._arguments import Duration
from ._attempts import Attempt, Route, Run
from ._callbacks import finished, finished_async, require_async, require_plain
from ._calls import Args, BlockingHandle, FutureHandle, Handle, Receipt
from ._django_db import close_old_connections, own_connections
from ._failures import FailedAttempt
from ._hooks import HOOK_PATIENCE_SECONDS, Background, Hooks, log
from ._records import GroupRecord
from ._signals import stopped_by_sigterm
from ._transactional import with_transaction


class WorkerOptions(TypedDict, total=False):
    """The keyword arguments of `Queue.worker` and `Connection.worker`."""

    weights: Sequence[int] | None
    """One number for each queue or group. With `[3, 1]`, three jobs of the first start for each job of the second.

    Without weights, a queue is served only while those before it have no job ready.
    """
    concurrency: int
    """How many jobs run at once; 1 by default."""
    timeout: Duration | None
    """The time limit of one attempt, from its handler's start. After it, the attempt fails. By default there is none."""
    before_attempt: Callable[[GroupRecord], object] | None
    """A function that is called before each handler, in its thread or task. Its errors are only logged."""
    after_attempt: Callable[[GroupRecord], object] | None
    """Like `before_attempt`, but called once the handler has ended, in whatever way."""
    on_failure: Callable[[FailedAttempt], object] | None
    """A function that is called after each failed attempt, for example to report it to an error tracker."""
    new_trace: bool
    """Whether each attempt starts its own OpenTelemetry trace, with a link to the one that added the job."""
    name: str | None
    """The worker's name, unique by default. A worker that restarts under the same name takes its jobs back at once."""
    visibility: Duration
    """If this worker dies, how long it takes until other workers get its jobs; 30 s by default."""
    grace: Duration
    """How long running jobs may continue after the worker is told to stop; 25 s by default."""


class _Worker:
    def __init__(self, connection: Handle, args: Args, routes: list[Route]) -> None:
        routes = [with_transaction(connection, it) for it in routes]
        self._connection, self._routes = connection, routes
        self._args = {"concurrency": 1, **args, "groups": [it.where for it in routes], "connection": connection.id}
        if not self._args.get("name"):
            self._args["name"] = f"{socket.gethostname()[:40]}-{os.getpid()}-{os.urandom(3).hex()}"
        self._hooks = Hooks(self._args)
        self._handle: Handle | None = None
        self._stopped = False

    def stop(self) -> None:
        """Stops taking jobs. `run` returns once the running jobs have ended, or after the `grace` period."""
        self._stopped = True
        if self._handle:
            self._handle.tell("stop", {})

    @contextlib.contextmanager
    def _open(self, handle: Handle, mode: Args) -> Iterator[Run]:
        args = {**self._args, **mode}
        for flag in ("new_trace", "raise_errors"):
            if not isinstance(args.get(flag, False), bool):
                raise TypeError(f"{flag} must be True or False")
        run = Run(handle, self._connection, self._routes, args)
        with stopped_by_sigterm(self.stop):
            # Opening is answered at once, so this does not block an event loop.
            Receipt(handle, "open.worker", args).result()
            self._handle = handle
            if self._stopped:
                self.stop()
            try:
                yield run
            finally:
                handle.release()
        run.raise_error()


class Worker(_Worker):
    """Runs the handlers of jobs in threads. Get one from the `worker` method of a queue, group or connection."""

    def __init__(self, connection: Handle, args: Args, routes: list[Route]) -> None:
        super().__init__(connection, args, routes)
        for route in self._routes:
            require_plain(route.handler)
        self._hooks.require_plain()
        self._is_interrupted = False

    def run(self) -> None:
        """Runs jobs until `stop`, SIGTERM or Ctrl-C. A second Ctrl-C does not wait for running jobs."""
        self._run({})

    def run_until_empty(self, *, skip_delays: bool = False, raise_errors: bool = False) -> None:
        """Like `run`, but also returns once every job is done or a dead letter, which is useful in tests.

        With `skip_delays`, retries and delayed jobs do not wait. With `raise_errors`, the first failure stops the
        worker and is raised, unless it is a `Retry` after which the job runs again.
        """
        self._run({"until_empty": True, "skip_delays": skip_delays, "raise_errors": raise_errors})

    def _run(self, mode: Args) -> None:
        attempts: queue.SimpleQueue[Attempt | None] = queue.SimpleQueue()
        threads = 0
        with self._open(BlockingHandle(self._connection.bridge), mode) as run:
            try:
                with Background("felix-hook") as hooks, Background("felix-log") as logs:
                    while threads < self._args["concurrency"]:
                        threading.Thread(target=self._work, args=(run, attempts), name="felix-job", daemon=True).start()
                        threads += 1
                    notify = functools.partial(hooks.submit, self._notify)
                    for events in self._events(run.handle):
                        run.dispatch(events, attempts.put, functools.partial(logs.submit, log), notify)
            finally:
                run.cancel_all()
                for _ in range(threads):
                    attempts.put(None)
            if self._is_interrupted:
                raise KeyboardInterrupt

    def _events(self, handle: Handle) -> Iterator[Any]:
        self._is_interrupted = False
        waiting: Receipt[Any] = Receipt(handle, "next", {})
        while True:
            try:
                events = waiting.result()
            except KeyboardInterrupt:
                if self._is_interrupted:
                    raise
                self._is_interrupted = True
                self.stop()
                continue
            if events is None:
                return
            yield events
            waiting = Receipt(handle, "next", {})

    def _work(self, run: Run, attempts: queue.SimpleQueue[Attempt | None]) -> None:
        while attempt := attempts.get():
            contextvars.Context().run(self._attempt, run, attempt)

    def _attempt(self, run: Run, attempt: Attempt) -> None:
        run.enter(attempt)
        close_old_connections()
        self._hooks.call("before_attempt", attempt.job)
        try:
            run.start(attempt)
            result = attempt.route.result(finished(attempt.route.handler(attempt.job), "the handler"))
        except BaseException as error:
            run.fail(attempt, error)
        else:
            run.finish(attempt, result)
        self._hooks.call("after_attempt", attempt.job)
        close_old_connections()
        run.leave(attempt)

    def _notify(self, failure: FailedAttempt) -> None:
        self._hooks.call("on_failure", failure)
        close_old_connections()


class AsyncWorker(_Worker):
    """Takes jobs and runs their handlers as asyncio tasks. It is `Worker` for asyncio."""

    def __init__(self, connection: Handle, args: Args, routes: list[Route]) -> None:
        super().__init__(connection, args, routes)
        for route in self._routes:
            require_async(route.handler)
        self._has_warned = False

    async def run(self) -> None:
        """Runs jobs until `stop`, SIGTERM or cancellation. Handlers that outlast the grace period are cancelled."""
        await self._run({})

    async def run_until_empty(self, *, skip_delays: bool = False, raise_errors: bool = False) -> None:
        """Like `run`, but also returns once every job is done or a dead letter, which is useful in tests.

        With `skip_delays`, retries and delayed jobs do not wait. With `raise_errors`, the first failure stops the
        worker and is raised, unless it is a `Retry` after which the job runs again.
        """
        await self._run({"until_empty": True, "skip_delays": skip_delays, "raise_errors": raise_errors})

    async def _run(self, mode: Args) -> None:
        with self._open(FutureHandle(self._connection.bridge), mode) as run:
            dispatching = asyncio.ensure_future(self._dispatch(run))
            try:
                await asyncio.shield(dispatching)
            except asyncio.CancelledError:
                self.stop()
                await dispatching
                raise

    async def _dispatch(self, run: Run) -> None:
        loop = asyncio.get_running_loop()
        # The loop holds its tasks only weakly.
        handlers: set[asyncio.Task[None]] = set()
        hooks: set[asyncio.Task[None]] = set()

        def start(attempt: Attempt) -> None:
            handlers.add(handler := loop.create_task(self._attempt(run, attempt)))
            handler.add_done_callback(handlers.discard)

        def notify(failure: FailedAttempt) -> None:
            hooks.add(hook := loop.create_task(self._notify(failure)))
            hook.add_done_callback(hooks.discard)

        try:
            while (events := await run.handle.call("next", {})) is not None:
                run.dispatch(events, start, log, notify)
        finally:
            run.cancel_all()
        if hooks:
            await asyncio.wait(hooks, timeout=HOOK_PATIENCE_SECONDS)

    async def _attempt(self, run: Run, attempt: Attempt) -> None:
        attempt.task = asyncio.current_task()
        run.enter(attempt)
        async with own_connections():
            await self._hooks.call_async("before_attempt", attempt.job)
            await self._handle_job(run, attempt)
            await self._hooks.call_async("after_attempt", attempt.job)
        run.leave(attempt)

    async def _handle_job(self, run: Run, attempt: Attempt) -> None:
        try:
            run.start(attempt)
            call: Awaitable[object] = attempt.route.handler(attempt.job)
            result = attempt.route.result(await finished_async(call, "the handler"))
        except BaseException as error:
            # The application's own handler of SIGTERM may raise `SystemExit` in whichever task is running.
            is_exit = isinstance(error, SystemExit) and self._stopped
            if is_exit or isinstance(error, (KeyboardInterrupt, GeneratorExit)):
                raise
            run.fail(attempt, error)
        else:
            run.finish(attempt, result)
            if not self._has_warned and not inspect.isawaitable(call):
                self._has_warned = True
                log(logging.WARNING, "a plain handler blocks the event loop; make it async, or use felix.connect")

    async def _notify(self, failure: FailedAttempt) -> None:
        async with own_connections():
            await self._hooks.call_async("on_failure", failure)
