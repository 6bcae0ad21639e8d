"""Tries each row of the table in docs/kafka.md with each client, as its makers publish it.

The rows are methods of the clients in clients/. `-k "java and produces"` selects some cells.
"""

import contextlib
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from adapters.kafka import matrix
from adapters.kafka.clients import rows
from adapters.kafka.clients.logins import Logins
from adapters.kafka.clients.remote import Remote
from adapters.kafka.clients.transactions import Transactions
from rig import secure
from rig.cluster import USUAL, Cluster
from rig.kafka.apache import Broker
from rig.kafka.protocol import Partition
from rig.kafka.wire import Wire
from rig.waiting import until

CRASH, RENEWAL = "survives_a_crash", "renews_its_login"
OVER_TLS = [row for row in rows.ROWS if hasattr(Logins, row) and row != RENEWAL]
TRANSACTIONS = [row for row in rows.ROWS if hasattr(Transactions, row)]
ORDINARY = [row for row in rows.ROWS if row not in (CRASH, RENEWAL, *OVER_TLS)]


def cells(wanted, group=None):
    """Tests of one group run in one process. Unless a group is given, each client has its own."""
    return pytest.mark.parametrize(
        ("name", "row"),
        [
            pytest.param(name, row, marks=pytest.mark.xdist_group(group or f"kafka-matrix-{name}"))
            for name in matrix.CLIENTS
            for row in wanted
            if matrix.is_tried(name, row)
        ],
    )


@pytest.fixture(scope="module")
def client():
    """`with client(name, node)` makes a client. One in another language reuses its program from test to test."""
    idle = {}

    @contextlib.contextmanager
    def make(name, node):
        kind = matrix.load(name).Client
        if not issubclass(kind, Remote):
            yield kind(node)
            return
        made = kind(node, idle.pop(name, None))
        try:
            yield made
        except BaseException:
            # It may still have group members, or owe an answer.
            made.driver.kill()
            raise
        idle[name] = made.driver

    yield make
    for driver in idle.values():
        driver.close()


@pytest.fixture(scope="module")
def crashing(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("crashing"), failure_timeout=USUAL) as cluster:
        yield cluster.through([*cluster.brokers][-1])


@pytest.fixture(scope="module")
def listener():
    with secure.start() as listener:
        yield listener


@cells(ORDINARY)
def test_a_client(shared, client, name, row):
    with client(name, shared) as one:
        getattr(one, row)()


@cells([CRASH], "kafka-matrix-crash")
def test_a_client_during_a_power_cut(crashing, client, name, row):
    with client(name, crashing) as one:
        getattr(one, row)()


@cells(OVER_TLS, "kafka-matrix-tls")
def test_a_client_over_tls(listener, client, name, row):
    with client(name, listener) as one:
        getattr(one, row)()


@pytest.mark.xdist_group("kafka-matrix-tls")
def test_clients_renew_their_logins(listener, client):
    """Each takes over a minute, so they run side by side."""

    def renew(name):
        with client(name, listener) as one:
            one.renews_its_login()

    with ThreadPoolExecutor(len(matrix.CLIENTS)) as pool:
        runs = {name: pool.submit(renew, name) for name in matrix.CLIENTS if matrix.is_tried(name, RENEWAL)}
    if failed := {name: run.exception() for name, run in runs.items() if run.exception()}:
        raise ExceptionGroup(", ".join(failed), [*failed.values()])


@pytest.mark.xdist_group("kafka-matrix-tls")
def test_the_table_in_the_docs_shows_what_is_tried():
    """`tests/python -m adapters.kafka.matrix` rewrites it."""

    def comparable(table):
        # The version of kcat depends on the machine's release of Debian. The others are pinned.
        return re.sub(r"kcat [^|]*", "kcat ", table).splitlines()

    assert comparable(matrix.table_in_the_docs()) == comparable(matrix.table())


class ApacheKafka(Broker):
    def create_topic(self) -> str:
        with Wire(self) as wire:
            partition = Partition(wire, rows.fresh("topic"))
            assert partition.create() == {"error": 0}
            until(lambda: partition.fetch(0)["error"] == 0)
        return partition.topic


@pytest.mark.long
@cells(TRANSACTIONS, "apache")
def test_the_rows_about_transactions_expect_what_apache_kafka_does(apache, client, name, row):
    with client(name, ApacheKafka(apache.kafka_bootstrap)) as one:
        getattr(one, row)()
