"""Runs a test against several kinds of server, and takes a server down."""

import contextlib
import os
import signal

import pytest

from rig import power
from rig.cluster import Cluster


def case(*fixtures, long=False):
    """Servers by the names of their fixtures. The cases that need one Apache Kafka stay in one process."""
    groups = [pytest.mark.xdist_group(name) for name in ("apache", "own_apache") if name in fixtures]
    return pytest.param(*fixtures, marks=groups + [pytest.mark.long] * long, id="-to-".join(filter(None, fixtures)))


def on(*cases):
    """Chooses the fixture `server`."""
    return pytest.mark.parametrize("server", cases, indirect=True)


def between(*cases):
    """Chooses the fixtures `server` and `far`. If `far` is None, one server plays both sides."""
    return pytest.mark.parametrize(("server", "far"), cases, indirect=True)


def down(server):
    """Kills Felix's brokers for the length of a block. Apache Kafka starts slowly, so it is frozen instead."""
    return power.down(server, signal.SIGKILL) if isinstance(server, Cluster) else frozen(server.pid)


@contextlib.contextmanager
def frozen(*pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
