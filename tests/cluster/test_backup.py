"""Backups of a single node: they restore, they are checked, and their positions lie within their records."""

import http.server
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
import pytest
from brokers import PATIENCE_SECONDS, pause, until
from open_transactions import begin, producer_of
from protocol import Member, batch
from system import private_mounts

READERS = Member("readers")


def flip(file, position):
    content = bytearray(file.read_bytes())
    content[position] ^= 1
    file.write_bytes(content)


def only(directory, pattern):
    (found,) = directory.glob(pattern)
    return found


def test_every_kind_of_data_is_restored(node):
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
        "service-account create billing",
    ):
        node.run(line)
    node.run("pub jobs", "a\nb\nc\n")
    node.run("group poll jobs workers --max 1 --wait 60s --ack")
    node.run("group poll jobs workers --max 1 --wait 60s --consumer w")
    node.run("group nack jobs workers 1 --consumer w")
    until(lambda: not json.loads(node.run("group dead-letters ls jobs workers --json"))["items"], "the dead letter")
    from_kafka = batch([(1, b"d")], (7, 0, 0))
    assert node.topic("jobs").produce(from_kafka)["offset"] == 3
    assert node.topic("jobs").commit(READERS, 2)["error"] == 0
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
    before = {question: node.run(question) for question in questions}

    node.run(f"backup {node.backup}")
    node.restart_from_backup()

    assert {question: node.run(question) for question in questions} == before
    assert node.topic("jobs").committed(READERS.group)["offset"] == 2
    assert node.topic("jobs").produce(from_kafka)["offset"] == 3, "the producer is remembered"
    assert node.run("counter add settings visits 41 --once first").strip() == "41"
    assert node.run("pub purged new").endswith("offset 5\n")
    polled = node.run("group poll jobs workers --max 9 --wait 60s --json").splitlines()
    assert [json.loads(line)["value"] for line in polled] == ["c", "d"]


def test_a_history_store_is_refused_for_a_backup_that_has_none(node):
    node.run(f"backup {node.backup}")
    refused = node.attempt(f"restore {node.backup} --data-dir {node.home}/new --history-store {node.home}/store")
    assert refused.returncode == 2 and "leave out --history-store" in refused.stderr
    assert not (node.home / "new").exists()


def test_a_backup_of_a_frozen_node_says_that_it_still_runs(node):
    pause(node.process)
    command = ["timeout", str(PATIENCE_SECONDS), node.felixctl, "backup", node.backup]
    with subprocess.Popen(command, env={"HOME": node.home}, stderr=subprocess.PIPE, text=True) as backup:
        line = backup.stderr.readline()
        node.process.send_signal(signal.SIGCONT)
        assert "still running after" in line
        assert backup.wait() == 0


@pytest.mark.long
def test_a_backup_shows_progress_while_its_store_hangs_from_the_start(node):
    silent = node.cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
    environment = {
        "HOME": node.home,
        "AWS_ENDPOINT": f"http://127.0.0.1:{silent.getsockname()[1]}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_REGION": "us-east-1",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
    }
    command = ["timeout", str(PATIENCE_SECONDS), node.felixctl, "backup", "s3://backups/monday"]
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as backup:
        is_shown = any("preparing the location" in line for line in backup.stderr)
        backup.terminate()
    assert is_shown


def test_verify_calls_an_interrupted_backup_incomplete(node):
    node.backup.mkdir()
    (node.backup / "unfinished").write_text("cluster-1")
    assert f"{node.backup} is incomplete" in node.attempt(f"backup verify {node.backup}").stderr


def test_history_is_restored_into_a_new_store_and_a_gap_only_if_the_loss_is_accepted(node):
    old = "old" * 40_000 + "\n"
    node.run(f"history set {node.home}/history")
    node.run("stream create events --history --local-retention 1s")
    node.run("pub events", old)
    until(lambda: not json.loads(node.run("history status events --json"))["items"][0]["local_start"], "the upload")
    node.run("stream set events --history=false")
    node.run("pub events new")
    key, thin = node.home / "key", node.home / "thin"
    key.write_text(os.urandom(32).hex())
    assert "with its history" in node.run(f"backup {node.backup} --key-file {key} --keep 1")
    assert "pieces of history" in node.attempt(f"backup {thin} --without-history").stderr
    (full,) = json.loads(node.run(f"backup ls {node.backup} --json"))["items"]
    node.run(f"backup verify {full['location']} --key-file {key}")
    node.stop()
    shutil.rmtree(node.data)
    restore = f"restore --data-dir {node.data} --history-store {node.home}"
    assert node.attempt(f"{restore}/history {thin}").returncode == 7
    assert node.attempt(f"{restore}/history {thin} --dry-run").returncode == 7
    assert "another kind" in node.attempt(f"cluster restore {thin} --dry-run").stderr
    shutil.rmtree(node.home / "history")
    assert "history_lost" in node.attempt(f"{restore}/lossy {thin}").stderr

    for words, records in ((f"lossy {thin} --accept-loss", "new\n"), (f"whole {full['location']} --key-file {key}", old + "new\n")):
        node.run(f"{restore}/{words}")
        node.start()
        assert node.run("read events") == records
        node.stop()
        shutil.rmtree(node.data)


def publish_history(node):
    """Returns the only piece in the store, once it has been recorded."""
    node.run(f"history set {node.home}/history")
    node.run("stream create events --history --local-retention 1s")
    node.run("pub events old")
    until(lambda: not history_of(node)["remote_bytes"], "the upload")
    return only(node.home / "history", "**/*.piece")


def history_of(node):
    return json.loads(node.run("history status events --json"))["items"][0]


@pytest.mark.parametrize("options", ["", "--keep 1"])
def test_a_refused_backup_leaves_nothing_behind(node, options):
    node.backup.mkdir()
    for place in (node.backup, node.backup / "new/monday"):
        refused = node.attempt(f"backup {place} {options} --controlplane-token wrong")
        assert refused.returncode == 4, refused
        assert not list(node.backup.iterdir())
    node.run(f"history set {node.home}/history")
    refused = node.attempt(f"backup {node.home}/history/new/monday {options}")
    assert refused.returncode == 2 and "inside the history store" in refused.stderr, refused
    assert not (node.home / "history/new").exists()


def test_a_backup_inside_the_data_directory_is_taken_with_a_warning(node):
    for place, warns in ((node.backup, False), (node.data / "copy", True), (node.data / "broker/copy", True)):
        done = node.attempt(f"backup {place}")
        assert done.returncode == 0 and ("inside the data directory" in done.stderr) == warns, done


def test_a_missing_piece_fails_a_backup_with_a_status_that_invites_no_retry(node):
    node.run(f"history set {node.home}/history")
    node.run("stream create events --history --local-retention 1s")
    node.run("pub events", "old" * 40_000 + "\n")
    until(lambda: not history_of(node)["local_start"], "the records to leave the disk")
    only(node.home / "history", "**/*.piece").unlink()
    failed = node.attempt(f"backup {node.backup}")
    assert failed.returncode == 1 and "history_missing" in failed.stderr, failed


@pytest.mark.parametrize(("command", "options"), [("backup", []), ("cluster backup", ["--nodes", "3"])], ids=["node", "cluster"])
def test_a_missing_manifest_fails_a_backup_like_a_missing_piece(node, command, options):
    node.stop()
    node.start(*options)
    publish_history(node)
    # A running leader has the manifest in memory.
    node.stop()
    only(node.home / "history", "**/*.manifest").unlink()
    node.start(*options)
    until(lambda: not history_of(node)["damaged"], "the leader to miss the manifest")
    failed = node.attempt(f"{command} {node.backup}")
    assert failed.returncode == 1 and "history_missing" in failed.stderr and ".manifest" in failed.stderr, failed


def test_a_restore_reports_the_history_that_it_restored(node):
    publish_history(node)
    node.run(f"backup {node.backup}")
    restore = f"restore {node.backup} --data-dir {node.home}/new --history-store {node.home}/store"
    assert node.run(f"{restore} --dry-run").endswith("B of history\n")
    report = node.run(restore)
    assert f"of history, which is now in {node.home}/store" in report and "holds 0 B" not in report


def test_a_dry_run_lists_its_warnings_in_json(node):
    publish_history(node)
    node.run(f"backup {node.backup}")
    dry_run = f"restore {node.backup} --data-dir {node.home}/new --dry-run --json"
    (warning,) = json.loads(node.run(dry_run))["warnings"]
    assert "give --history-store" in warning
    assert json.loads(node.run(f"{dry_run} --history-store {node.home}/store"))["warnings"] == []


def test_no_object_is_deleted_while_a_backup_holds_the_logs(node):
    def step(name):
        urllib.request.urlopen(f"{node.ready.broker_admin_url}/backup/step?backup=7&step={name}", data=b"").close()

    piece = publish_history(node)
    step("hold")
    node.run("stream purge events --yes")
    until(lambda: history_of(node)["remote_bytes"], "the round that drops the piece")
    # Deletions come between two rounds.
    node.run("pub events new")
    until(lambda: not history_of(node)["remote_bytes"], "the next round")
    assert piece.exists()
    step("release")
    until(piece.exists, "the deletion")


def test_a_node_whose_files_were_replaced_by_a_copy_pauses_deletion(node):
    publish_history(node)
    node.stop()
    shutil.copytree(node.data, node.backup)
    node.start()
    history_of(node)
    assert not (node.data / "broker/losses.txt").exists(), "a restart is no restore"
    node.stop()
    shutil.rmtree(node.data)
    node.backup.rename(node.data)
    node.start()
    until(lambda: not history_of(node)["deletion_paused"], "the pause")
    assert "restored from an older copy" in (node.data / "broker/losses.txt").read_text()


def test_a_killed_backup_or_restore_can_be_repeated_and_leaves_nothing_behind(node):
    class Killer(http.server.BaseHTTPRequestHandler):
        """Passes requests to the broker, and kills the backup once the shards are copied."""

        def do_POST(self):
            with urllib.request.urlopen(node.ready.broker_admin_url + self.path, data=b"") as response:
                report = response.read()
            if "/step" not in self.path:
                return killed.kill()
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(report)

    node.run("pub orders record")
    key, temporary = node.home / "key", node.home / "tmp"
    key.write_text(os.urandom(32).hex())
    temporary.mkdir()
    command = [node.felixctl, "backup", node.backup, "--key-file", key]
    environment = {"HOME": node.home, "TMPDIR": temporary}
    with http.server.HTTPServer(("127.0.0.1", 0), Killer) as proxy:
        killed = subprocess.Popen([*command, f"--broker-admin-url=http://127.0.0.1:{proxy.server_port}"], env=environment)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        killed.wait(PATIENCE_SECONDS)
        proxy.shutdown()
    assert list(temporary.rglob("*.log"))
    assert "unfinished" in node.run(f"backup ls {node.backup}")

    subprocess.run(command, env=environment, check=True)
    assert sorted(entry.name for entry in node.backup.iterdir()) == ["cluster-backup.json", "files.tar"]
    assert not list(temporary.iterdir())
    # A killed restore leaves this directory.
    volume = node.home / "volume"
    (volume / ".restoring/broker").mkdir(parents=True)
    node.run(f"restore {node.backup} --key-file {key} --data-dir {volume}")
    assert sorted(entry.name for entry in volume.iterdir()) == ["broker", "controlplane"]


def test_keep_makes_room_on_a_disk_that_a_killed_backup_has_filled(node):
    node.backup.mkdir()
    private_mounts()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", node.backup], check=True)
    node.cleanup.callback(subprocess.run, ["umount", "--lazy", node.backup], check=True)
    killed = node.backup / "felix-2001-01-01T00-00-00.000Z"
    killed.mkdir()
    (killed / "unfinished").write_text("Node 1")
    with pytest.raises(OSError):
        (killed / "files.tar").write_bytes(bytes(16 << 20))
    node.stop()
    # Only a node that starts after the mount sees it.
    node.start()
    node.run(f"backup {node.backup} --keep 1")
    assert not killed.exists()


def test_the_catalogue_alone_is_backed_up_with_a_key_and_a_number_to_keep(node, programs):
    def control_plane(data, *words):
        command = [programs / "felix-controlplane", f"--data-dir={data}", *words]
        return subprocess.run(command, env={}, capture_output=True, text=True, check=False)

    node.stop()
    key, ledger, restored = node.home / "key", node.data / "controlplane", node.home / "restored"
    key.write_text(os.urandom(32).hex())
    for _ in range(2):
        assert control_plane(ledger, "backup", node.backup, f"--key-file={key}", "--keep=1").returncode == 0
    (kept,) = json.loads(node.run(f"backup ls {node.backup} --json"))["items"]
    assert kept["kind"] == "ledger" and kept["key"]
    node.run(f"backup verify {kept['location']} --key-file {key}")
    assert kept["key"] in control_plane(restored, "restore", kept["location"]).stderr
    assert control_plane(restored, "restore", kept["location"], f"--key-file={key}").returncode == 0


def test_a_node_with_a_damaged_identity_is_restored_onto_a_new_volume(node):
    node.run("pub orders record")
    identity = node.data / "broker/identity.json"
    flip(identity, identity.read_bytes().rindex(b"dev"))
    node.run(f"backup {node.backup}")
    node.stop()
    private_mounts()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", node.data], check=True)
    node.cleanup.callback(subprocess.run, ["umount", "--lazy", node.data], check=True)
    (node.data / "lost+found").mkdir()
    node.run(f"restore {node.backup} --data-dir {node.data}")
    assert sorted(entry.name for entry in node.data.iterdir()) == ["broker", "controlplane", "lost+found"]
    assert (node.data / "controlplane").stat().st_mode & 0o077 == 0
    node.start()
    assert node.run("read orders") == "record\n"


def test_a_backup_that_lost_part_of_itself_is_not_restored(node):
    node.run("commit orders order-7 paid --put status=paid")
    node.run("group poll orders workers --wait 60s --ack")
    node.run(f"backup {node.backup}")
    for damage in (
        lambda shard: flip(only(shard, "group/*.log"), -1),
        # The generation of a batch, which its checksum leaves out.
        lambda shard: flip(only(shard, "data/*.log"), 15),
        lambda shard: only(shard, "group/*.log").unlink(),
        lambda shard: shutil.rmtree(shard / "group"),
        lambda shard: (shard / "commits").unlink(),
    ):
        damaged, restored = node.home / "damaged", node.home / "restored"
        shutil.copytree(node.backup, damaged)
        damage(only(damaged, "broker/streams/*/*/orders@*/0"))
        refused = node.attempt(f"restore {damaged} --data-dir {restored}")
        assert refused.returncode == 1 and "orders@" in refused.stderr, refused
        assert not restored.exists()
        shutil.rmtree(damaged)


@pytest.mark.parametrize("log", ["data", "group"])
def test_a_backup_fails_rather_than_leave_out_a_damaged_log(node, log):
    for _ in range(3):
        node.run("pub orders record")
        node.run("group poll orders workers --wait 60s --ack")
    node.stop()
    flip(only(node.data, f"broker/streams/*/*/orders@*/0/{log}/0*.log"), 30)
    node.start()
    refused = node.attempt(f"backup {node.backup}")
    assert refused.returncode != 0 and "orders" in refused.stderr, refused
    assert "remove the directory" in refused.stderr
    assert not (node.backup / "backup.json").exists()


def test_a_backup_that_was_written_wrongly_is_not_reported_as_good(node):
    class BadDisk(http.server.BaseHTTPRequestHandler):
        """Passes the request to the broker, and damages the copy before it answers."""

        def do_POST(self):
            with urllib.request.urlopen(node.ready.broker_admin_url + self.path, data=b"") as response:
                report = response.read()
            flip(only(node.backup, "broker/streams/*/*/orders@*/0/data/*.log"), -1)
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(report)

    node.run("pub orders record")
    with http.server.HTTPServer(("127.0.0.1", 0), BadDisk) as proxy:
        threading.Thread(target=proxy.handle_request, daemon=True).start()
        refused = node.attempt(f"backup {node.backup} --broker-admin-url http://127.0.0.1:{proxy.server_port}")
    assert refused.returncode == 1 and "orders@" in refused.stderr, refused
    assert not (node.backup / "backup.json").exists()


def test_a_restore_aborts_the_open_transaction_with_its_offsets(node):
    producer = producer_of(node.ready.kafka_bootstrap, "flink")
    reader = kafka.Consumer({"bootstrap.servers": node.ready.kafka_bootstrap, "group.id": "job"})
    for offset, value in enumerate(["committed", "open"], 1):
        begin(producer, "orders", [("key", value)])
        position = kafka.TopicPartition("orders", 0, offset)
        producer.send_offsets_to_transaction([position], reader.consumer_group_metadata(), PATIENCE_SECONDS)
        if value == "open":
            node.run("pub orders later")
            node.run(f"backup {node.backup}")
        producer.commit_transaction(PATIENCE_SECONDS)
    reader.close()
    node.restart_from_backup()

    until(lambda: "later" not in node.run("read orders"), "the abort")
    assert node.run("read orders").split() == ["committed", "later"]
    assert node.topic("orders").committed("job")["offset"] == 1


@pytest.mark.parametrize("uses_transactions", [False, True])
def test_no_position_in_a_backup_under_load_lies_beyond_the_records(node, uses_transactions):
    if uses_transactions:
        producer_of(node.ready.kafka_bootstrap, "idle")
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
        node.run(f"stream create {name}")
    with ThreadPoolExecutor(len(names)) as pool:
        loads = [pool.submit(load, node.topic(name)) for name in names]
        try:
            until(lambda: min(rounds.values()) < 3 and not any(one.done() for one in loads), "some load")
            acknowledged = dict(rounds)
            node.run(f"backup {node.backup}")
        finally:
            stop.set()
        for one in loads:
            one.result()
    node.restart_from_backup()

    for name in names:
        topic = node.topic(name)
        start, end = (topic.list_offsets(which)["offset"] for which in (-2, -1))
        assert acknowledged[name] <= topic.committed(name)["offset"] <= end, name
        assert start < end, f"{name} has lost its newest record"
