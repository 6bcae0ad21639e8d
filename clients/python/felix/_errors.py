"""The exceptions, one class for each kind of error."""

from __future__ import annotations

from typing import Any, Literal

RetryClass = Literal["retry", "retry_after", "redirect", "outcome_unknown", "fatal"]


class FelixError(Exception):
    """The base of all errors from Felix."""

    code: str | None = None
    """A stable word, such as `not_found`."""
    retry: RetryClass | None = None
    """Whether trying again can help."""
    detail: dict[str, Any] | None = None
    """Further facts, such as `reason` or `retry_after_ms`."""


class ConnectionError(FelixError):
    """No broker was reached. Nothing was changed."""


class AuthError(FelixError):
    """The token is missing or refused, or lacks the permission."""


class NotFoundError(FelixError):
    """The namespace, stream or cache does not exist."""


class CursorError(FelixError):
    """The offset is outside the log."""


class ShardUnavailableError(FelixError):
    """The shard has no leader right now."""


class OverloadedError(FelixError):
    """A quota or a queue is full. `detail["retry_after_ms"]` says when to try again."""


class OutcomeUnknownError(FelixError):
    """The answer was lost, so the change may or may not have been made."""


class ConflictError(FelixError):
    """The condition of a write did not hold, or a transaction met another. Nothing was changed."""

    @property
    def current_version(self) -> int | None:
        """The version that the key has, or None if it holds nothing."""
        return (self.detail or {}).get("current_version")

    @property
    def next_offset(self) -> int | None:
        """Where the shard ends, if the condition was an offset."""
        return (self.detail or {}).get("next_offset")


class ClosedError(FelixError, ValueError):
    """The client is closed. It is a `ValueError`, as for a closed file."""


class ForkedError(FelixError, RuntimeError):
    """The object belongs to the parent process. Make it again after the fork."""


class OutOfBoundsError(FelixError):
    """A transaction would have taken a counter below `min` or above `max`. Nothing was changed."""


class LockBusyError(FelixError):
    """Another holder had the lock when the wait ended."""


class LockLostError(FelixError):
    """The lock was not held until its release, so another holder may have worked at the same time."""


class JobFailedError(FelixError):
    """A job has no result. `code` is `job_dead`, `job_cancelled`, `job_unknown` or `result_missing`."""


class CommitError(FelixError):
    """A commit was refused before it was sent."""


class NotOnOwningShardError(CommitError):
    """Operation `index` of a commit names `stream`, but the commit belongs to `owner`."""

    index: int
    stream: str
    owner: str


class EventCountError(CommitError):
    """A commit must have one event, but has `count`."""

    count: int


_CLASSES: dict[str, type[FelixError]] = {
    "connection": ConnectionError,
    "auth": AuthError,
    "not_found": NotFoundError,
    "cursor": CursorError,
    "shard_unavailable": ShardUnavailableError,
    "overloaded": OverloadedError,
    "outcome_unknown": OutcomeUnknownError,
    "conflict": ConflictError,
    "closed": ClosedError,
    "forked": ForkedError,
    "out_of_bounds": OutOfBoundsError,
    "lock_busy": LockBusyError,
    "lock_lost": LockLostError,
    "job_failed": JobFailedError,
}


def exception(failure: dict[str, Any]) -> Exception:
    """The exception for a failure of the native library."""
    kind, message = failure["kind"], failure["message"]
    if kind in ("type", "value"):
        return TypeError(message) if kind == "type" else ValueError(message)
    error = _CLASSES.get(kind, FelixError)(message)
    # Programs for felix-client 0.6.2 expect the broker's code for a bad name.
    error.code = "invalid_request" if failure["code"] == "malformed" else failure["code"]
    error.retry, error.detail = failure["retry"], failure["detail"] or None
    return error
