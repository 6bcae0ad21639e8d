"""Puts a gateway in front of the shared clusters."""

import pytest

from adapters.gateway.front import World
from rig.leaders import MOVES


@pytest.fixture(scope="session")
def three_brokers(shared_cluster, tmp_path_factory):
    with shared_cluster.new_namespace() as view, World(tmp_path_factory.mktemp("gateway"), view, MOVES) as world:
        yield world


@pytest.fixture(scope="session")
def one_broker(shared_single_cluster, tmp_path_factory):
    with shared_single_cluster.new_namespace() as view, World(tmp_path_factory.mktemp("gateway"), view) as world:
        yield world


@pytest.fixture
def world(request):
    """The gateway in front of three brokers, unless the test is marked `on_each_size`. Its boards end with the test."""
    world = request.getfixturevalue(getattr(request, "param", "three_brokers"))
    yield world
    world.delete_boards()
