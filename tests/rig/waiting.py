"""The one way in which tests wait."""

import time
from dataclasses import dataclass

# Far above what anything takes on a busy machine, so that a stall fails instead of hanging.
PATIENCE = 180


@dataclass
class Pending:
    """A false answer that says what is still missing. `until` shows it when it gives up."""

    missing: object

    def __bool__(self):
        return False


def nothing(missing):
    """True if `missing` is empty, zero or None: `until(lambda: nothing(lagging_shards()), "the copies")`."""
    return Pending(missing) if missing else True


def until(condition, what="the condition", seconds=PATIENCE):
    """Returns the first true answer of `condition`.

    Fails once its answer has stayed the same for `seconds`. A `Pending` that changes counts as progress.
    """
    __tracebackhide__ = True
    before, deadline, pause = None, None, 0.02
    while not (answer := condition()):
        if deadline is None or (isinstance(answer, Pending) and answer != before):
            before, deadline = answer, time.monotonic() + seconds
        assert time.monotonic() < deadline, f"waited {seconds} s for {what}: {answer!r}"
        time.sleep(pause)
        # Most conditions hold soon. The others must not take the CPU from the servers.
        pause = min(pause * 1.5, 0.3)
    return answer
