"""Gives three brokers more shards than they can take over in time, and checks that they get there all the same."""

import contextlib
import os
import sys
from pathlib import Path

import pytest

from rig.cluster import USUAL
from rig.waiting import nothing, until

STREAMS, SHARDS_PER_STREAM = 2, 1000


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_starved_brokers_stay_live_and_serve_every_shard(start):
    cluster = start(3, failure_timeout=USUAL)

    def unserved(names):
        served = sum(int(cluster.brokers[name].metric("felix_broker_shards_open")) for name in names)
        return max(0, STREAMS * SHARDS_PER_STREAM - served)

    rival = cluster.spawn("rival", [sys.executable, "-c", "while True: pass"])
    for process in (rival, *(broker.process for broker in cluster.brokers.values())):
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), {min(os.sched_getaffinity(0))})
    downs = cluster.log("control-plane").count("a broker is down")
    for stream in range(STREAMS):
        cluster.run("stream", "create", f"s{stream}", "--shards", SHARDS_PER_STREAM)
    until(lambda: nothing(unserved(cluster.brokers)), "the shards to open")
    victim, *survivors = cluster.brokers
    cluster.kill(victim)
    until(lambda: nothing(unserved(survivors)), "the failover")
    assert cluster.log("control-plane").count("a broker is down") == downs + 1
