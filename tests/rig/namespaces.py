"""Gives a test a network and mounts of its own. Both need root, and skip the test otherwise."""

import contextlib
import ctypes
import subprocess

import pytest

from rig.ports import own_ports

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
LIBC = ctypes.CDLL(None)


@contextlib.contextmanager
def private_network():
    """During the block, this thread and whatever it starts see only a loopback interface of their own.

    Run the published Python client in a subprocess here: its threads stay in the network of their first use.
    """
    # Other test processes look for the reservation in the usual network.
    own_ports()
    with open("/proc/thread-self/ns/net") as usual:
        if LIBC.unshare(CLONE_NEWNET) != 0:
            pytest.skip("a private network needs root")
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert LIBC.setns(usual.fileno(), CLONE_NEWNET) == 0


@contextlib.contextmanager
def mounted(*options, at):
    """Runs `mount`. Only this process and its later children see the result."""
    if LIBC.unshare(CLONE_NEWNS) != 0:
        pytest.skip("mounting needs root")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", *options, at], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", at], check=True)
