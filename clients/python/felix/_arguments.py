"""Checks the arguments that Python itself uses. The native library checks those that are passed on."""

from __future__ import annotations

import difflib
import math
import numbers
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, TypeVar, Union

T = TypeVar("T")

if TYPE_CHECKING:
    Duration = float | timedelta
    """A number of seconds, or a `timedelta`."""
else:
    Duration = Union[float, timedelta]  # noqa: UP007 (Python 3.9 has no `|` for types)

# What other clients call our options.
_OUR_NAMES = {
    "host": "brokers",
    "port": "brokers",
    "url": "brokers",
    "bootstrap_servers": "brokers",
    "password": "token",
    "timeout": "request_timeout",
    "socket_timeout": "request_timeout",
}


def seconds(duration: Duration, name: str) -> float:
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, (float, int, numbers.Real)):
        raise TypeError(f"{name} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    if math.isnan(duration):
        raise ValueError(f"{name} must not be NaN")
    return float(duration)


def unix_time(time: datetime, name: str) -> float:
    if time.utcoffset() is None:
        raise ValueError(
            f"{name} has no time zone, so it could be local or UTC; use datetime.now(timezone.utc), "
            "or call astimezone() on a local time"
        )
    return time.timestamp()


def items_of(items: Iterable[T], name: str) -> Iterable[T]:
    """Refuses text, bytes and mappings too, because looping over them would take them apart."""
    if isinstance(items, (str, bytes, bytearray, memoryview, Mapping)) or not (
        isinstance(items, Iterable) or hasattr(items, "__getitem__")
    ):
        raise TypeError(f"{name} must be a list, not {type(items).__name__}")
    return items


def refuse_unknown(given: Iterable[str], known: Collection[str], where: str) -> None:
    for name in given:
        if name not in known:
            similar = difflib.get_close_matches(str(name).lower(), known, n=1)
            meant = _OUR_NAMES.get(name) or next(iter(similar), None)
            advice = f"did you mean {meant!r}?" if meant in known else f"it takes {', '.join(known)}"
            raise TypeError(f"{where} got an unexpected keyword argument {name!r}; {advice}")
