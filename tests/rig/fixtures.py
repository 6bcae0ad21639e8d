"""A pytest plugin with the fixtures of all tests.

After a failure, the servers' logs and data stay in the test's temporary directory.
"""

import contextlib
from pathlib import Path

import pytest

from rig.cluster import BROKERS, NEVER, Cluster
from rig.kafka import apache as apache_kafka
from rig.leaders import MOVES, moving_leaders

LOG_LINES_SHOWN = 15


@pytest.fixture
def start(tmp_path):
    """Starts a cluster that ends with the test, for faults or settings of its own: `start(brokers=4, disk_mib=48)`."""
    with contextlib.ExitStack() as cleanup:
        yield lambda brokers=BROKERS, home=tmp_path, **options: cleanup.enter_context(Cluster(home, brokers, **options))


@pytest.fixture
def cluster(start):
    """Three brokers that the test may kill."""
    return start(3)


@pytest.fixture
def single(start):
    """One broker that the test may kill."""
    return start(1)


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("shared"), failure_timeout=NEVER) as cluster:
        with moving_leaders(cluster) if MOVES and BROKERS > 1 else contextlib.nullcontext():
            yield cluster


@pytest.fixture
def shared(shared_cluster):
    """A new namespace on three brokers, for a test that injects no fault and changes nothing outside it.

    Clients enter at the last broker, which coordinates no Kafka group.
    """
    with shared_cluster.through([*shared_cluster.brokers][-1]).new_namespace() as view:
        yield view


@pytest.fixture(scope="session")
def shared_single_cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("shared-single"), 1) as cluster:
        yield cluster


@pytest.fixture
def shared_single(shared_single_cluster):
    """Like `shared`, on a single broker."""
    with shared_single_cluster.through("dev").new_namespace() as view:
        yield view


@pytest.fixture(params=["shared", "shared_single"], ids=["three-brokers", "one-broker"])
def shared_of_each_size(request):
    """Runs the test with `shared`, and again with `shared_single`."""
    return request.getfixturevalue(request.param)


@pytest.fixture(scope="session")
def apache():
    """Apache Kafka, for a test that neither stops it nor needs settings of its own."""
    with apache_kafka.start() as broker:
        yield broker


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Keeps tests that share a server in one of xdist's processes, so that the server starts once."""
    for item in items:
        if item.get_closest_marker("xdist_group"):
            continue
        scopes = {definitions[-1].scope for definitions in item._fixtureinfo.name2fixturedefs.values()}
        if "apache" in item.fixturenames:
            item.add_marker(pytest.mark.xdist_group("apache"))
        elif "module" in scopes:
            item.add_marker(pytest.mark.xdist_group(f"{item.path.parent.name}-{item.path.stem}"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Adds the end of each server's log to a failure's report, because CI keeps no files."""
    report = yield
    if report.failed and call.when != "teardown":
        homes = [getattr(value, "home", None) for value in item.funcargs.values()] + [item.funcargs.get("tmp_path")]
        for log in sorted({log for home in homes if isinstance(home, Path) for log in home.glob("*.log")}):
            if lines := log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]:
                report.sections.append((str(log), "\n".join(line[:300] for line in lines)))
    return report
