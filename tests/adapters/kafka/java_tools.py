"""What the tests of Kafka's own programs share."""

from __future__ import annotations

import pathlib
from collections.abc import Callable

from rig.waiting import until


def at(node) -> tuple[str, str]:
    return ("--bootstrap-server", node.kafka_bootstrap)


def expect(condition: Callable[[], object], output: pathlib.Path):
    """Like `until`, but a failure shows the end of a program's output."""
    try:
        return until(condition, seconds=300)
    except AssertionError as error:
        raise AssertionError(output.read_text(errors="replace")[-6000:]) from error
