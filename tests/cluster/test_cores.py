"""A broker with many cores spreads its work over threads, sockets and connections."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from rig.waiting import until

CORES, SOCKETS = 16, 4
SHARDS, VALUE_BYTES = 48, 20_000


def sockets(broker, *options):
    """A line for each socket of the broker's process that `ss` selects."""
    listing = subprocess.check_output(["ss", "--no-header", "--oneline", "-np", *options], text=True)
    return [line for line in listing.splitlines() if f"pid={broker.process.pid}," in line]


def bytes_sent(cluster, sender, receiver):
    """The bytes sent on each connection that one broker has dialled to another."""
    lines = sockets(cluster.brokers[sender], "-ti", "dport", f":{cluster.peer_port(receiver)}")
    return [int(sent) for line in lines for sent in re.findall(r"bytes_sent:(\d+)", line)]


@pytest.mark.skipif(not shutil.which("ss"), reason="listing sockets needs ss")
def test_three_brokers_with_many_cores_spread_their_work_and_survive_a_kill(start):
    cluster = start(3, variables={"TOKIO_WORKER_THREADS": str(CORES)})
    broker = cluster.brokers["dev"]
    threads = [name.read_text() for name in Path(f"/proc/{broker.process.pid}/task").glob("*/comm")]
    assert sum(bool(re.match(r"journal-\d", name)) for name in threads) >= CORES
    assert len(sockets(broker, "-ul", "sport", f":{broker.address.rpartition(':')[2]}")) == SOCKETS

    cluster.run("cache", "create", "wide", "--shards", str(SHARDS), "--replication", "3")
    cluster.await_shards()
    value = "x" * VALUE_BYTES
    keys = []

    def put():
        keys.append(f"key-{len(keys)}")
        # Each command is a new client, which the kernel may send to any of the broker's sockets.
        cluster.run("cache", "put", "wide", keys[-1], value, *cluster.via("dev"))

    def are_lanes_used():
        put()
        links = [bytes_sent(cluster, "dev", other) for other in cluster.others("dev")]
        return all(sum(sent > VALUE_BYTES for sent in link) >= 3 for link in links)

    until(are_lanes_used, "records on several connections to each peer")

    cluster.kill("dev-2")
    cluster.start("dev-2")
    cluster.await_shards()
    cluster.kill("dev-3")
    put()
    for key in keys:
        assert cluster.run("cache", "get", "wide", key, *cluster.via("dev-2")).strip() == value
