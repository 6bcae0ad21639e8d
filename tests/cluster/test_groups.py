"""Deleting, moving and listing groups, and what a group's shards have in common."""

import json

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

from cluster.test_jobs import CONFLICT, add, fail_one, paused, poll, refusal
from rig.waiting import PATIENCE, until

USAGE, UNAVAILABLE = 2, 5


def consume(cluster, stream, count):
    """The values of the next jobs of the group `g`, which are then finished."""
    return cluster.run("group", "consume", stream, "g", "--count", count, "--exec", "cat; echo").split()


def members(cluster, stream):
    return cluster.json("group", "members", stream, "g")["items"]


@pytest.mark.parametrize(
    ("is_shared", "options"), [("true", ("--exec", "cat; echo")), ("false", ("--ack", "auto"))], ids=["shared", "standby"]
)
def test_a_group_with_workers_is_deleted_only_by_force_and_then_they_stop(shared, is_shared, options):
    stream = shared.create_stream()
    jobs = [str(number) for number in range(20)]
    shared.publish(stream, jobs)
    shared.run("group", "settings", stream, "g", "--shared", is_shared)
    names = [f"{stream}-{number}" for number in range(2)]
    workers = [shared.spawn(name, ["felixctl", "group", "consume", stream, "g", *options]) for name in names]

    def done():
        return sorted(value for name in names for value in shared.output(name))

    until(lambda: done() == sorted(jobs) and len(members(shared, stream)) == 2, "the workers to finish the jobs")
    for broker in shared.brokers:
        assert refusal(shared, "group", "delete", stream, "g", "--yes", *shared.via(broker)) == (CONFLICT, "group_in_use")

    shared.run("group", "delete", stream, "g", "--yes", "--force")
    for name, worker in zip(names, workers, strict=True):
        assert worker.wait(PATIENCE) != 0
        assert "the group was deleted" in shared.log(name)
    assert done() == sorted(jobs)
    assert shared.json("group", "ls", stream)["items"] == []
    assert consume(shared, stream, 1) == ["0"]


def test_the_right_to_manage_a_group_is_enough_to_delete_it_through_any_broker(shared):
    stream = shared.create_stream()
    token = shared.mint([f"group.manage:stream:{shared.tenant}/{shared.namespace}/{stream}"])
    for broker in shared.brokers:
        shared.run("group", "create", stream, "g")
        shared.run("group", "delete", stream, "g", "--shard", 0, "--yes", "--token", token, *shared.via(broker))


def test_a_worker_writes_into_a_pipe_only_if_told_whether_to_acknowledge(shared):
    stream = shared.create_stream()
    shared.publish(stream, ["job"])
    command = "group", "consume", stream, "g", "--count", 1
    assert refusal(shared, *command) == (USAGE, "ack_required")
    assert shared.run(*command, "--ack", "auto") == "job\n"


def test_a_seek_says_which_jobs_it_repeats_and_drops_and_then_does_that(shared):
    stream = shared.create_stream()
    jobs = add(shared, stream, *map(str, range(22)))
    fail_one(shared, stream)
    consume(shared, stream, 20)
    offsets = [job.partition("/")[2] for job in jobs]

    def plan(to):
        (row,) = shared.json("group", "seek", stream, "g", "--to", to, "--dry-run")["items"]
        return row["repeated"], row["restarted"], row["dropped"], row["dropped_jobs"]

    asked = shared.attempt("group", "seek", stream, "g", "--to", offsets[11])
    assert asked.returncode == USAGE
    assert f"repeats 10 finished jobs and drops 1 unfinished job ({jobs[0]})" in asked.stderr
    assert plan(offsets[11]) == (10, 0, 1, [jobs[0]])
    assert plan(offsets[0]) == (20, 1, 0, [])
    assert plan("latest") == (0, 0, 2, [jobs[0], jobs[21]])

    shared.run("group", "seek", stream, "g", "--to", offsets[11], "--yes")
    assert consume(shared, stream, 11) == [str(number) for number in range(11, 22)]
    shared.run("group", "seek", stream, "g", "--to", "latest")


def test_an_offset_moves_no_group_on_a_stream_of_several_shards_without_its_shard(shared):
    stream = shared.create_stream(shards=2)
    add(shared, stream, "a", "b", "c", shard=0)
    add(shared, stream, "d", "e", "f", shard=1)
    consume(shared, stream, 6)

    assert shared.attempt("group", "seek", stream, "g", "--to", 1, "--yes").returncode == USAGE
    assert shared.attempt("group", "create", stream, "other", "--at", 1).returncode == USAGE
    plans = shared.json("group", "seek", stream, "g", "--to", "latest", "--dry-run")["items"]
    assert [row["dropped"] for row in plans] == [0, 0]
    (moved,) = shared.json("group", "seek", stream, "g", "--to", 1, "--shard", 1, "--yes")["items"]
    assert (moved["shard"], moved["offset"]) == (1, 1)


def test_a_shard_that_is_added_gets_the_groups_retry_policy_and_its_pause(shared):
    stream = shared.create_stream()
    shared.run("group", "policy", stream, "g", "--attempts", 1)
    shared.run("group", "pause", stream, "g")
    admin = AdminClient({"bootstrap.servers": shared.kafka_bootstrap})
    topic = shared.topic(stream)
    until(lambda: topic in admin.list_topics(timeout=PATIENCE).topics, "the topic")
    admin.create_partitions([NewPartitions(topic, 2)])[topic].result(PATIENCE)
    for broker in shared.brokers:
        describe = "group", "describe", stream, "g", "--shard", 1, *shared.via(broker)
        until(lambda describe=describe: shared.attempt(*describe).returncode == 0, "the new shard")
    add(shared, stream, "job", shard=1)
    shared.run("group", "settings", stream, "g", "--max-running", 10)
    assert poll(shared, stream, "--shard", 1) == []
    until(lambda: paused(shared, "describe", stream, "g") == [True, True], "the new shard to be paused")
    shared.run("group", "resume", stream, "g")
    fail_one(shared, stream)
    assert [it["value"] for it in shared.json("group", "dead-letters", "ls", stream, "g")["items"]] == ["job"]


def test_a_worker_keeps_the_order_of_a_key_in_a_group_that_is_not_shared(shared):
    stream = shared.create_stream()
    shared.run("group", "settings", stream, "g", "--shared", "false")
    shared.publish(stream, ["first", "second"], "--key", "same")
    shared.publish(stream, ["other"], "--key", "other")
    fail_one(shared, stream)
    assert consume(shared, stream, 1) == ["other"]


def test_a_listing_shows_the_shards_that_answer_and_names_the_others(cluster):
    stream = cluster.create_stream(shards=3, replication_factor=1)
    cluster.run("group", "create", stream, "g")
    leaders = [it["leader"] for it in cluster.assignments(stream)]
    cluster.kill(leaders[0])
    served = [shard for shard, leader in enumerate(leaders) if leader != leaders[0]]

    def listing(*command):
        done = cluster.attempt(*command, "--json", *cluster.via(leaders[served[0]]), timeout="3s")
        assert f"shard 0 of stream {stream} is missing" in done.stderr
        return done.returncode, [it["shard"] for it in json.loads(done.stdout)["items"]]

    assert listing("group", "ls") == (UNAVAILABLE, served)
    assert listing("group", "ls", stream) == (UNAVAILABLE, served)
    assert listing("history", "status", stream) == (UNAVAILABLE, served)
    assert listing("transaction", "ls", "--stream", stream) == (UNAVAILABLE, [])
    streams = cluster.attempt("stream", "ls", "-o", "wide", *cluster.via(leaders[served[0]]), timeout="3s")
    assert stream in streams.stdout and f"size of stream {stream} are missing" in streams.stderr, streams


def lose_first_shard(cluster, name, kind="stream"):
    """Kills the leader of shard 0. Returns the shards that are left, and the options to reach one of their leaders."""
    leaders = [it["leader"] for it in cluster.assignments(name, kind)]
    cluster.kill(leaders[0])
    served = [shard for shard, leader in enumerate(leaders) if leader != leaders[0]]
    return served, cluster.via(leaders[served[0]])


def partial_list(cluster, owner, *command):
    """The rows of a listing that lacks shard 0 of `owner`."""
    done = cluster.attempt(*command, "--json", timeout="3s")
    assert done.returncode == UNAVAILABLE and f"shard 0 of {owner} is missing" in done.stderr, done
    assert "--after" not in done.stderr
    return json.loads(done.stdout)["items"]


def test_jobs_schedules_and_members_are_listed_while_a_shard_is_down(cluster):
    stream = cluster.create_stream(shards=3, replication_factor=1)
    for shard in range(3):
        add(cluster, stream, "done", "running", shard=shard)
        claim = "group", "poll", stream, "g", "--shard", shard, "--max", 1
        cluster.run(*claim, "--ack")
        cluster.run(*claim, "--visibility", "1h")
    later = [cluster.json("pub", stream, "later", "--key", key, "--in", "1h")["items"][0] for key in range(12)]
    assert members(cluster, stream) == []
    served, via = lose_first_shard(cluster, stream)

    def listing(*command):
        return partial_list(cluster, f"stream {stream}", *command, *via)

    running = "group", "jobs", "running", stream, "g"
    assert [it["shard"] for it in listing(*running)] == served
    assert [it["shard"] for it in listing(*running, "--limit", 1)] == served[:1]
    assert sum(it["done"] for it in listing("group", "jobs", "counts", stream, "g")) == len(served)
    assert {it["id"] for it in listing("schedule", "ls", stream)} == {it["id"] for it in later if it["shard"] in served}
    ask = "group", "members", stream, "g", *via
    until(lambda: cluster.attempt(*ask, timeout="3s").returncode == 0, "the members")


@pytest.mark.parametrize(("kind", "write", "ls"), [("cache", "put", "ls-keys"), ("counter", "add", "ls")])
def test_keys_are_listed_in_order_while_a_shard_is_down(cluster, kind, write, ls):
    cache = cluster.create_cache(shards=3, replication_factor=1)
    keys = [f"key-{number:02}" for number in range(20)]
    for key in keys:
        cluster.run(kind, write, cache, key, 1)
    _, via = lose_first_shard(cluster, cache, "cache")

    def listing(*options):
        return [it["key"] for it in partial_list(cluster, f"cache {cache}", kind, ls, cache, *options, *via)]

    found = listing()
    assert found == sorted(found) and set(found) < set(keys) and len(found) > 2
    assert listing("--after", found[0], "--limit", 2) == found[1:3]
