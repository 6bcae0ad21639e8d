"""Fixtures for the tests of the Kafka listener."""

import pytest

from rig.cluster import Cluster


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory):
    """Three brokers for the tests of one file, which may restart them and change the tenant. Each leaves them running.

    Clients enter at the last broker.
    """
    with Cluster(tmp_path_factory.mktemp("module"), 3) as cluster:
        yield cluster.through("dev-3")
