"""Converts the data, progress and results of jobs to and from JSON."""

from __future__ import annotations

import json
from typing import Any


def encoded(value: object, name: str) -> str:
    try:
        return json.dumps(value, allow_nan=False, separators=(",", ":"))
    except (TypeError, ValueError, RecursionError) as error:
        raise TypeError(f"{name} must be convertible to JSON: {error}") from None


def decoded(value: bytes | None) -> Any:
    """A program in Rust may store any bytes. They are returned as they are, unless they are JSON."""
    try:
        return json.loads(value) if value else None
    except ValueError:
        return value
