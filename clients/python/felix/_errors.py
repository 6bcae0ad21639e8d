"""The exceptions, one class for each kind of error."""

from __future__ import annotations

from typing import Any, Literal

RetryClass = Literal["retry", "retry_after", "redirect", "outcome_unknown", "fatal"]
"""Whether a failed call can be repeated.

After `retry`, `retry_after` or `redirect`, a later call may succeed. After `outcome_unknown`, the write may have been
applied, so check before you repeat it. After `fatal`, repeating does not help.
"""


class FelixError(Exception):
    """The base class of all errors from Felix. A wrong argument raises `TypeError` or `ValueError` instead."""

    code: str | None = None
    """Identifies the error, as in `not_found`. Test this instead of the message, whose wording may change."""
    retry: RetryClass | None = None
    """Whether trying again can help."""
    detail: dict[str, Any] | None = None
    """Further facts, such as `reason` or `retry_after_ms`."""


class ConnectionError(FelixError):
    """No broker was reached. Nothing was changed."""


class AuthError(FelixError):
    """The token is missing, was refused, or lacks the permission for this call."""


class NotFoundError(FelixError):
    """The namespace, stream or cache does not exist."""


class CursorError(FelixError):
    """The offset to read from is not in the log: it was deleted, is not written yet, or the log was reset."""


class ShardUnavailableError(FelixError):
    """No broker leads the shard right now, as during a failover. Nothing was changed, so try again later."""


class OverloadedError(FelixError):
    """A quota or a queue is full. `detail["retry_after_ms"]` says when to try again."""


class OutcomeUnknownError(FelixError):
    """The broker's answer did not arrive, so the write may or may not have been applied."""


class ConflictError(FelixError):
    """The condition of a write did not hold, or a transaction conflicted with another write. Nothing was changed."""

    @property
    def current_version(self) -> int | None:
        """The key's current version, or None if the key does not exist."""
        return (self.detail or {}).get("current_version")

    @property
    def next_offset(self) -> int | None:
        """The offset that the shard's next record will get, if the condition was `at_offset`."""
        return (self.detail or {}).get("next_offset")


class ClosedError(FelixError, ValueError):
    """The client is closed. It is a `ValueError`, as for a closed file."""


class ForkedError(FelixError, RuntimeError):
    """The object was created before a fork, and works only in the parent process. Create it again in the child."""


class OutOfBoundsError(FelixError):
    """A transaction would have taken a counter below `min` or above `max`. Nothing was changed."""

    @property
    def cache(self) -> str | None:
        """The counter's cache."""
        return (self.detail or {}).get("cache")

    @property
    def key(self) -> str | None:
        """The counter's key."""
        return (self.detail or {}).get("key")


class LockBusyError(FelixError):
    """The lock was still held by another client when the time to `wait` ran out."""


class LockLostError(FelixError):
    """The lock was lost before it was released, so another holder may have worked at the same time."""


class JobFailedError(FelixError):
    """A job will never have a result.

    `code` is `job_dead`, `job_cancelled`, `job_expired` or `job_unknown`. For a job that is done, it is
    `result_missing`, or `result_unusable` if what the handler returned could not be stored.
    """


class CommitError(FelixError):
    """`Client.commit` was given an invalid list of operations, and sent nothing."""


class NotOnOwningShardError(CommitError):
    """An operation passed to `Client.commit` names another stream than the commit's event."""

    index: int
    """The operation's position in the list."""
    stream: str
    """The stream that the operation names."""
    owner: str
    """The stream of the commit's event."""


class EventCountError(CommitError):
    """The operations passed to `Client.commit` do not contain exactly one event."""

    count: int
    """How many events they contain."""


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
