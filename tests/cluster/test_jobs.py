"""Pausing groups, and listing, retrying and cancelling their jobs with felixctl."""

import json

from rig.cluster import USUAL
from rig.waiting import until

CONFLICT = 7
FAILING = "printf 'mail server down\\n  at send\\n' >&2; exit 1"


def add(cluster, stream, *values, shard=0):
    """Publishes jobs, and returns their addresses. A new leader takes an offset, so they cannot be foreseen."""
    cluster.publish(stream, [json.dumps({"value": it, "shard": shard}) for it in values], "--ndjson", "--keep-shards")
    records = map(json.loads, cluster.read(stream, "--shard", shard, "--json"))
    return [f"{shard}/{it['offset']}" for it in records if it["value"] in values]


def first_claim(job):
    return f"{job.partition('/')[2]}:1"


def poll(cluster, stream, *options):
    """The values that a poll of the group `g` gets."""
    return cluster.run("group", "poll", stream, "g", "--max", 9, "--visibility", "1h", *options).split()


def fail_one(cluster, stream):
    cluster.run("group", "consume", stream, "g", "--count", 1, "--delay", "1h", "--exec", FAILING)


def listed(cluster, stream, state, *options):
    return cluster.json("group", "jobs", state, stream, "g", *options)["items"]


def status(cluster, stream, job):
    return cluster.json("group", "jobs", "status", stream, "g", job)


def refusal(cluster, *arguments):
    """The exit status and the code of a command that fails."""
    done = cluster.attempt(*arguments, "--json", timeout="60s")
    return done.returncode, json.loads(done.stderr.splitlines()[-1])["code"]


def paused(cluster, *command):
    return [row["paused"] for row in cluster.json("group", *command)["items"]]


def test_a_paused_group_hands_out_no_job_but_lets_running_ones_finish(shared):
    stream = shared.create_stream(shards=2)
    (first,) = add(shared, stream, "first", shard=1)
    assert poll(shared, stream, "--shard", 1, "--wait", "30s") == ["first"]
    shared.run("group", "pause", stream, "g")
    assert paused(shared, "describe", stream, "g") == paused(shared, "ls", stream) == [True, True]

    (second,) = add(shared, stream, "second", shard=1)
    assert poll(shared, stream, "--shard", 1) == []
    shared.run("group", "extend", stream, "g", first_claim(first), "--shard", 1)
    shared.run("group", "ack", stream, "g", first_claim(first), "--shard", 1)
    assert [status(shared, stream, job)["state"] for job in (first, second)] == ["done", "waiting"]

    shared.run("group", "resume", stream, "g")
    assert paused(shared, "describe", stream, "g") == [False, False]
    assert poll(shared, stream, "--shard", 1, "--wait", "30s") == ["second"]


def test_running_jobs_are_listed_in_pages_across_shards(shared):
    stream = shared.create_stream(shards=3)
    jobs = []
    for shard in (0, 2):
        jobs += add(shared, stream, "a", "b", shard=shard)
        assert poll(shared, stream, "--shard", shard, "--consumer", f"worker-{shard}", "--wait", "30s") == ["a", "b"]
    first = listed(shared, stream, "running", "--limit", 3)
    rest = listed(shared, stream, "running", "--after", first[-1]["job"])
    assert [job["job"] for job in first] == jobs[:3]
    assert [(job["job"], job["worker"], job["attempts"]) for job in rest] == [(jobs[3], "worker-2", 1)]
    assert rest[0]["started_at_ms"] >= first[0]["started_at_ms"] > 0


def test_a_failed_job_shows_its_error_and_can_be_retried_now(shared):
    stream = shared.create_stream()
    a, b = add(shared, stream, "a", "b")
    fail_one(shared, stream)
    fail_one(shared, stream)
    job, _ = listed(shared, stream, "retrying")
    assert job["attempts"] == 1 and job["next_try_at_ms"] and "mail server down" in job["error"]
    assert "at send" in shared.run("group", "jobs", "status", stream, "g", a)

    shared.run("group", "jobs", "retry", stream, "g", b)
    assert poll(shared, stream, "--wait", "30s") == ["b"]
    assert refusal(shared, "group", "jobs", "retry", stream, "g", b) == (CONFLICT, "wrong_job_state")
    shared.run("group", "jobs", "retry", stream, "g", "--all")
    assert poll(shared, stream, "--wait", "30s") == ["a"]


def test_a_cancelled_job_never_runs_and_its_workers_answer_is_stale(shared):
    stream = shared.create_stream()
    (running,) = add(shared, stream, "running")
    assert poll(shared, stream, "--wait", "30s") == ["running"]
    waiting, kept = add(shared, stream, "waiting", "kept")
    shared.run("group", "jobs", "cancel", stream, "g", running, waiting)
    for verb in ("extend", "ack"):
        assert refusal(shared, "group", verb, stream, "g", first_claim(running)) == (CONFLICT, "stale_claim")
    assert poll(shared, stream, "--wait", "30s", "--ack") == ["kept"]
    assert [status(shared, stream, job)["state"] for job in (running, waiting, kept)] == ["cancelled", "cancelled", "done"]
    assert refusal(shared, "group", "jobs", "cancel", stream, "g", kept) == (CONFLICT, "wrong_job_state")


def test_a_misspelt_group_or_job_is_refused_and_changes_nothing(shared):
    stream = shared.create_stream()
    (job,) = add(shared, stream, "a")
    next_job = f"0/{int(job[2:]) + 1}"
    shared.run("group", "create", stream, "g")
    assert refusal(shared, "group", "pause", stream, "gg") == (3, "not_found")
    assert refusal(shared, "group", "jobs", "cancel", stream, "g", job, "5/0") == (3, "no_such_job")
    assert refusal(shared, "group", "jobs", "cancel", stream, "g", next_job) == (3, "no_such_job")
    assert shared.attempt("group", "jobs", "cancel", stream, "g", "0").returncode == 2
    shared.publish(stream, ["b"])
    assert paused(shared, "ls", stream) == [False]
    assert poll(shared, stream, "--wait", "30s") == ["a", "b"]


def test_a_consumer_may_look_at_its_jobs_but_only_a_manager_may_change_them(shared):
    stream = shared.create_stream()
    (job,) = add(shared, stream, "a")
    fail_one(shared, stream)
    reads = [("jobs", "retrying", stream, "g"), ("jobs", "status", stream, "g", job), ("describe", stream, "g")]
    changes = [("pause", stream, "g"), ("resume", stream, "g")]
    changes += [("jobs", verb, stream, "g", job) for verb in ("retry", "cancel")]

    def token(action, group):
        return "--token", shared.mint([f"{action}:group:{shared.tenant}/{shared.namespace}/{stream}/{group}"])

    stranger, consumer, manager = token("group.manage", "h"), token("group.consume", "g"), token("group.manage", "g")
    for commands, refused, allowed in ((reads, stranger, consumer), (changes, consumer, manager)):
        for command in commands:
            assert refusal(shared, "group", *command, *refused) == (4, "forbidden"), command
            shared.run("group", *command, *allowed)


def test_a_scheduled_job_can_be_run_now_on_any_shard(shared):
    stream = shared.create_stream(shards=3)
    keys = ["ann", "bob", "eve"]
    jobs = [shared.json("pub", stream, key, "--key", key, "--in", "1h")["items"][0] for key in keys]
    assert any(job["shard"] > 0 for job in jobs)
    for job in jobs:
        shared.run("schedule", "run", stream, job["id"])
    until(lambda: sorted(shared.read(stream)) == keys, "the jobs")
    until(lambda: shared.attempt("schedule", "run", stream, jobs[0]["id"]).returncode == 3, "the id to be unknown")


def test_a_pause_an_error_a_cancellation_and_the_counts_outlive_their_leader(start):
    cluster = start(3, failure_timeout=USUAL)
    stream = cluster.create_stream()
    failed, cancelled, _ = add(cluster, stream, "failed", "cancelled", "kept")
    fail_one(cluster, stream)
    cluster.run("group", "jobs", "cancel", stream, "g", cancelled)
    cluster.run("group", "pause", stream, "g")
    error = status(cluster, stream, failed)["error"]
    (hour,) = listed(cluster, stream, "counts")
    assert (hour["done"], hour["retried"], hour["dead"]) == (0, 1, 0)

    with cluster.fault("kill", cluster.leader(stream)):
        assert paused(cluster, "describe", stream, "g") == [True]
        assert listed(cluster, stream, "counts") == [hour]
        assert poll(cluster, stream) == []
        assert [job["error"] for job in listed(cluster, stream, "retrying")] == [error]
        assert status(cluster, stream, cancelled)["state"] == "cancelled"
        cluster.run("group", "resume", stream, "g")
        assert poll(cluster, stream, "--wait", "30s") == ["kept"]


def test_every_dead_letter_keeps_its_record_however_large_they_are_together(shared_single):
    stream, count = shared_single.create_stream(), 70
    shared_single.publish(stream, ["x" * 1_000_000] * (count - 1) + ["last" * 250_000])
    shared_single.run("group", "policy", stream, "g", "--attempts", 1)
    shared_single.run("group", "consume", stream, "g", "--count", count, "--exec", "cat >/dev/null; exit 1")
    shared_single.run("stream", "purge", stream, "--yes")
    (letter,) = shared_single.json("group", "dead-letters", "ls", stream, "g", "--value", "lastlast")["items"]
    shared_single.run("group", "dead-letters", "redrive", stream, "g", "--shard", 0, "--offset", letter["offset"])
    assert poll(shared_single, stream, "--wait", "30s") == ["last" * 250_000]
