"""How a handler fails a job, and how the worker reports it."""

from __future__ import annotations

import itertools
import os
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Literal

from ._arguments import Duration, seconds
from ._calls import Args
from ._records import GroupRecord

_DELAY_MAX = timedelta(hours=12)
# A dead letter has room for about this much.
_FRAMES_MAX, _CAUSES_MAX, _SUMMARY_CHARACTERS_MAX = 20, 20, 1000
_PACKAGE = os.path.dirname(__file__)


class Reject(Exception):
    """Raise it in a handler to give up on the job, which becomes a dead letter. The message is stored as the reason."""


class Retry(Exception):
    """Raise it in a handler to run the job again `after` some seconds, instead of after the retry policy's delay.

    The attempt counts as failed. If it was the last one allowed, the job becomes a dead letter. But once
    `job.is_stopping` is true, `after=0` gives the job back without counting the attempt.
    """

    after: float | None = None
    """The delay in seconds, at most 12 hours. With None, the retry policy decides."""

    def __init__(self, reason: str = "the handler asked for a retry", *, after: Duration | None = None):
        if not isinstance(reason, str):
            raise TypeError("reason must be a string; for a delay, write Retry(after=…)")
        if after is not None:
            self.after = seconds(after, "after")
            if not 0 <= self.after <= _DELAY_MAX.total_seconds():
                raise ValueError("after must be between 0 and 12 hours; to wait longer, schedule a new job")
        super().__init__(reason)


@dataclass(frozen=True)
class FailedAttempt:
    """Describes a failed attempt at a job. A worker passes it to its `on_failure` function."""

    stream: str
    """The stream or queue that the job came from."""
    group: str
    """The consumer group that delivered the job."""
    job: GroupRecord
    """The job that failed."""
    error: BaseException
    """What the handler raised, or a `TimeoutError` after the time limit."""
    fate: Literal["retry", "dead", "released", "settled", "unknown"]
    """What happens to the job now.

    * `retry`: it runs again after `retry_in` seconds.
    * `dead`: it is a dead letter.
    * `released`: it runs again, and this attempt does not count. Its transaction kept conflicting or met a quota, or
      its handler gave it back while the worker was stopping.
    * `settled`: the handler had called `ack`, `nack` or `set_aside` before it failed.
    * `unknown`: the broker did not accept the outcome, so the job may run again.
    """
    retry_in: float | None
    """The seconds until the next attempt, if the fate is `retry`."""


def answer_for(error: BaseException) -> Args:
    """Describes a handler's exception to the native library."""
    errors = [_described(it) for it in itertools.islice(_chain(error), _CAUSES_MAX)]
    after = error.after if isinstance(error, Retry) else None
    return {"errors": errors, "reject": isinstance(error, Reject), "retry_after": after}


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__ if error.__suppress_context__ else error.__context__


def _described(error: BaseException) -> Args:
    try:
        message = str(error)
    except Exception:
        message = "(its __str__ failed)"
    if isinstance(error, (Reject, Retry)):
        return {"summary": _encodable(message or type(error).__name__)}
    frames = [
        _encodable(f"{frame.f_code.co_name} ({os.path.basename(frame.f_code.co_filename)}:{line})")
        for frame, line in traceback.walk_tb(error.__traceback__)
        if os.path.dirname(frame.f_code.co_filename) != _PACKAGE
    ]
    return {"summary": _encodable(f"{type(error).__name__}: {message}"), "frames": frames[::-1][:_FRAMES_MAX]}


def _encodable(text: str) -> str:
    return text[:_SUMMARY_CHARACTERS_MAX].encode(errors="replace").decode()
