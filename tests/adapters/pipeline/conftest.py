"""The servers of the pipelines' tests. `servers.on` and `servers.between` choose among them."""

import os
import subprocess

import pytest

from rig.cluster import USUAL
from rig.kafka import apache as apache_kafka


@pytest.fixture
def server(request):
    return request.getfixturevalue(getattr(request, "param", "shared"))


@pytest.fixture
def far(request, server):
    """The server that a pipeline writes to."""
    return request.getfixturevalue(request.param) if getattr(request, "param", None) else server


@pytest.fixture
def cluster(cluster):
    """Clients enter at the last broker, as they do in `shared`."""
    return cluster.through("dev-3")


@pytest.fixture
def failing_over(start):
    """Three brokers that replace a dead leader as fast as users see it."""
    return start(3, failure_timeout=USUAL).through("dev-3")


@pytest.fixture(scope="module")
def own_apache():
    """Apache Kafka for tests that freeze it, or that need a topic with a fixed name."""
    with apache_kafka.start() as broker:
        broker.pid = int(subprocess.check_output(["pgrep", "--newest", "-P", str(os.getpid()), "-x", "java"]))
        yield broker
