"""A pytest plugin that appends each test's wall time, CPU time and outcome to the file in $FELIX_TIMES."""

import contextlib
import os
import time
from pathlib import Path

import pytest

FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    began, cpu_before = time.monotonic(), cpu_seconds(os.getpid())
    try:
        return (yield)
    finally:
        # The sum falls when a process is killed before it has waited for its children.
        wall, cpu = time.monotonic() - began, max(cpu_seconds(os.getpid()) - cpu_before, 0)
        # xdist appends the name of the test's group to its id.
        name = item.nodeid.removesuffix("".join(f"@{mark.args[0]}" for mark in item.iter_markers("xdist_group")))
        if file := os.environ.get("FELIX_TIMES"):
            step = os.environ.get("FELIX_STEP", "")
            with open(file, "a") as times:
                times.write(f"{wall:.2f}\t{cpu:.2f}\t{int(FAILED in item.stash)}\t{step}\t{name}\n")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        item.stash[FAILED] = True
    return report


def cpu_seconds(pid):
    """The CPU time of a process and of all its descendants, running or ended."""
    total = 0
    # A process may end meanwhile.
    with contextlib.suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        total = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            with contextlib.suppress(OSError):
                total += sum(cpu_seconds(child) for child in children.read_text().split())
    return total
