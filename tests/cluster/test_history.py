"""History in a directory store, with full disks and beside a backup."""

import contextlib
import http.server
import json
import os
import re
import shutil
import subprocess
import threading
import urllib.error
import urllib.request

import pytest
from brokers import PATIENCE_SECONDS, until
from dev_node import Node
from open_transactions import begin, producer_of
from test_backup import history_of, publish_history
from test_space import DISK_MIB, MIB, Standalone, fill_with_records, records


@pytest.fixture
def alone(programs, tmp_path):
    """One broker on a small disk. Its stream `events` has history, and six hours of local retention."""
    with contextlib.ExitStack() as cleanup:
        node = Standalone(programs, tmp_path, cleanup)
        node.run("history", "set", str(tmp_path / "store"))
        node.run("stream", "create", "events", "--history")
        yield node


def status(node):
    return node.json("history", "status", "events")["items"][0]


def hold(node, step):
    """Takes or renews a backup's hold. Returns whether the broker has it."""
    try:
        urllib.request.urlopen(f"{node.ready['broker_admin_url']}/backup/step?backup=7&step={step}", data=b"").close()
    except urllib.error.HTTPError as refusal:
        assert "no longer holds" in refusal.read().decode()
        return False
    return True


def gauge(node, name):
    with urllib.request.urlopen(f"{node.ready['broker_admin_url']}/metrics") as page:
        return float(re.search(rf"^felix_history_{name} (.*)", page.read().decode(), re.MULTILINE)[1])


def console_history(node):
    node.spawn("console", ["console"])
    until(lambda: not node.output("console"), "the console's link")
    address, secret = re.fullmatch(r"(http://[^/]+)/.*#link=(.*)", node.output("console")[0]).groups()

    def call(path, key, body=None):
        headers = {"authorization": f"Bearer {key}", "x-felix-console": "1", "origin": address}
        with urllib.request.urlopen(urllib.request.Request(f"{address}/console/api/{path}", body, headers)) as answer:
            return json.load(answer)

    return call("ns/default/streams/events", call("link", secret, b"")["key"])["history"]


def test_a_low_disk_ends_a_backups_hold_only_if_that_frees_much_of_it(alone):
    # This disk is low with less than 18 MiB available, and full with less than 6.
    (alone.data("dev") / "foreign").write_bytes(bytes(shutil.disk_usage(alone.data("dev")).free - 16 * MIB))
    assert hold(alone, "hold")
    sent = records(660)
    # Local retention runs between the two rounds.
    for end in (110, 220):
        alone.publish("events", sent[end - 110 : end])
        until(lambda: status(alone)["waiting_bytes"] >= MIB, "the upload")
    assert hold(alone, "renew") and status(alone)["local_start"] == 0

    alone.publish("events", sent[220:])
    until(lambda: hold(alone, "renew"), "the hold to end")
    until(lambda: not status(alone)["local_start"], "the records to leave the disk")
    assert "the disk is full" not in alone.log("dev")
    assert alone.read("events") == sent


def test_a_followers_low_disk_is_freed_before_it_fills(cluster):
    cluster.stop("dev-2")
    cluster.mount_disk("dev-2", DISK_MIB)
    cluster.start("dev-2")
    cluster.run("history", "set", cluster.home / "store")
    cluster.run("stream", "create", "events", "--history", "--replication", "3")
    cluster.make_leader("dev", "events")
    (cluster.data("dev-2") / "foreign").write_bytes(bytes(shutil.disk_usage(cluster.data("dev-2")).free - 16 * MIB))
    sent = records(220)
    cluster.publish("events", sent, *cluster.via("dev-3"))
    until(lambda: not status(cluster)["local_start"], "the records to leave the leader's disk")
    until(lambda: any(int(it.stem) == 0 for it in cluster.segments("dev-2", "events")), "the follower to free them")
    assert "the disk is full" not in cluster.log("dev-2")
    assert cluster.read("events", *cluster.via("dev-2")) == sent


@pytest.mark.long
def test_a_busy_shard_frees_every_disk_and_frees_the_rest_once_it_is_quiet(cluster):
    def is_on_any_disk(offset):
        return any(int(it.stem) <= offset for name in cluster.nodes for it in cluster.segments(name, "events"))

    cluster.run("history", "set", cluster.home / "store")
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s", "--replication", "3")
    follower = cluster.via(cluster.others(cluster.leader("events"))[0])
    load = "bench ingest --stream events --publishers 1 --in-flight 8 --rate 30 --payload-bytes 64000 --duration 10m"
    publisher = cluster.spawn("publisher", [*load.split(), *follower])
    until(lambda: is_on_any_disk(100) or status(cluster)["local_start"] <= 100, "the busy shard to free its disks")
    assert publisher.poll() is None
    publisher.kill()
    publisher.wait()
    last = cluster.json("pub", "events", "x" * 64_000)["last_offset"]
    until(lambda: is_on_any_disk(last), "the quiet shard to free the rest")
    assert set(cluster.read("events", "--format", "%V\\n", *follower)) == {"64000"}
    cluster.run("history", "verify", "events")


def test_the_local_size_limit_frees_the_disk_long_before_the_local_age(programs, tmp_path):
    with contextlib.ExitStack() as cleanup:
        node = Node(programs, tmp_path, cleanup)
        node.run(f"history set {tmp_path}/store")
        node.run("stream create events --history --local-retention-size 1MiB")
        # A round begins once a whole piece waits.
        node.run("pub events --whole --count 34", "x" * 500_000)
        until(lambda: not history_of(node)["local_start"], "records to leave the disk")
        assert history_of(node)["start"] == 0


def test_status_shows_no_end_below_the_uploaded_end(node):
    node.run(f"history set {node.home}/store")
    node.run("stream create events")
    producer = producer_of(node.ready.kafka_bootstrap, "job")
    begin(producer, "events", [("key", "committed")])
    producer.commit_transaction(PATIENCE_SECONDS)
    begin(producer, "events", [("key", "open")])
    node.run("stream set events --history --local-retention 1s")
    until(lambda: not history_of(node)["uploaded_end"], "the upload")
    shard = history_of(node)
    assert shard["end"] == shard["uploaded_end"] == 3, "the first transaction has a Begin, a record and a marker"
    producer.abort_transaction(PATIENCE_SECONDS)


def test_status_predicts_a_full_disk_only_while_uploads_fail(alone):
    def broker():
        return alone.json("history", "status")["items"][0]

    (alone.home / "store").rename(alone.home / "away")
    alone.publish("events", records(200))
    until(lambda: broker()["disk_full_in_seconds"] is None or not broker()["problem"], "the prediction")
    (alone.home / "away").rename(alone.home / "store")
    until(lambda: broker()["problem"], "the store")
    healthy = broker()
    assert healthy["waiting_bytes"] > MIB
    assert healthy["disk_full_in_seconds"] is None


def test_stream_info_the_metrics_and_the_console_show_what_is_local_remote_and_waiting(alone):
    alone.run("stream", "set", "events", "--local-retention", "1s")
    alone.publish("events", records(10))
    until(lambda: status(alone)["waiting_bytes"] or not status(alone)["local_start"], "the upload")
    (alone.home / "store").rename(alone.home / "away")
    alone.publish("events", records(3))
    until(lambda: gauge(alone, "store_ready") and not gauge(alone, "shards_failing"), "the condition of the alert")
    names = ("local_bytes", "remote_bytes", "waiting_bytes")

    def differences():
        shard = status(alone)
        return {name: (gauge(alone, name), shard[name]) for name in names if gauge(alone, name) != shard[name]}

    until(differences, "the metrics")
    shard, info, (shown,) = status(alone), alone.json("stream", "info", "events"), console_history(alone)
    assert shard["remote_bytes"] > 100_000 and shard["local_bytes"] >= shard["waiting_bytes"] > 30_000, shard
    assert all(info[name] == shown[name] == shard[name] for name in names[1:]), (info, shown)
    assert min(info["size_bytes"], shown["local_bytes"]) >= shard["waiting_bytes"], (info, shown)


@pytest.mark.long
def test_full_disks_drop_no_record_while_the_store_is_down_and_empty_once_it_is_back(start):
    cluster = start(disk_mib=DISK_MIB)
    store, away = cluster.home / "store", cluster.home / "away"
    cluster.run("history", "set", str(store))
    cluster.run("stream", "create", "events", "--history")
    store.rename(away)
    stored = fill_with_records(cluster, "events")
    until(lambda: "first repair the history store" not in cluster.attempt("doctor", timeout="60s").stdout, "the advice")
    report = cluster.attempt("doctor", timeout="60s").stdout
    assert "waits for upload" in report and "--retention-size" not in report, report

    away.rename(store)
    until(lambda: not cluster.json("history", "status", "events")["items"][0]["local_start"], "the disks to empty")
    until(lambda: cluster.attempt("pub", "events", "more").returncode, "a publish to be accepted")
    later = records(100, len(stored))
    cluster.publish("events", later)
    leader = cluster.leader("events")
    cluster.kill(leader)
    found = cluster.read("events", *cluster.via(cluster.others(leader)[0]))
    assert [one for one in found if one != "more"] == stored + later


def test_a_backup_fails_if_a_store_is_named_between_its_shards_and_its_catalogue(programs, tmp_path):
    class NamesStore(http.server.BaseHTTPRequestHandler):
        """Passes the request to the broker, and names a store before it answers."""

        def do_POST(self):
            with urllib.request.urlopen(node.ready.broker_admin_url + self.path, data=b"") as response:
                report = response.read()
            node.run(f"history set {node.home}/history")
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(report)

    with contextlib.ExitStack() as cleanup, http.server.HTTPServer(("127.0.0.1", 0), NamesStore) as proxy:
        node = Node(programs, tmp_path, cleanup)
        threading.Thread(target=proxy.handle_request, daemon=True).start()
        refused = node.attempt(f"backup {node.backup} --broker-admin-url http://127.0.0.1:{proxy.server_port}")
    assert refused.returncode == 1 and "changed during the backup" in refused.stderr, refused
    assert not (node.backup / "backup.json").exists()


def test_a_backup_says_that_it_waits_for_the_store_and_tries_again(programs, tmp_path):
    class Outage(http.server.BaseHTTPRequestHandler):
        """Passes requests to the broker, but reports an outage after the first copy."""

        def do_POST(self):
            with urllib.request.urlopen(node.ready.broker_admin_url + self.path, data=b"") as response:
                status, report = 200, response.read()
            if "/step" not in self.path and refusals:
                status, report = 409, json.dumps(refusals.pop()).encode()
            self.send_response(status)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(report)

    refusals = [{"code": "store_unavailable", "message": "the store is down", "request_id": None}]
    with contextlib.ExitStack() as cleanup, http.server.HTTPServer(("127.0.0.1", 0), Outage) as proxy:
        node = Node(programs, tmp_path, cleanup)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        cleanup.callback(proxy.shutdown)
        done = node.attempt(f"backup {node.backup} --keep 1 --broker-admin-url http://127.0.0.1:{proxy.server_port}")
    assert done.returncode == 0 and "the store is down; still trying" in done.stderr, done


@pytest.mark.long
def test_a_backup_outlasts_an_outage_while_the_node_needs_a_manifest(programs, tmp_path):
    with contextlib.ExitStack() as cleanup:
        node = Node(programs, tmp_path, cleanup)
        publish_history(node)
        node.stop()
        # A link to itself causes an error that counts as an outage.
        folder, away = next((node.home / "history").rglob("*.manifest")).parent, node.home / "away"
        folder.rename(away)
        folder.symlink_to(folder)
        node.start()
        command = [node.felixctl, "backup", node.backup]
        backup = cleanup.enter_context(subprocess.Popen(command, env={"HOME": node.home}, stderr=subprocess.PIPE, text=True))
        cleanup.callback(backup.kill)
        for _ in range(2):
            line = backup.stderr.readline()
            assert "the store is unavailable" in line and "still trying" in line, line
        folder.unlink()
        away.rename(folder)
        assert backup.wait(PATIENCE_SECONDS) == 0
        node.run(f"backup verify {node.backup}")


def test_a_backup_shows_its_progress_on_a_terminal(programs, tmp_path):
    with contextlib.ExitStack() as cleanup:
        node = Node(programs, tmp_path, cleanup)
        node.run("pub orders --whole", "x" * 500_000)
        screen, terminal = os.openpty()
        cleanup.callback(os.close, screen)
        command = [node.felixctl, "backup", node.backup, "--keep", "1"]
        backup = cleanup.enter_context(subprocess.Popen(command, env={"HOME": node.home, "TERM": "xterm"}, stderr=terminal))
        os.close(terminal)
        shown = b""
        # Reading fails once the program has closed the terminal.
        with contextlib.suppress(OSError):
            while more := os.read(screen, 4096):
                shown += more
        assert backup.wait(PATIENCE_SECONDS) == 0
    assert re.search(rb"reading the backup [^\r]*B/[\d.]+ KiB", shown), shown


def test_a_new_replica_copies_only_the_local_part(start):
    def holds(broker, value):
        found = False
        for segment in cluster.segments(broker, "events"):
            with contextlib.suppress(FileNotFoundError):
                found |= value.encode() in segment.read_bytes()
        return found

    cluster = start(brokers=2)
    cluster.run("history", "set", str(cluster.home / "store"))
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s", "--replication", "1")
    old = "old" * 40_000
    cluster.publish("events", [old])
    leader = cluster.leader("events")
    until(lambda: holds(leader, old), "the record to leave the disk")
    # From now on nothing leaves a disk, so the replica keeps all that it copies.
    cluster.run("stream", "set", "events", "--local-retention", "6h")
    cluster.publish("events", ["still local"])

    (new,) = cluster.others(leader)
    assert not cluster.segments(new, "events")
    cluster.make_leader(new, "events")
    assert cluster.read("events", *cluster.via(new)) == [old, "still local"]
    assert holds(new, "still local") and not holds(new, old)
