"""The fixtures of all system tests. They run the programs in $FELIX_PROGRAMS.

After a failure, the brokers' logs and data stay in the test's temporary directory.
"""

import contextlib
import os
from pathlib import Path

import pytest
from dev_node import Node
from system import System


@pytest.fixture(scope="session")
def programs():
    return Path(os.environ["FELIX_PROGRAMS"]).resolve()


@pytest.fixture
def start(programs, tmp_path):
    """Starts a cluster that ends with the test: `start(brokers=4, disk_mib=48)`."""
    with contextlib.ExitStack() as cleanup:
        yield lambda **options: System(programs, tmp_path, cleanup, **options)


@pytest.fixture
def cluster(start):
    return start()


@pytest.fixture
def node(programs, tmp_path):
    with contextlib.ExitStack() as cleanup:
        yield Node(programs, tmp_path, cleanup)


def pytest_terminal_summary(terminalreporter):
    """Prints the totals in the form that tests/run adds up."""
    passed, failed, errors, skipped = (
        len(terminalreporter.stats.get(outcome, [])) for outcome in ("passed", "failed", "error", "skipped")
    )
    terminalreporter.write_line(f"{passed} passed, {failed + errors} failed, {skipped} skipped")
