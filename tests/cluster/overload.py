#!/usr/bin/env python3
"""Gives three brokers more shards than they can take over in time, and checks that they get there without giving up."""

import argparse
import contextlib
import os
import sys
import tempfile
from pathlib import Path

from brokers import Cluster, until

SHARDS_PER_STREAM = 1000


def test_starved_brokers_stay_live_and_serve_every_shard(cluster: Cluster, streams: int) -> None:
    def unserved(names):
        return max(0, streams * SHARDS_PER_STREAM - sum(int(cluster.metric(name, "shards_open")) for name in names))

    rival = cluster.spawn("rival", ["-c", "while True: pass"], program=sys.executable)
    for process in (rival, *cluster.brokers.values()):
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), {min(os.sched_getaffinity(0))})
    log = cluster.home / "control-plane.log"
    downs = log.read_text().count("a broker is down")
    for stream in range(streams):
        cluster.run("stream", "create", f"s{stream}", "--shards", str(SHARDS_PER_STREAM))
    until(lambda: unserved(cluster.nodes), "the shards to open")
    victim, *survivors = cluster.nodes
    cluster.brokers[victim].kill()
    until(lambda: unserved(survivors), "the failover")
    assert log.read_text().count("a broker is down") == downs + 1, log.read_text()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--thousands", type=int, default=2)
    options = parser.parse_args()
    with contextlib.ExitStack() as cleanup:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        cluster = Cluster(options.programs.resolve(), home, cleanup)
        test_starved_brokers_stay_live_and_serve_every_shard(cluster, options.thousands)
    print("1 passed, 0 failed")
