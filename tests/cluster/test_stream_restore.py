"""One stream or cache comes back from a backup into a running cluster."""

import contextlib
import json
import shutil
import time

import confluent_kafka as kafka
import pytest
from confluent_kafka.admin import AdminClient

from cluster import disks
from cluster.backups import history_of
from cluster.disks import MIB
from cluster.open_transactions import begin, producer_of
from cluster.retention import await_retention
from compat.released_data import CLUSTER, unpack
from rig import faketime
from rig.kafka import share
from rig.kafka.wire import Wire
from rig.store_proxy import BUCKET
from rig.stores import s3_mock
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


def consumer_of(cluster, group):
    consumer = kafka.Consumer({"bootstrap.servers": cluster.kafka_bootstrap, "group.id": group, "log_level": 0})
    return cluster.cleanup.enter_context(contextlib.closing(consumer))


def committed(cluster, group, topic):
    return consumer_of(cluster, group).committed([kafka.TopicPartition(topic, 0)], PATIENCE)[0].offset


def commit(cluster, group, topic, offset):
    consumer_of(cluster, group).commit(offsets=[kafka.TopicPartition(topic, 0, offset)], asynchronous=False)


def test_kafka_groups_resume_where_they_were_in_the_backup(cluster, backup):
    for topic in "invoices", "other":
        cluster.create_stream(name=topic)
        cluster.publish(topic, ["a", "b", "c"])
    for group, topic, offset in ("billing", "invoices", 1), ("billing", "other", 1), ("gone", "invoices", 2):
        commit(cluster, group, topic, offset)
    producer = producer_of(cluster.kafka_bootstrap, "open")
    producer.begin_transaction()
    metadata = consumer_of(cluster, "gone").consumer_group_metadata()
    producer.send_offsets_to_transaction([kafka.TopicPartition("invoices", 0, 3)], metadata, PATIENCE)
    with Wire(cluster) as wire:
        share.prepare(wire, "workers", auto_offset_reset="earliest")
        member = share.ShareMember(wire, "workers", "invoices").join()
        assert [it[1] for it in member.take(1)] == [b"a"]
        assert member.acknowledge((0, 0, [share.ACCEPT]), epoch=-1) == {"error": 0, "acknowledged": 0}
        # A group that had not read the stream would now skip all its records.
        share.prepare(wire, "workers", auto_offset_reset="latest")
    cluster.run("cluster", "backup", backup)
    producer.abort_transaction(PATIENCE)
    commit(cluster, "billing", "invoices", 3)
    commit(cluster, "billing", "other", 2)
    # The group goes first, because it would vanish by itself with its only stream.
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap})
    admin.delete_consumer_groups(["gone"])["gone"].result(PATIENCE)
    cluster.delete_stream("invoices")

    restored = cluster.json("stream", "restore", "invoices", "--from", backup)

    assert (restored["kafka_groups"], restored["warnings"]) == (["billing", "gone", "workers"], [])
    await_copies(cluster, "invoices")
    cluster.stop_all()
    cluster.start_all()
    assert [committed(cluster, *it) for it in (("billing", "invoices"), ("billing", "other"), ("gone", "invoices"))] == [1, 2, 2]
    with Wire(cluster) as wire:
        assert [it[1] for it in share.ShareMember(wire, "workers", "invoices").join().take(2)] == [b"b", b"c"]


def with_history(cluster, store):
    """Creates the stream `events`, whose old records have left the disk under its third leader. Returns its values."""
    cluster.run("history", "set", store)
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s")
    for _ in range(2):
        cluster.make_leader(cluster.others(cluster.leader("events"))[0], "events")
    values = list(disks.records(120))
    cluster.publish("events", values)
    until(lambda: nothing(history_of(cluster)["local_start"] < len(values)), "the records to leave the disk")
    return values


def test_a_deleted_stream_returns_from_a_bucket_with_its_encrypted_history_and_goes_on_uploading(start, tmp_path):
    def objects(suffix):
        return [it for it in mock.keys(suffix) if it.startswith("history/")]

    (tmp_path / "key").write_text("ab" * 32)
    with s3_mock() as mock:
        cluster = start(3, variables=mock.environment | {"FELIX_HISTORY_KEY_FILE": str(tmp_path / "key")})
        cluster.environment |= mock.environment
        values = with_history(cluster, f"s3://{BUCKET}/history")
        cluster.run("cluster", "backup", f"s3://{BUCKET}/backup", "--unencrypted")
        cluster.delete_stream("events")
        until(lambda: nothing(objects(".piece")), "the deleted stream's history to go")

        cluster.run("stream", "restore", "events", "--from", f"s3://{BUCKET}/backup")

        assert cluster.read("events") == values
        await_copies(cluster, "events")
        cluster.make_leader(cluster.others(cluster.leader("events"))[0], "events")
        restored = objects(".manifest")
        cluster.publish("events", values)
        until(lambda: nothing(history_of(cluster)["local_start"] < 2 * len(values)), "more uploads")
        until(lambda: nothing(set(restored) & set(objects(".manifest"))), "the restored manifest to be replaced")
        assert cluster.read("events") == values * 2
        cluster.run("history", "verify", "events")


def test_history_that_a_backup_left_out_comes_from_the_store_or_its_loss_must_be_accepted(cluster, backup):
    values = with_history(cluster, cluster.home / "history")
    cluster.run("cluster", "backup", backup, "--without-history")
    restore = "stream", "restore", "events", "--from", backup

    cluster.run(*restore, "--as", "copy")
    cluster.delete_stream("events")
    until(lambda: nothing(list(cluster.home.glob("history/*/*/events@*/*/*"))), "the deleted stream's history to go")
    assert cluster.read("copy") == values

    for options in ["--dry-run"], []:
        assert "history_lost" in cluster.attempt(*restore, *options).stderr
    assert "starts at offset" in cluster.attempt(*restore, "--accept-loss", timeout="60s").stderr
    cluster.publish("events", ["new"])
    assert cluster.read("events") == ["new"]


def test_a_restore_outlasts_a_killed_broker_warns_of_the_quota_and_needs_room(start, backup):
    cluster = start(3, disk_mib=128)
    cluster.create_stream(name="invoices", shards=3)
    values = [json.dumps({"value": str(shard), "shard": shard}) for shard in range(3)]
    cluster.publish("invoices", values, "--ndjson", "--keep-shards")
    cluster.create_stream(name="large")
    cluster.publish("large", ["x" * (MIB // 2)] * 100)
    cluster.run("cluster", "backup", backup)
    cluster.run("quota", "set", "--storage-bytes", MIB, "--stream-retention-bytes", 40 * MIB, "--yes")
    (cut, _) = cluster.json("stream", "restore", "large", "--from", backup, "--as", "copy", "--dry-run")["warnings"]
    assert "stream_retention_bytes" in cut

    full = cluster.attempt("stream", "restore", "large", "--from", backup, "--as", "copy", timeout="60s")
    assert full.returncode == CONFLICT and "no_room" in full.stderr, full
    with cluster.fault("pause", "dev-3"):
        command = "felixctl", "stream", "restore", "invoices", "--from", backup, "--as", "copy"
        restore = cluster.spawn("restore", command, cluster.environment)
        until(lambda: cluster.request("GET", "/v1/restores")["items"], "the restore to begin")
        cluster.brokers["dev-3"].process.kill()
    cluster.kill("dev-3")
    cluster.start("dev-3")

    assert restore.wait(PATIENCE) == 0, cluster.log("restore")
    assert "past its storage quota" in cluster.log("restore")
    assert records(cluster, "copy") == records(cluster, "invoices")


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

    unread = cluster.attempt("read", "copy")
    assert unread.returncode == NOT_FOUND and "did you mean" not in unread.stderr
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
    cluster.create_stream(name="ticks", durable=False)
    cluster.create_stream(name="invoices")
    cluster.run("cluster", "backup", backup)
    rights = "--permission", "backup.create:cluster:*", "--permission", "node.view:cluster:*"
    copier = cluster.run("token", "mint", "--data-dir", cluster.data, "--audience", "felix-controlplane", *rights).strip()

    def refusal(name, *options):
        done = cluster.attempt("stream", "restore", name, "--from", backup, "--as", "copy", *options)
        return done.returncode, done.stderr

    for (status, text), expected, words in (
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
    cluster.run("cluster", "hold-retention", "--stream", "copy", "--end", "--yes")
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
    done = cluster.attempt(*restore, "--pause-schedules", timeout="60s")
    assert done.returncode == 0 and "will run again" in done.stderr, done

    def days_held(*options):
        until_ms = cluster.json("cluster", "hold-retention", "--stream", "copy", *options)["until_ms"]
        return round((until_ms / 1000 - time.time()) / DAY)

    assert (days_held(), days_held("--for", "30d")) == (7, 30)
    assert ["copy" in it for it in findings(cluster, "retention hold")] == [True]
    assert cluster.attempt("cluster", "hold-retention", "--stream", "copy", "--for", 30).returncode == USAGE
    assert "default/copy holds its retention" in cluster.run("cluster", "hold-retention", "--end", "--yes")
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
    done = cluster.attempt("cluster", "restore", backup, "--data-dir", cluster.data, "--pause-schedules", timeout="60s")
    assert done.returncode == 0 and "will run again" in done.stderr, done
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


def test_a_single_node_restores_one_stream_and_one_cache(single, backup):
    single.create_stream(name="invoices", shards=2)
    single.publish("invoices", ["a", "b", "c"])
    single.run("cache", "put", "config", "theme", "dark")
    before = records(single, "invoices")
    single.run("backup", backup)
    single.run("stream", "rm", "invoices", "--yes")

    single.run("stream", "restore", "invoices", "--from", backup)
    single.run("cache", "restore", "config", "--from", backup, "--as", "earlier")
    assert records(single, "invoices") == before
    assert single.run("cache", "get", "earlier", "theme").strip() == "dark"


def test_every_copy_of_a_restored_cache_gives_out_versions_above_the_lost_ones(cluster, backup):
    def put(key):
        cluster.run("cache", "put", "leases", key, "value")
        return cluster.json("cache", "get", "leases", key)["version"]

    cluster.run("cache", "create", "leases", "--replication", 3)
    kept = put("kept")
    cluster.run("cluster", "backup", backup)
    lost = max(put("lost") for _ in range(5))
    cluster.run("cache", "rm", "leases", "--yes")
    cluster.run("cache", "restore", "leases", "--from", backup)
    first = put("first")
    await_copies(cluster, "leases", "cache")

    (shard,) = cluster.assignments("leases", "cache")
    cluster.kill(shard["leader"])
    until(lambda: cluster.attempt("cache", "get", "leases", "kept").returncode == 0, "another leader")
    assert [cluster.json("cache", "get", "leases", key)["version"] for key in ("kept", "first")] == [kept, first]
    assert lost < first < put("second") < 2**53
