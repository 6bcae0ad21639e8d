"""The fixtures of the client packages' tests."""

import pytest

from clients import packages
from clients.dev import Dev
from rig.processes import PROGRAMS

# The tests in python/ import our package, which has the same name as the published one.
# The failover in published/ checks how the broker spreads the published package's records.
collect_ignore = ["published/test_failover.py"] if packages.OUR_PACKAGE else ["python"]


@pytest.fixture
def dev(shared):
    return Dev(shared)


@pytest.fixture(scope="session")
def python(tmp_path_factory):
    """An interpreter that has our Python package."""
    work = tmp_path_factory.mktemp("python-package")
    return packages.install_python(packages.wheel_of_library(PROGRAMS / "libfelix_python.so", work), work / "python")


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    """A folder in which our Node.js package is installed."""
    return packages.install_node(PROGRAMS / "libfelix_node.so", tmp_path_factory.mktemp("node-package") / "node")
