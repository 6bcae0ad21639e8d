"""These tests drive our servers with the published package `felix-client`, unmodified, from PyPI.

Under tests/clients/with-our-package they drive our own package, which must pass them too.
"""

import pytest

from clients import packages
from rig.cluster import Cluster
from rig.separate import SeparatePrograms

packages.check_imported(ours=bool(packages.OUR_PACKAGE))


@pytest.fixture(scope="session")
def dev_node(tmp_path_factory):
    """One broker for this folder alone, because its tests add tenants and roles, and use the default namespace."""
    with Cluster(tmp_path_factory.mktemp("published"), 1) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def separate_programs(tmp_path_factory):
    with SeparatePrograms(tmp_path_factory.mktemp("published-separate")) as programs:
        yield programs


@pytest.fixture
def node(request):
    return request.getfixturevalue(getattr(request, "param", "dev_node"))
