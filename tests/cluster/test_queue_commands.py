"""`felixctl queue` in a cluster. The tests on one node are in clients/felixctl/tests/dev/queues.rs."""

import json

from adapters.kafka.clients.rows import fresh

UNAVAILABLE = 5


def test_a_new_queue_of_several_shards_spreads_jobs_that_have_no_key(shared):
    queue = fresh("queue")
    shared.run("queue", "create", queue, "--shards", 3)
    assert shared.json("stream", "info", queue)["spread_keyless"]


def test_queue_ls_counts_the_other_queues_while_a_shard_is_down(start):
    cluster = start(3)
    for name, broker in (("down", "dev-2"), ("up", "dev-3")):
        cluster.run("queue", "create", name, "--replication", 1)
        cluster.make_leader(broker, name)
        cluster.run("queue", "add", name, "job")
    cluster.kill("dev-2")
    listed = cluster.attempt("queue", "ls", "--json", timeout="3s")
    assert listed.returncode == UNAVAILABLE and "shard 0 of stream down" in listed.stderr, listed
    assert {row["queue"]: row["waiting"] for row in json.loads(listed.stdout)["items"]} == {"down": None, "up": 1}
