"""Sets the wall clock of a program with libfaketime.

The library is preloaded directly. The `faketime` command fails if a killed process with the same id left its semaphore.
"""

import time
from pathlib import Path


def preloaded(**settings: str) -> dict[str, str]:
    """The environment that loads the library."""
    libraries = [file for place in ("lib*", "lib/*") for file in Path("/usr").glob(f"{place}/faketime/libfaketimeMT.so.1")]
    assert libraries, "libfaketime is missing; install the package faketime"
    return {"LD_PRELOAD": str(libraries[0]), "FAKETIME_DONT_FAKE_MONOTONIC": "1", **settings}


def clock_at(unix_seconds: float) -> dict[str, str]:
    return preloaded(FAKETIME=f"{unix_seconds - time.time():+.0f}")


def clock_in(file: Path) -> dict[str, str]:
    """A clock that is off by the seconds in `file`, such as `+3600`. The file may change while the program runs."""
    return preloaded(FAKETIME_TIMESTAMP_FILE=str(file), FAKETIME_NO_CACHE="1")


class Clock:
    """A clock that a test sets while programs with its `environment` run. They notice within a second."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self.environment = preloaded(FAKETIME_TIMESTAMP_FILE=str(file), FAKETIME_CACHE_DURATION="1")
        self.set_ahead(0)

    def set_ahead(self, seconds: int) -> None:
        written = self.file.with_suffix(".next")
        written.write_text(f"{seconds:+}")
        written.replace(self.file)
