"""Moves the leaders of shards through the control plane's API."""

import contextlib
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

from rig.api import Refused
from rig.waiting import nothing, until

# Whether the shared cluster's leaders move all the time, as in some steps of `tests/run --long`.
MOVES = os.environ.get("FELIX_TEST_MOVES") == "1"


def start_move(cluster, shard, destination):
    """Returns whether the move began. The shard may be moving already, or deleted."""
    body = {key: shard[key] for key in ("tenant_id", "namespace", "stream", "kind", "shard")}
    try:
        cluster.request("POST", "/v1/shard-moves", {**body, "destination": destination})
    except Refused as refused:
        if refused.status not in (404, 409):
            raise
        return False
    return True


def move_leaders(cluster, prefix, to):
    """Returns once the brokers named in `to` lead every shard of the namespace whose name starts with `prefix`."""

    def elsewhere():
        shards = [one for one in cluster.assignments() if one["namespace"] == cluster.namespace]
        shards = [one for one in shards if one["stream"].startswith(prefix)]
        for shard in shards:
            if shard["leader"] not in to:
                start_move(cluster, shard, to[shard["shard"] % len(to)])
        return [one["stream"] for one in shards if one["leader"] not in to or one["state"] != "active"]

    until(lambda: nothing(elsewhere()), f"{prefix} to move to {to}")


@contextlib.contextmanager
def moving_leaders(cluster):
    """Keeps moving replicated shards: those of the internal streams, and of the three newest streams or caches."""
    ended, seen, began = threading.Event(), {}, []

    def move_one():
        by_name = {}
        for shard in cluster.assignments():
            if shard["replicas"]:
                by_name.setdefault((shard["namespace"], shard["kind"], shard["stream"]), []).append(shard)
        seen.update(dict.fromkeys(by_name))
        names = [name for name in seen if name in by_name]
        internal = [name for name in names if name[-1].startswith("_")]
        shard = random.choice(by_name[random.choice([*names[-3:], random.choice(internal or names)])])
        followers = [name for name in shard["replicas"] if name != shard["leader"]]
        return start_move(cluster, shard, random.choice(followers))

    def keep_moving():
        while not ended.wait(0.2):
            began.append(move_one())

    with ThreadPoolExecutor(1) as pool:
        mover = pool.submit(keep_moving)
        try:
            yield
        finally:
            ended.set()
        mover.result()
    assert any(began) or not began, "every move was refused"
