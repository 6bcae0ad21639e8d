"""A pytest plugin that stops shared servers while no test uses them. The next test that asks starts them again.

An idle cluster of unoptimised servers takes about a seventh of a core, and each of xdist's processes has its own.
"""

import time

import pytest

SERVERS = {"shared_cluster", "shared_single_cluster", "dev_node", "separate_programs"}
IDLE_SECONDS = 30

last_used = {}


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item, nextitem):
    # Unlike `fixturenames`, this has the fixtures that were requested while the test ran.
    used = [it for it in item._request._fixture_defs.values() if it.argname in SERVERS]
    result = yield
    last_used.update(dict.fromkeys(used, time.monotonic()))
    # A module's fixtures may depend on the servers until its last test.
    if nextitem and nextitem.path != item.path:
        for fixture in [it for it, at in last_used.items() if time.monotonic() - at > IDLE_SECONDS]:
            del last_used[fixture]
            fixture.finish(item._request)
    return result
