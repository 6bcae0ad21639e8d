"""Fixtures that several tests of clusters share."""

import pytest

from cluster.disks import DISK_MIB, small_disk


@pytest.fixture
def backup(tmp_path):
    """A place for a backup. It does not exist yet."""
    return tmp_path / "backup"


@pytest.fixture
def small_single(start, tmp_path):
    """One broker that shares a small disk with its control plane."""
    (tmp_path / "node").mkdir()
    with small_disk(tmp_path / "node", DISK_MIB):
        yield start(1)
