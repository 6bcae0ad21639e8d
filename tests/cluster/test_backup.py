"""Backups of a single node: they restore, they are checked, and their positions lie within their records."""

import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
import pytest

from cluster.backups import (
    history_of,
    only,
    post_to_broker,
    publish_history,
    restart_from_backup,
    shards_through,
    take_step,
)
from cluster.disks import small_disk
from cluster.open_transactions import begin, producer_of
from rig.kafka.protocol import Member, Partition, batch
from rig.kafka.wire import Wire
from rig.processes import PROGRAMS, pause
from rig.waiting import PATIENCE, nothing, until

READERS = Member("readers")


def topic_of(single, name):
    wire = single.cleanup.enter_context(Wire(single))
    wire.socket.settimeout(PATIENCE)
    return Partition(wire, name)


def flip(file, position):
    content = bytearray(file.read_bytes())
    content[position] ^= 1
    file.write_bytes(content)


def test_every_kind_of_data_is_restored(single, backup):
    long_name = "n" * 245 + ".log"
    for line in (
        "stream create sharded --shards 3",
        "stream create latest --cleanup compact",
        "stream create purged",
        "stream create unused",
        "stream create jobs",
        "stream create ticks --durable false",
        f"stream create {long_name}",
        "cache create settings --shards 2",
        "cache create presence --durable no",
        "pub sharded one --key k -H a=b",
        "pub latest one --key k",
        "pub purged old --count 5",
        "stream purge purged --yes",
        f"pub {long_name} one",
        "pub ticks one",
        "pub orders later --in 24h",
        "schedule add orders yearly report --cron @yearly",
        "commit orders order-7 paid --put status=paid --once payment",
        "cache put settings theme dark --ttl 24h",
        "cache put settings gone soon",
        "cache rm settings gone",
        "cache put presence ann here",
        "counter add settings visits 41 --once first",
        "group create jobs workers --at earliest",
        "group policy jobs workers --attempts 1",
        "group create jobs resting --at earliest",
        "group pause jobs resting",
        "service-account create billing",
    ):
        single.run(*line.split())
    single.run("pub", "jobs", stdin="a\nb\nc\n")
    single.run("group", "poll", "jobs", "workers", "--max", "1", "--wait", "60s", "--ack")
    single.run("group", "poll", "jobs", "workers", "--max", "1", "--wait", "60s", "--consumer", "w")
    single.run("group", "nack", "jobs", "workers", "1", "--consumer", "w")
    until(lambda: single.json("group", "dead-letters", "ls", "jobs", "workers")["items"], "the dead letter")
    from_kafka = batch([(1, b"d")], (7, 0, 0))
    assert topic_of(single, "jobs").produce(from_kafka)["offset"] == 3
    assert topic_of(single, "jobs").commit(READERS, 2)["error"] == 0
    questions = [
        *(f"read {stream} --json" for stream in ("sharded", "latest", "purged", "unused", "jobs", "orders", long_name)),
        "cache ls-keys settings --values --json",
        "counter ls settings --json",
        "state ls orders order-7 --json",
        "schedule ls orders --json",
        "group policy jobs workers --json",
        "group dead-letters ls jobs workers --json",
        "service-account ls --json",
    ]
    before = {question: single.run(*question.split()) for question in questions}
    (resting,) = single.json("group", "describe", "jobs", "resting")["items"]

    single.run("backup", backup)
    restart_from_backup(single, backup)

    assert {question: single.run(*question.split()) for question in questions} == before
    (restored,) = single.json("group", "describe", "jobs", "resting")["items"]
    assert restored == resting | {"tail": restored["tail"]}
    assert topic_of(single, "jobs").committed(READERS.group)["offset"] == 2
    assert topic_of(single, "jobs").produce(from_kafka)["offset"] == 3, "the producer is remembered"
    assert single.run("counter", "add", "settings", "visits", "41", "--once", "first").strip() == "41"
    assert topic_of(single, "purged").list_offsets(-2)["offset"] == 5
    polled = single.run("group", "poll", "jobs", "workers", "--max", "9", "--wait", "60s", "--json").splitlines()
    assert [json.loads(line)["value"] for line in polled] == ["c", "d"]


def test_a_history_store_is_refused_for_a_backup_that_has_none(shared_single, backup, tmp_path):
    shared_single.run("backup", backup)
    refused = shared_single.attempt(
        "restore", backup, "--data-dir", tmp_path / "new", "--history-store", tmp_path / "store", timeout="60s"
    )
    assert refused.returncode == 2 and "leave out --history-store" in refused.stderr
    assert not (tmp_path / "new").exists()


def test_a_backup_of_a_frozen_node_fails_as_unavailable(single, backup):
    pause(single.dev)
    failed = single.attempt("backup", backup)
    single.dev.send_signal(signal.SIGCONT)
    assert failed.returncode == 5 and not backup.exists(), failed


@pytest.mark.long
def test_a_backup_shows_progress_while_its_store_hangs_from_the_start(single):
    silent = single.cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
    environment = {
        "HOME": single.home,
        "AWS_ENDPOINT": f"http://127.0.0.1:{silent.getsockname()[1]}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
    }
    command = ["timeout", str(PATIENCE), single.felixctl, "backup", "s3://backups/monday", "--unencrypted"]
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as running:
        is_shown = any("preparing the location" in line for line in running.stderr)
        running.terminate()
    assert is_shown


def test_verify_calls_an_interrupted_backup_incomplete(shared_single, backup):
    backup.mkdir()
    (backup / "unfinished").write_text("cluster-1")
    assert f"{backup} is incomplete" in shared_single.attempt("backup", "verify", backup, timeout="60s").stderr


def test_history_is_restored_into_a_new_store_and_a_gap_only_if_the_loss_is_accepted(single, backup):
    old = "old" * 40_000 + "\n"
    single.run("history", "set", single.home / "history")
    single.run("stream", "create", "events", "--history", "--local-retention", "1s")
    single.run("pub", "events", stdin=old)
    until(lambda: single.json("history", "status", "events")["items"][0]["local_start"], "the upload")
    single.run("stream", "set", "events", "--history=false")
    single.run("pub", "events", "new")
    key, thin = single.home / "key", single.home / "thin"
    key.write_text(os.urandom(32).hex())
    single.run("backup", backup, "--key-file", key, "--keep", "1")
    assert "pieces of history" in single.attempt("backup", thin, "--without-history", timeout="60s").stderr
    (full,) = single.json("backup", "ls", backup)["items"]
    single.run("backup", "verify", full["location"], "--key-file", key)
    single.stop_all()
    shutil.rmtree(single.data)

    def restore(store, *words):
        return ["restore", "--data-dir", single.data, "--history-store", single.home / store, *words]

    assert single.attempt(*restore("history", thin), timeout="60s").returncode == 7
    assert single.attempt(*restore("history", thin, "--dry-run"), timeout="60s").returncode == 7
    shutil.rmtree(single.home / "history")
    assert "history_lost" in single.attempt(*restore("lossy", thin), timeout="60s").stderr

    for words, records in (
        (restore("lossy", thin, "--accept-loss"), "new\n"),
        (restore("whole", full["location"], "--key-file", key), old + "new\n"),
    ):
        single.run(*words)
        single.start_all()
        assert single.run("read", "events") == records
        single.stop_all()
        shutil.rmtree(single.data)


@pytest.mark.parametrize("options", [[], ["--keep", "1"]], ids=["plain", "keep"])
def test_a_refused_backup_leaves_nothing_behind(single, backup, options):
    backup.mkdir()
    for place in (backup, backup / "new/monday"):
        refused = single.attempt("backup", place, *options, "--controlplane-token", "wrong", timeout="60s")
        assert refused.returncode == 4, refused
        assert not list(backup.iterdir())
    single.run("history", "set", single.home / "history")
    refused = single.attempt("backup", single.home / "history/new/monday", *options, timeout="60s")
    assert refused.returncode == 2 and "inside the history store" in refused.stderr, refused
    assert not (single.home / "history/new").exists()


def test_a_backup_inside_the_data_directory_is_taken_with_a_warning(single, backup):
    for place, warns in ((backup, False), (single.data / "copy", True), (single.data / "broker/copy", True)):
        done = single.attempt("backup", place, timeout="60s")
        assert done.returncode == 0 and ("inside the data directory" in done.stderr) == warns, done


def test_a_missing_piece_fails_a_backup_with_a_status_that_invites_no_retry(single, backup):
    single.run("history", "set", single.home / "history")
    single.run("stream", "create", "events", "--history", "--local-retention", "1s")
    single.run("pub", "events", stdin="old" * 40_000 + "\n")
    until(lambda: history_of(single)["local_start"], "the records to leave the disk")
    only(single.home / "history", "**/*.piece").unlink()
    failed = single.attempt("backup", backup, timeout="60s")
    assert failed.returncode == 1 and "history_missing" in failed.stderr, failed


@pytest.mark.parametrize(("command", "brokers"), [(["backup"], 1), (["cluster", "backup"], 3)], ids=["node", "cluster"])
def test_a_missing_manifest_fails_a_backup_like_a_missing_piece(start, backup, command, brokers):
    cluster = start(brokers)
    publish_history(cluster)
    # A running leader has the manifest in memory.
    cluster.stop_all()
    only(cluster.home / "history", "**/*.manifest").unlink()
    cluster.start_all()
    until(lambda: history_of(cluster)["damaged"], "the leader to miss the manifest")
    failed = cluster.attempt(*command, backup, timeout="60s")
    assert failed.returncode == 1 and "history_missing" in failed.stderr and ".manifest" in failed.stderr, failed


def test_versions_and_fencing_tokens_rise_across_restores(single, backup):
    def version(cache, key):
        return single.json("cache", "get", cache, key)["version"]

    def new_versions():
        for cache in caches:
            for value in "abc":
                single.run("cache", "put", cache, "new", value)
        return [version(cache, "new") for cache in caches]

    caches = ["used", "empty"]
    for cache in caches:
        single.run("cache", "create", cache)
    single.run("cache", "put", "used", "old", "value")
    old = version("used", "old")
    single.run("backup", backup)
    given = new_versions()

    for _ in range(2):
        restart_from_backup(single, backup)
        assert version("used", "old") == old
        earlier, given = given, new_versions()
        assert max(earlier) < min(given) and max(given) < 2**53


def test_a_dry_run_lists_its_warnings_in_json(single, backup):
    publish_history(single)
    single.run("backup", backup)
    dry_run = ["restore", backup, "--data-dir", single.home / "new", "--dry-run"]
    (warning,) = single.json(*dry_run)["warnings"]
    assert "give --history-store" in warning
    assert single.json(*dry_run, "--history-store", single.home / "store")["warnings"] == []


def test_only_a_token_that_may_take_a_backup_copies_or_holds_the_logs(shared_single):
    def token_for(permission):
        wanted = {"principal": "p:dev", "audience": "felix-controlplane", "requested": [], "permissions": [permission]}
        return shared_single.bootstrap("dev", "dev-token", wanted)["felix_token"]

    shard = {"resource": "stream:dev/default/orders", "shard": 0}
    for path, body in ("/v1/backup/shard", shard), ("/v1/backup/step", {"backup": 7, "step": "hold"}):
        for token, status in (("", 401), ("nonsense", 401), (token_for("node.view:cluster:*"), 403)):
            with pytest.raises(urllib.error.HTTPError) as refused:
                post_to_broker(shared_single, path, body, token)
            assert refused.value.code == status
    assert b"orders@" in post_to_broker(shared_single, "/v1/backup/shard", shard, token_for("node.manage:cluster:*"))


def test_a_brokers_token_backs_up_a_single_node_on_its_machine_without_a_certificate(single, backup, tmp_path):
    single.run("pub", "orders", "record")
    rights = ["--permission", "node.view:cluster:*", "--permission", "node.manage:cluster:*"]
    token = single.run("token", "mint", "--data-dir", single.data, "--audience", "felix-controlplane", *rights).strip()
    environment = {
        "HOME": tmp_path / "nobody",
        "FELIX_AUTH_TENANT": "dev",
        "FELIX_CONTROLPLANE_URL": single.controlplane_url,
        "FELIX_CONTROLPLANE_TOKEN": token,
        "FELIX_BROKER_ADMIN_URL": single.brokers["dev"].admin_url,
    }
    subprocess.run([single.felixctl, "backup", backup], env=environment, check=True)
    restart_from_backup(single, backup)
    assert single.read("orders") == ["record"]


def test_no_object_is_deleted_while_a_backup_holds_the_logs(single):
    piece = publish_history(single)
    take_step(single, "hold")
    single.run("stream", "purge", "events", "--yes")
    until(lambda: nothing(history_of(single)["remote_bytes"]), "the round that drops the piece")
    # Deletions come between two rounds.
    single.run("pub", "events", "new")
    until(lambda: history_of(single)["remote_bytes"], "the next round")
    assert piece.exists()
    take_step(single, "release")
    until(lambda: not piece.exists(), "the deletion")


def test_a_node_whose_files_were_replaced_by_a_copy_pauses_deletion(single, backup):
    publish_history(single)
    single.stop_all()
    shutil.copytree(single.data, backup)
    single.start_all()
    history_of(single)
    assert not (single.data / "broker/losses.txt").exists(), "a restart is no restore"
    single.stop_all()
    shutil.rmtree(single.data)
    backup.rename(single.data)
    single.start_all()
    until(lambda: history_of(single)["deletion_paused"], "the pause")
    assert "restored from an older copy" in (single.data / "broker/losses.txt").read_text()


def test_a_killed_backup_or_restore_can_be_repeated_and_leaves_nothing_behind(single, backup):
    def kill(archive):
        killed.kill()
        return 200, archive

    single.run("pub", "orders", "record")
    key, temporary = single.home / "key", single.home / "tmp"
    key.write_text(os.urandom(32).hex())
    temporary.mkdir()
    command = [single.felixctl, "backup", backup, "--key-file", key]
    environment = {"HOME": single.home, "TMPDIR": temporary}
    with shards_through(single, kill) as option:
        killed = subprocess.Popen([*command, option], env=environment)
        killed.wait(PATIENCE)
    assert "unfinished" in single.run("backup", "ls", backup)

    subprocess.run(command, env=environment, check=True)
    assert [entry.name for entry in backup.iterdir() if entry.suffix != ".tar"] == ["cluster-backup.json"]
    assert not list(temporary.iterdir())
    # A killed restore leaves this directory.
    volume = single.home / "volume"
    (volume / "restoring/restored").mkdir(parents=True)
    single.run("restore", backup, "--key-file", key, "--data-dir", volume)
    assert sorted(entry.name for entry in volume.iterdir()) == ["broker", "controlplane"]


def test_keep_makes_room_on_a_disk_that_a_killed_backup_has_filled(single, backup):
    backup.mkdir()
    single.cleanup.enter_context(small_disk(backup, 16))
    killed = backup / "felix-2001-01-01T00-00-00.000Z"
    killed.mkdir()
    (killed / "unfinished").write_text("Cluster 1")
    with pytest.raises(OSError):
        (killed / "ledger.tar").write_bytes(bytes(16 << 20))
    single.stop_all()
    # Only a node that starts after the mount sees it.
    single.start_all()
    single.run("backup", backup, "--keep", "1")
    assert not killed.exists()


def test_the_catalogue_alone_is_backed_up_with_a_key_and_a_number_to_keep(single, backup):
    def control_plane(data, *words):
        command = [PROGRAMS / "felix-controlplane", f"--data-dir={data}", *words]
        return subprocess.run(command, env={}, capture_output=True, text=True, check=False)

    single.stop_all()
    key, ledger, restored = single.home / "key", single.data / "controlplane", single.home / "restored"
    key.write_text(os.urandom(32).hex())
    for _ in range(2):
        assert control_plane(ledger, "backup", backup, f"--key-file={key}", "--keep=1").returncode == 0
    (kept,) = single.json("backup", "ls", backup)["items"]
    assert kept["kind"] == "ledger" and kept["key"]
    single.run("backup", "verify", kept["location"], "--key-file", key)
    assert kept["key"] in control_plane(restored, "restore", kept["location"]).stderr
    assert control_plane(restored, "restore", kept["location"], f"--key-file={key}").returncode == 0


def test_a_node_with_a_damaged_identity_is_restored_onto_a_new_volume(single, backup):
    single.run("pub", "orders", "record")
    identity = single.data / "broker/identity.json"
    flip(identity, identity.read_bytes().rindex(b"dev"))
    single.run("backup", backup)
    single.stop_all()
    single.cleanup.enter_context(small_disk(single.data, 64))
    (single.data / "lost+found").mkdir()
    single.run("restore", backup, "--data-dir", single.data)
    assert sorted(entry.name for entry in single.data.iterdir()) == ["broker", "controlplane", "lost+found"]
    assert (single.data / "controlplane").stat().st_mode & 0o077 == 0
    single.start_all()
    assert single.run("read", "orders") == "record\n"


@pytest.mark.long
@pytest.mark.parametrize("log", ["data", "group"])
def test_a_backup_fails_rather_than_leave_out_a_damaged_log(single, backup, log):
    for _ in range(3):
        single.run("pub", "orders", "record")
        single.run("group", "poll", "orders", "workers", "--wait", "60s", "--ack")
    single.stop_all()
    flip(only(single.data, f"broker/streams/*/*/orders@*/0/{log}/0*.log"), 30)
    single.start_all()
    refused = single.attempt("backup", backup, timeout="60s")
    assert refused.returncode != 0 and "orders" in refused.stderr, refused
    assert not (backup / "cluster-backup.json").exists()


def test_a_backup_that_was_written_wrongly_is_not_reported_as_good(single, backup):
    single.run("pub", "orders", "precious")
    with shards_through(single, lambda archive: (200, archive.replace(b"precious", b"previous"))) as option:
        refused = single.attempt("backup", backup, option, timeout="60s")
    assert refused.returncode == 1 and "orders@" in refused.stderr, refused
    assert not (backup / "cluster-backup.json").exists()


def test_a_restore_aborts_the_open_transaction_with_its_offsets(single, backup):
    producer = producer_of(single.kafka_bootstrap, "flink")
    reader = kafka.Consumer({"bootstrap.servers": single.kafka_bootstrap, "group.id": "job"})
    for offset, value in enumerate(["committed", "open"], 1):
        begin(producer, "orders", [("key", value)])
        position = kafka.TopicPartition("orders", 0, offset)
        producer.send_offsets_to_transaction([position], reader.consumer_group_metadata(), PATIENCE)
        if value == "open":
            single.run("pub", "orders", "later")
            single.run("backup", backup)
        producer.commit_transaction(PATIENCE)
    reader.close()
    restart_from_backup(single, backup)

    until(lambda: "later" in single.run("read", "orders"), "the abort")
    assert single.run("read", "orders").split() == ["committed", "later"]
    assert topic_of(single, "orders").committed("job")["offset"] == 1


@pytest.mark.parametrize("uses_transactions", [False, True])
def test_no_position_in_a_backup_under_load_lies_beyond_the_records(single, backup, uses_transactions):
    if uses_transactions:
        producer_of(single.kafka_bootstrap, "idle")
    names = [f"topic-{number}" for number in range(6)]
    stop, rounds = threading.Event(), dict.fromkeys(names, 0)

    def load(topic):
        """Appends a record, commits the position after it, and deletes the records that it replaces."""
        while not stop.is_set():
            offset = topic.produce(batch([(1, b"snapshot")]))["offset"]
            assert topic.commit(Member(topic.topic), offset + 1)["error"] == 0
            assert topic.delete_records(offset)["error"] == 0
            rounds[topic.topic] = offset + 1

    for name in names:
        single.create_stream(name=name)
    with ThreadPoolExecutor(len(names)) as pool:
        loads = [pool.submit(load, topic_of(single, name)) for name in names]
        try:
            until(lambda: min(rounds.values()) >= 3 or any(one.done() for one in loads), "some load")
            acknowledged = dict(rounds)
            single.run("backup", backup)
        finally:
            stop.set()
        for one in loads:
            one.result()
    restart_from_backup(single, backup)

    for name in names:
        topic = topic_of(single, name)
        start, end = (topic.list_offsets(which)["offset"] for which in (-2, -1))
        assert acknowledged[name] <= topic.committed(name)["offset"] <= end, name
        assert start < end, f"{name} has lost its newest record"
