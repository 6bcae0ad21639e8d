"""Small disks, and ways to fill them."""

import contextlib
import errno
import os
import shutil

import pytest

from rig.namespaces import mounted
from rig.waiting import Pending, nothing, until

MIB = 1 << 20
DISK_MIB = 48


def small_disk(directory, mib):
    """Programs that start during the block see a tmpfs at the directory."""
    return mounted("-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", at=directory)


def move_to_small_disk(cluster, name, mib):
    """Restarts one broker with its directory on a tmpfs."""
    directory, aside = cluster.brokers[name].data, cluster.home / f"{name}.before"
    with cluster.fault("stop", name):
        directory.rename(aside)
        directory.mkdir()
        cluster.cleanup.enter_context(small_disk(directory, mib))
        shutil.copytree(aside, directory, dirs_exist_ok=True)
        shutil.rmtree(aside)


def records(count, first=0):
    return [f"{number}-".ljust(10_000, "x") for number in range(first, first + count)]


def eventually(cluster, *command):
    """Repeats a command until it succeeds, and returns its output."""

    def succeeded():
        result = cluster.attempt(*command)
        return Pending(result.returncode) if result.returncode else result

    return until(succeeded, " ".join(command[:3])).stdout


def fill_with_records(cluster, stream):
    """Publishes more than a disk holds. Returns the records that were stored."""
    sent = records(DISK_MIB * 110)
    result = cluster.attempt("pub", stream, timeout="60s", stdin="\n".join(sent))
    assert "storage_full" in result.stderr, result.stderr
    stored = cluster.read(stream)
    assert len(stored) * 10_000 > DISK_MIB * MIB // 2
    assert stored == sent[: len(stored)]
    return stored


def fill_to_the_last_byte(directory):
    """Acts as another program on the same disk. Returns its file."""
    path = directory / "foreign"
    with open(path, "ab", buffering=0) as file, pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        while True:
            file.write(bytes(MIB))
    return path


def stored_bytes(cluster, name, pattern):
    total = 0
    for path in cluster.brokers[name].data.glob(f"{pattern}@*/0/data/[0-9]*.log"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def wait_until_full(cluster, *names):
    def has_room(name):
        return cluster.brokers[name].metric("felix_storage_free_bytes") > MIB

    until(lambda: nothing([name for name in names if has_room(name)]), "the brokers to notice")
