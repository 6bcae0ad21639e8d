"""One stream or cache comes back from a backup into a running cluster."""

import json
import shutil
import time

import pytest

from cluster.backups import publish_history
from cluster.open_transactions import begin, producer_of
from cluster.retention import await_retention
from compat.released_data import CLUSTER, unpack
from rig import faketime
from rig.waiting import PATIENCE, nothing, until

DAY = 86400
USAGE, NOT_FOUND, REFUSED, CONFLICT = 2, 3, 4, 7


def findings(cluster, check):
    items = json.loads(cluster.attempt("doctor", "--json").stdout)["items"]
    return [it["detail"] for it in items if it["check"] == check]


def records(cluster, stream):
    rows = map(json.loads, cluster.read(stream, "--json"))
    return sorted((it["shard"], it["offset"], it["timestamp_ms"], it["value"]) for it in rows)


def await_copies(cluster, name, kind="stream"):
    def few():
        return [it for it in cluster.assignments(name, kind) if len({it["leader"], *it["replicas"]}) < 3]

    until(lambda: nothing(few()), "three copies")
    cluster.await_shards()


def await_schedules(cluster, paused):
    """Returns once a record that was due after those of `paused` has been appended on the same broker."""
    other = cluster.create_stream()
    cluster.make_leader(cluster.leader(paused), other)
    cluster.run("pub", other, "tick", "--in", "1s")
    until(lambda: cluster.read(other), "a scheduled record")


def test_a_deleted_stream_returns_with_its_offsets_settings_groups_and_schedules(cluster, backup):
    cluster.create_stream(name="invoices", shards=2, max_record_bytes=5000)
    cluster.publish("invoices", ["done", "bad"])
    cluster.run("group", "policy", "invoices", "g", "--attempts", 1)
    assert cluster.run("group", "poll", "invoices", "g", "--shard", 0, "--max", 1, "--ack").split() == ["done"]
    cluster.run("group", "consume", "invoices", "g", "--count", 1, "--exec", "exit 1")
    until(lambda: cluster.json("group", "dead-letters", "ls", "invoices", "g")["items"], "the dead letter")
    later = [json.dumps({"value": "next", "shard": shard}) for shard in range(2)]
    cluster.publish("invoices", later, "--ndjson", "--keep-shards")
    cluster.run("schedule", "add", "invoices", "leap-day", "report", "--cron", "30 2 29 2 *")
    before = records(cluster, "invoices")
    cluster.run("cluster", "backup", backup)
    cluster.delete_stream("invoices")

    cluster.run("stream", "restore", "invoices", "--from", backup)

    assert records(cluster, "invoices") == before
    await_copies(cluster, "invoices")
    cluster.stop(cluster.leader("invoices"))
    assert records(cluster, "invoices") == before
    assert cluster.json("stream", "info", "invoices")["max_record_bytes"] == 5000
    assert [it["value"] for it in cluster.json("group", "dead-letters", "ls", "invoices", "g")["items"]] == ["bad"]
    assert cluster.run("group", "poll", "invoices", "g", "--shard", 0, "--wait", "30s").split() == ["next"]
    assert {it["id"] for it in cluster.json("schedule", "ls", "invoices")["items"]} == {"leap-day"}
    cluster.publish("invoices", ["new"])


def test_an_encrypted_incremental_backup_restores_under_other_names_beside_the_originals(cluster, backup):
    key = cluster.home / "backup.key"
    key.write_text("ab" * 32)
    cluster.create_stream(name="invoices")
    cluster.create_cache(name="people", shards=2)
    for value in "first", "second":
        cluster.publish("invoices", [value])
        cluster.run("cache", "put", "people", "ada", value)
        taken = cluster.json("cluster", "backup", backup, "--incremental", "--key-file", key)["location"]
    cluster.publish("invoices", ["third"])
    cluster.run("cache", "put", "people", "ada", "third")

    for kind, name in ("stream", "invoices"), ("cache", "people"):
        refused = cluster.attempt(kind, "restore", name, "--from", taken, "--key-file", key)
        assert refused.returncode == CONFLICT and "already_exists" in refused.stderr, refused
        cluster.run(kind, "restore", name, "--from", taken, "--key-file", key, "--as", "old")
        await_copies(cluster, "old", kind)

    assert (cluster.read("old"), cluster.read("invoices")) == (["first", "second"], ["first", "second", "third"])
    assert [cluster.run("cache", "get", it, "ada").strip() for it in ("old", "people")] == ["second", "third"]


def test_a_backup_of_an_older_release_restores_a_stream_and_a_cache(cluster, backup):
    unpack(CLUSTER.folder / "cluster-backup.tar.gz", backup)
    for kind, name in ("stream", "slow"), ("stream", "jobs"), ("cache", "people"):
        cluster.run(kind, "restore", name, "--from", backup)
    assert cluster.run("state", "get", "slow", "order-42", "status").strip() == "shipped"
    assert [it["value"] for it in cluster.json("group", "dead-letters", "ls", "jobs", "mailer")["items"]] == ["bad"]
    assert json.loads(cluster.run("cache", "get", "people", "ada")) == {"name": "ada"}


def test_clients_cannot_use_a_killed_restore_and_repeating_it_completes_it(cluster, backup):
    cluster.create_stream(name="invoices", shards=3)
    values = [json.dumps({"value": str(shard), "shard": shard}) for shard in range(3)]
    cluster.publish("invoices", values, "--ndjson", "--keep-shards")
    cluster.run("cluster", "backup", backup)
    command = [cluster.felixctl, "stream", "restore", "invoices", "--from", backup, "--as", "copy"]
    # The restore gives each broker one shard, and waits for the one that is frozen.
    with cluster.fault("pause", "dev-3"):
        restore = cluster.spawn("restore", command, cluster.environment)
        until(lambda: cluster.request("GET", "/v1/restores")["items"], "the restore to begin")
        restore.kill()
        restore.wait()

    assert cluster.attempt("read", "copy").returncode == NOT_FOUND
    assert cluster.attempt("pub", "copy", "early").returncode == NOT_FOUND
    assert cluster.attempt("stream", "set", "copy", "--replication", 3).returncode == CONFLICT
    assert "copy" not in producer_of(cluster.kafka_bootstrap, "lister").list_topics(timeout=PATIENCE).topics
    assert "copy" in cluster.run("stream", "ls") and findings(cluster, "restore")
    cluster.run("cluster", "backup", cluster.home / "meanwhile")

    cluster.run(*command[1:])
    assert records(cluster, "copy") == records(cluster, "invoices")
    assert not findings(cluster, "restore")


def test_a_transaction_that_was_open_is_aborted_in_the_copy_and_still_commits_in_the_original(cluster, backup):
    cluster.create_stream(name="invoices")
    producer = producer_of(cluster.kafka_bootstrap, "shop")
    begin(producer, "invoices", [("key", "open")])
    cluster.publish("invoices", ["behind"])
    cluster.run("cluster", "backup", backup)

    cluster.run("stream", "restore", "invoices", "--from", backup, "--as", "copy")

    producer.commit_transaction(PATIENCE)
    until(lambda: cluster.read("invoices") == ["open", "behind"], "the commit")
    assert cluster.read("copy") == ["behind"]


def test_a_stream_from_another_cluster_takes_transactions_from_younger_coordinators(cluster, backup):
    def commit(*values):
        producer = producer_of(cluster.kafka_bootstrap, "shop")
        for value in values:
            begin(producer, "invoices", [("key", value)])
            producer.commit_transaction(PATIENCE)
        until(lambda: cluster.read("invoices")[-1:] == [values[-1]], "the commit")

    cluster.create_stream(name="invoices")
    commit(*"abcdef")
    cluster.run("cluster", "backup", backup)
    cluster.stop_all()
    shutil.rmtree(cluster.data)
    cluster.start_all()

    cluster.run("stream", "restore", "invoices", "--from", backup)

    await_copies(cluster, "invoices")
    cluster.make_leader(cluster.others(cluster.leader("invoices"))[0], "invoices")
    commit("g")
    assert cluster.read("invoices") == list("abcdefg")


def test_a_refused_or_failed_restore_leaves_nothing_behind(cluster, backup):
    publish_history(cluster)
    cluster.create_stream(name="ticks", durable=False)
    cluster.create_stream(name="invoices")
    cluster.run("cluster", "backup", backup)
    rights = "--permission", "backup.create:cluster:*", "--permission", "node.view:cluster:*"
    copier = cluster.run("token", "mint", "--data-dir", cluster.data, "--audience", "felix-controlplane", *rights).strip()

    def refusal(name, *options):
        done = cluster.attempt("stream", "restore", name, "--from", backup, "--as", "copy", *options)
        return done.returncode, done.stderr

    for (status, text), expected, words in (
        (refusal("events"), USAGE, "history"),
        (refusal("ticks"), USAGE, "in-memory"),
        (refusal("invoics"), NOT_FOUND, "`invoices`"),
        (refusal("invoices", "--controlplane-token", copier), REFUSED, "tenant.manage"),
    ):
        assert status == expected and words in text, text
    assert refusal("invoices", "--dry-run")[0] == 0
    parts = json.loads((backup / "cluster-backup.json").read_text())["parts"]
    (backup / next(it["object"] for it in parts if "/invoices/" in it["holds"])).write_bytes(b"damaged")
    assert "damaged_backup" in refusal("invoices")[1]
    assert cluster.attempt("stream", "info", "copy").returncode == NOT_FOUND


@pytest.mark.long
def test_only_the_restored_stream_holds_its_retention_until_the_operator_ends_the_hold(cluster, backup):
    cluster.run("stream", "create", "ledger", "--retention-age", "1d")
    cluster.publish("ledger", ["old"])
    await_retention(cluster, cluster.leader("ledger"))
    cluster.run("cluster", "backup", backup)
    cluster.stop_all()
    clock = faketime.clock_at(time.time() + 2 * DAY)
    cluster.start_all(clock)
    cluster.environment |= clock

    cluster.run("stream", "restore", "ledger", "--from", backup, "--as", "copy")

    until(lambda: cluster.read("ledger") == [], "retention in the original")
    await_retention(cluster, cluster.leader("copy"))
    assert cluster.read("copy") == ["old"]
    cluster.run("cluster", "hold-retention", "--stream", "copy", "--end")
    until(lambda: cluster.read("copy") == [], "retention to resume")


def test_a_dry_run_predicts_retention_and_a_rehearsal_pauses_schedules_until_they_are_resumed(cluster, backup):
    for name, age in ("daily", "1d"), ("monthly", "30d"):
        cluster.run("stream", "create", name, "--retention-age", age)
        cluster.publish(name, ["a", "b"])
    cluster.run("schedule", "add", "daily", "leap-day", "report", "--cron", "30 2 29 2 *")
    cluster.run("cluster", "backup", backup)
    restore = "stream", "restore", "daily", "--from", backup, "--as", "copy"

    def removed(*command):
        return {it["stream"].split("/")[2]: it["removed"] for it in cluster.json(*command, "--dry-run")["retention"]}

    assert removed(*restore) == {"daily": 2}
    assert removed("cluster", "restore", backup, "--data-dir", cluster.home / "new") == {"daily": 2, "monthly": 0}
    cluster.run(*restore, "--pause-schedules")

    def days_held(*options):
        until_ms = cluster.json("cluster", "hold-retention", "--stream", "copy", *options)["until_ms"]
        return round((until_ms / 1000 - time.time()) / DAY)

    assert (days_held(), days_held("--for", "30d")) == (7, 30)
    assert ["copy" in it for it in findings(cluster, "retention hold")] == [True]
    await_copies(cluster, "copy")
    cluster.run("schedule", "run", "copy", "leap-day")
    await_schedules(cluster, "copy")
    assert cluster.read("copy") == ["a", "b"] and findings(cluster, "schedules")
    cluster.run("schedule", "resume", "copy")
    until(lambda: cluster.read("copy") == ["a", "b", "report"], "the scheduled record")


def test_a_rehearsal_of_a_whole_cluster_appends_no_overdue_record_until_schedules_are_resumed(cluster, backup):
    cluster.create_stream(name="reminders")
    cluster.run("pub", "reminders", "overdue", "--in", "1h")
    cluster.run("cluster", "backup", backup)
    cluster.stop_all()
    shutil.rmtree(cluster.data)
    cluster.run("cluster", "restore", backup, "--data-dir", cluster.data, "--pause-schedules")
    clock = faketime.clock_at(time.time() + DAY)
    cluster.start_all(clock)
    cluster.environment |= clock

    await_copies(cluster, "reminders")
    await_schedules(cluster, "reminders")
    assert cluster.read("reminders") == [] and findings(cluster, "schedules")
    cluster.run("schedule", "resume", "--all")
    until(lambda: cluster.read("reminders") == ["overdue"], "the scheduled record")
    assert not findings(cluster, "schedules")


def test_the_dry_run_of_a_single_node_predicts_retention(single, backup):
    single.run("stream", "create", "daily", "--retention-age", "1d")
    single.publish("daily", ["a", "b"])
    single.run("backup", backup)
    printed = single.run("restore", backup, "--data-dir", single.home / "new", "--dry-run")
    assert "would remove 2 of its 2 records" in printed
