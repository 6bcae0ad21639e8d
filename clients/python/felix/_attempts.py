"""Follows the attempts of one run of a worker, and tells the native library how each one goes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._calls import Args, FutureHandle, Handle
from ._errors import FelixError
from ._failures import FailedAttempt, Retry, answer_for
from ._hooks import errors_logged
from ._jobs import AsyncJob, Job
from ._json import encoded
from ._records import GroupRecord
from ._tracing import end_span, enter_span, is_tracing


class Route(NamedTuple):
    """A group or queue, and the handler of its jobs."""

    where: Args
    handler: Callable[..., Any]

    def result(self, returned: object) -> Args:
        """What to store for a handler that has returned. Its work is done, so nothing here may fail the job."""
        if returned is None or not self.where.get("is_queue") or self.where.get("results") is False:
            return {}
        try:
            return {"result": encoded(returned, "the handler's result")}
        except Exception as error:
            return {"problem": str(error).encode(errors="replace").decode()}


@dataclass
class Attempt:
    id: int
    route: Route
    job: GroupRecord
    group: str
    error: BaseException | None = None
    span: Any = None
    task: asyncio.Task[Any] | None = None
    """The attempt's task, from its first step until the handler has ended."""

    def cancel(self) -> None:
        if self.task and not self.job.is_cancelled:
            self.task.cancel()
        self.job.is_cancelled = True


class Run:
    """One run of a worker. Each attempt calls `enter`, `start`, then `finish` or `fail`, and at last `leave`."""

    def __init__(self, handle: Handle, connection: Handle, routes: Sequence[Route], args: Args) -> None:
        self.handle, self._connection, self._routes, self._args = handle, connection, routes, args
        self._job = AsyncJob if isinstance(handle, FutureHandle) else Job
        self._has_limit = args.get("timeout", args.get("job_timeout")) is not None
        self._attempts: dict[int, Attempt] = {}
        self._error: BaseException | None = None

    def dispatch(
        self,
        events: Any,
        start: Callable[[Attempt], None],
        log: Callable[[int, str, BaseException | None], None],
        on_failure: Callable[[FailedAttempt], None],
    ) -> None:
        for kind, id, detail in events:
            if kind == "job":
                index, row, job_id, group = detail
                route = self._routes[index]
                job = GroupRecord(row) if job_id is None else self._job(row, job_id, self._connection, route.where)
                attempt = self._attempts[id] = Attempt(id, route, job, group)
                start(attempt)
            elif kind == "failed":
                failure = _failed(self._attempts.pop(id, None), detail)
                self._stop_to_raise(failure)
                log(logging.ERROR if failure.fate == "dead" else logging.WARNING, detail["message"], failure.error)
                on_failure(failure)
            elif kind == "stuck":
                log(logging.ERROR, detail, None)
            elif kind == "warning":
                log(logging.WARNING, detail, None)
            elif kind == "stopping" and (running := self._attempts.get(id)):
                running.job.is_stopping = True
            elif kind == "cancel" and (cancelled := self._attempts.get(id)):
                cancelled.cancel()
                if not detail:
                    # Only an attempt whose time is up is reported as failed.
                    del self._attempts[id]

    def enter(self, attempt: Attempt) -> None:
        if is_tracing():
            with errors_logged("tracing"):
                where = {**attempt.route.where, "group": attempt.group}
                attempt.span = enter_span(where, attempt.job, new_trace=bool(self._args.get("new_trace")))

    def start(self, attempt: Attempt) -> None:
        """Starts the time limit, or raises if the job has already been given back."""
        if attempt.job.is_cancelled:
            raise asyncio.CancelledError
        if self._has_limit:
            self.handle.tell("start", {"id": attempt.id})

    def finish(self, attempt: Attempt, result: Args) -> None:
        attempt.task = None
        self._attempts.pop(attempt.id, None)
        self.handle.tell("done", {"id": attempt.id, "keeps_slot": True, **result})

    def fail(self, attempt: Attempt, error: BaseException) -> None:
        attempt.task, attempt.error = None, error
        self.handle.tell("done", {"id": attempt.id, "keeps_slot": True, **answer_for(error)})

    def leave(self, attempt: Attempt) -> None:
        if attempt.span is not None:
            with errors_logged("tracing"):
                end_span(attempt.span, attempt.job, attempt.error)
        self.handle.tell("free", {"id": attempt.id})

    def cancel_all(self) -> None:
        for attempt in list(self._attempts.values()):
            attempt.cancel()

    def raise_error(self) -> None:
        """Raises the error that ended a run with `raise_errors`."""
        if self._error is not None:
            raise self._error

    def _stop_to_raise(self, failure: FailedAttempt) -> None:
        is_planned = failure.fate == "released" or (failure.fate == "retry" and isinstance(failure.error, Retry))
        if self._args.get("raise_errors") and self._error is None and not is_planned:
            self._error = failure.error
            self.handle.tell("stop", {})


def _failed(attempt: Attempt | None, detail: Args) -> FailedAttempt:
    error = attempt.error if attempt else None
    if detail["is_timeout"]:
        error = TimeoutError(detail["reason"])
        if attempt:
            attempt.cancel()
    elif error is None:
        error = FelixError(detail["reason"])
        error.code = "not_acknowledged"
    job = attempt.job if attempt else GroupRecord(detail["record"])
    return FailedAttempt(detail["stream"], detail["group"], job, error, detail["fate"], detail["retry_in"])
