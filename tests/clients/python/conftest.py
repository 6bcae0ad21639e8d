"""These tests import our Python package, so they run under tests/clients/with-our-package."""

import asyncio
import inspect
import os

import felix
import pytest

from clients import packages
from rig.processes import INHERITED

packages.check_imported(ours=True)


@pytest.fixture(autouse=True)
def no_settings_of_the_developer(monkeypatch, tmp_path):
    for name in list(os.environ):
        if name.startswith(("FELIX_", "XDG_")) and not INHERITED.fullmatch(name):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))


@pytest.fixture
def dev(dev, monkeypatch):
    """Lets `felix.connect()` in this process find the test's namespace."""
    for name, value in dev.environment.items():
        monkeypatch.setenv(name, value)
    return dev


@pytest.fixture
def client(dev):
    with felix.connect() as connection:
        yield connection


@pytest.fixture
def stream(dev):
    """One shard, led by another broker than the client's."""
    return dev.cluster.create_stream()


@pytest.fixture
def queue(dev, client):
    """Three shards, led by other brokers than the client's."""
    return client.queue(dev.stream(spread_keyless=True), create=True)


def pytest_pyfunc_call(pyfuncitem):
    """Runs each async test in an event loop of its own."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    asyncio.run(test(**{name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}))
    return True
