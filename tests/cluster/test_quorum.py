"""What clients are told while a shard's leader has no majority."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import felix
import pytest

from rig.cluster import USUAL
from rig.kafka.protocol import Partition, batch
from rig.kafka.wire import Wire
from rig.waiting import PATIENCE, until

REQUEST_TIMED_OUT = 7
# Exit statuses of felixctl.
UNAVAILABLE, OUTCOME_UNKNOWN = 5, 6


def test_every_request_that_waits_in_vain_for_a_majority_gets_quorum_timeout(start):
    """Each request has its own shard, because the first timeout ends a leadership."""
    cluster = start(3, failure_timeout=USUAL)
    leader, ready = next(iter(cluster.brokers)), cluster.ready
    scope = ready["tenant"], ready["namespace"]
    streams = ["publish", "commit", "state", "seek", "purge", "schedule", "kafka"]
    caches = ["put", "delete", "add", "once", "sum"]
    for kind, names, flags in (("stream", streams, []), ("cache", caches, ["--cache"])):
        for name in names:
            cluster.run(kind, "create", name, "--replication", "3")
            if cluster.json("shard", "info", name, *flags)["leader"] != leader:
                cluster.run("shard", "move", name, *flags, "--to", leader, "--wait")
    for name in streams:
        cluster.run("pub", name, "first")
        cluster.run("group", "create", name, "workers", "--at", "earliest")
    for name in caches:
        cluster.run("cache", "put", name, "key", "old")
    credentials = {key: ready[key] for key in ("token", "server_name", "ca_file")}

    def connect():
        # On a busy machine, the 41 logins of the published client's first connection can exceed its limit of 10 s.
        with contextlib.suppress(felix.ConnectionError):
            return felix.Client([cluster.brokers[leader].address], tenant_id=scope[0], **credentials)

    client = until(connect, "the published client to connect")

    def published_client(call, *arguments):
        with pytest.raises(felix.OutcomeUnknownError) as caught:
            call(*scope, *arguments)
        assert caught.value.code == "quorum_timeout", call

    def felixctl(line, status=OUTCOME_UNKNOWN):
        refused = cluster.attempt(*line.split(), *cluster.via(leader), timeout="20s")
        assert refused.returncode == status and "quorum_timeout" in refused.stderr, refused

    def produce(wire):
        assert Partition(wire, "kafka").produce(batch([(1, b"value")]))["error"] == REQUEST_TIMED_OUT

    with Wire(cluster.brokers[leader]) as wire, ThreadPoolExecutor(16) as pool, contextlib.ExitStack() as paused:
        wire.socket.settimeout(PATIENCE)
        for follower in cluster.others(leader):
            paused.enter_context(cluster.fault("pause", follower))
        requests = [
            pool.submit(felixctl, "pub publish second"),
            pool.submit(felixctl, "commit commit order paid --put status=paid"),
            pool.submit(felixctl, "group seek seek workers --to latest --yes"),
            # The client repeats these until its time is up, and still reports the first answer.
            pool.submit(felixctl, "cache put put key new"),
            pool.submit(felixctl, "stream purge purge --yes"),
            pool.submit(felixctl, "pub schedule later --in 1h"),
            pool.submit(felixctl, "counter add once key 1 --once order-7"),
            pool.submit(felixctl, "counter get sum key", UNAVAILABLE),
            pool.submit(published_client, client.cache_delete, "delete", "key"),
            pool.submit(published_client, client.counter_add, "add", "key", 1),
            pool.submit(published_client, client.state_get, "state", b"order", "status"),
            pool.submit(produce, wire),
        ]
        for request in requests:
            request.result()

    until(lambda: cluster.attempt("pub", "publish", "third", "--idempotent").returncode == 0, "writes to resume")
