"""History in a directory store, with full disks and beside a backup."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import urllib.error
import urllib.request

import pytest

from cluster.backups import history_of, publish_history, shards_through, take_step
from cluster.disks import DISK_MIB, MIB, fill_with_records, move_to_small_disk, records
from cluster.open_transactions import begin, producer_of
from rig.waiting import PATIENCE, nothing, until


@pytest.fixture
def alone(small_single):
    """One broker on a small disk. Its stream `events` has history, and six hours of local retention."""
    small_single.run("history", "set", small_single.home / "store")
    small_single.create_stream(name="events", history=True)
    return small_single


def hold(node, step):
    """Takes or renews a backup's hold. Returns whether the broker has it."""
    try:
        take_step(node, step)
    except urllib.error.HTTPError as refusal:
        assert "no longer holds" in refusal.read().decode()
        return False
    return True


def gauge(node, name):
    return node.brokers["dev"].metric(f"felix_history_{name}")


def console_history(node):
    node.spawn("console", ["felixctl", "console"])
    until(lambda: node.output("console"), "the console's link")
    address, secret = re.fullmatch(r"(http://[^/]+)/.*#link=(.*)", node.output("console")[0]).groups()

    def call(path, key, body=None):
        headers = {"authorization": f"Bearer {key}", "x-felix-console": "1", "origin": address}
        with urllib.request.urlopen(urllib.request.Request(f"{address}/console/api/{path}", body, headers)) as answer:
            return json.load(answer)

    return call("ns/default/streams/events", call("link", secret, b"")["key"])["history"]


def test_a_low_disk_ends_a_backups_hold_only_if_that_frees_much_of_it(alone):
    # This disk is low with less than 18 MiB available, and full with less than 6.
    (alone.data / "foreign").write_bytes(bytes(shutil.disk_usage(alone.data).free - 16 * MIB))
    assert hold(alone, "hold")
    sent = records(660)
    # Local retention runs between the two rounds.
    for end in (110, 220):
        alone.publish("events", sent[end - 110 : end])
        until(lambda: history_of(alone)["waiting_bytes"] < MIB, "the upload")
    assert hold(alone, "renew") and history_of(alone)["local_start"] == 0

    alone.publish("events", sent[220:])
    until(lambda: not hold(alone, "renew"), "the hold to end")
    until(lambda: history_of(alone)["local_start"], "the records to leave the disk")
    assert "the disk is full" not in alone.log("dev")
    assert alone.read("events") == sent


def test_a_followers_low_disk_is_freed_before_it_fills(cluster):
    move_to_small_disk(cluster, "dev-2", DISK_MIB)
    cluster.run("history", "set", cluster.home / "store")
    cluster.run("stream", "create", "events", "--history", "--replication", "3")
    cluster.make_leader("dev", "events")
    (cluster.brokers["dev-2"].data / "foreign").write_bytes(
        bytes(shutil.disk_usage(cluster.brokers["dev-2"].data).free - 16 * MIB)
    )
    sent = records(220)
    cluster.publish("events", sent, *cluster.via("dev-3"))
    until(lambda: history_of(cluster)["local_start"], "the records to leave the leader's disk")
    until(
        lambda: not any(int(it.stem) == 0 for it in cluster.brokers["dev-2"].segments("events")),
        "the follower to free them",
    )
    assert "the disk is full" not in cluster.log("dev-2")
    assert cluster.read("events", *cluster.via("dev-2")) == sent


@pytest.mark.long
def test_a_busy_shard_frees_every_disk_and_frees_the_rest_once_it_is_quiet(cluster):
    def is_on_any_disk(offset):
        return any(
            int(it.stem) <= offset for name in cluster.brokers for it in cluster.brokers[name].segments("events")
        )

    cluster.run("history", "set", cluster.home / "store")
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s", "--replication", "3")
    follower = cluster.via(cluster.others(cluster.leader("events"))[0])
    load = "bench ingest --stream events --publishers 1 --in-flight 8 --rate 30 --payload-bytes 64000 --duration 10m"
    publisher = cluster.spawn("publisher", ["felixctl", *load.split(), *follower])
    until(
        lambda: not is_on_any_disk(100) and history_of(cluster)["local_start"] > 100, "the busy shard to free its disks"
    )
    assert publisher.poll() is None
    publisher.kill()
    publisher.wait()
    last = cluster.json("pub", "events", "x" * 64_000)["last_offset"]
    until(lambda: not is_on_any_disk(last), "the quiet shard to free the rest")
    assert set(cluster.read("events", "--format", "%V\\n", *follower)) == {"64000"}
    cluster.run("history", "verify", "events")


def test_the_local_size_limit_frees_the_disk_long_before_the_local_age(single):
    single.run("history", "set", single.home / "store")
    single.run("stream", "create", "events", "--history", "--local-retention-size", "1MiB")
    # A round begins once a whole piece waits.
    single.run("pub", "events", "--whole", "--count", "34", stdin="x" * 500_000)
    until(lambda: history_of(single)["local_start"], "records to leave the disk")
    assert history_of(single)["start"] == 0


def test_status_shows_no_end_below_the_uploaded_end(single):
    single.run("history", "set", single.home / "store")
    single.create_stream(name="events")
    producer = producer_of(single.kafka_bootstrap, "job")
    begin(producer, "events", [("key", "committed")])
    producer.commit_transaction(PATIENCE)
    begin(producer, "events", [("key", "open")])
    single.run("stream", "set", "events", "--history", "--local-retention", "1s")
    until(lambda: history_of(single)["uploaded_end"], "the upload")
    shard = history_of(single)
    assert shard["end"] == shard["uploaded_end"] == 3, "the first transaction has a Begin, a record and a marker"
    producer.abort_transaction(PATIENCE)


def test_status_predicts_a_full_disk_only_while_uploads_fail(alone):
    def broker():
        return alone.json("history", "status")["items"][0]

    (alone.home / "store").rename(alone.home / "away")
    alone.publish("events", records(200))
    until(lambda: broker()["disk_full_in_seconds"] is not None and broker()["problem"], "the prediction")
    (alone.home / "away").rename(alone.home / "store")
    until(lambda: nothing(broker()["problem"]), "the store")
    healthy = broker()
    assert healthy["waiting_bytes"] > MIB
    assert healthy["disk_full_in_seconds"] is None


def test_stream_info_the_metrics_and_the_console_show_what_is_local_remote_and_waiting(alone):
    alone.run("stream", "set", "events", "--local-retention", "1s")
    alone.publish("events", records(10))
    until(lambda: not history_of(alone)["waiting_bytes"] and history_of(alone)["local_start"], "the upload")
    (alone.home / "store").rename(alone.home / "away")
    alone.publish("events", records(3))
    until(lambda: not gauge(alone, "store_ready") or gauge(alone, "shards_failing"), "the condition of the alert")
    names = ("local_bytes", "remote_bytes", "waiting_bytes")

    def differences():
        shard = history_of(alone)
        return {name: (gauge(alone, name), shard[name]) for name in names if gauge(alone, name) != shard[name]}

    until(lambda: nothing(differences()), "the metrics")
    shard, info, (shown,) = history_of(alone), alone.json("stream", "info", "events"), console_history(alone)
    assert shard["remote_bytes"] > 100_000 and shard["local_bytes"] >= shard["waiting_bytes"] > 30_000, shard
    assert all(info[name] == shown[name] == shard[name] for name in names[1:]), (info, shown)
    assert min(info["size_bytes"], shown["local_bytes"]) >= shard["waiting_bytes"], (info, shown)


@pytest.mark.long
def test_full_disks_drop_no_record_while_the_store_is_down_and_empty_once_it_is_back(start):
    cluster = start(3, disk_mib=DISK_MIB)
    store, away = cluster.home / "store", cluster.home / "away"
    cluster.run("history", "set", str(store))
    cluster.run("stream", "create", "events", "--history")
    store.rename(away)
    stored = fill_with_records(cluster, "events")
    until(lambda: "first repair the history store" in cluster.attempt("doctor", timeout="60s").stdout, "the advice")
    report = cluster.attempt("doctor", timeout="60s").stdout
    assert "waits for upload" in report and "--retention-size" not in report, report

    away.rename(store)
    until(lambda: cluster.json("history", "status", "events")["items"][0]["local_start"], "the disks to empty")
    until(lambda: cluster.attempt("pub", "events", "more").returncode == 0, "a publish to be accepted")
    later = records(100, len(stored))
    cluster.publish("events", later)
    leader = cluster.leader("events")
    cluster.kill(leader)
    found = cluster.read("events", *cluster.via(cluster.others(leader)[0]))
    assert [one for one in found if one != "more"] == stored + later


def test_a_backup_starts_over_if_a_store_is_named_between_its_shards_and_its_catalogue(single, backup):
    def name_store(archive):
        if stores:
            single.run("history", "set", stores.pop())
        return 200, archive

    stores = [single.home / "history"]
    with shards_through(single, name_store) as option:
        done = single.attempt("backup", backup, option, timeout="60s")
    assert done.returncode == 0 and "the history store changed" in done.stderr, done
    assert "history" in json.loads((backup / "cluster-backup.json").read_text())


def test_a_backup_says_that_it_waits_for_the_store_and_tries_again(single, backup):
    refusals = [(503, json.dumps({"code": "unavailable", "message": "the store is down"}).encode())]
    with shards_through(single, lambda archive: refusals.pop() if refusals else (200, archive)) as option:
        done = single.attempt("backup", backup, "--keep", "1", option, timeout="60s")
    assert done.returncode == 0 and "the store is down; retrying" in done.stderr, done


@pytest.mark.long
def test_a_backup_outlasts_an_outage_while_the_node_needs_a_manifest(single, backup):
    publish_history(single)
    single.stop_all()
    # A link to itself causes an error that counts as an outage.
    folder, away = next((single.home / "history").rglob("*.manifest")).parent, single.home / "away"
    folder.rename(away)
    folder.symlink_to(folder)
    single.start_all()
    command = [single.felixctl, "backup", backup]
    running = single.cleanup.enter_context(
        subprocess.Popen(command, env={"HOME": single.home}, stderr=subprocess.PIPE, text=True)
    )
    single.cleanup.callback(running.kill)
    line = running.stderr.readline()
    assert "the store is unavailable" in line and "retrying" in line, line
    folder.unlink()
    away.rename(folder)
    assert running.wait(PATIENCE) == 0
    single.run("backup", "verify", backup)


def test_a_backup_shows_its_progress_on_a_terminal(single, backup):
    single.run("pub", "orders", "--whole", stdin="x" * 500_000)
    screen, terminal = os.openpty()
    single.cleanup.callback(os.close, screen)
    command = [single.felixctl, "backup", backup, "--keep", "1"]
    running = single.cleanup.enter_context(
        subprocess.Popen(command, env={"HOME": single.home, "TERM": "xterm"}, stderr=terminal)
    )
    os.close(terminal)
    shown = b""
    # Reading fails once the program has closed the terminal.
    with contextlib.suppress(OSError):
        while more := os.read(screen, 4096):
            shown += more
    assert running.wait(PATIENCE) == 0
    assert re.search(rb"reading [\d.]+ KiB of the backup: [\d.]+ (Ki)?B", shown), shown


def test_a_new_replica_copies_only_the_local_part(start):
    def holds(broker, value):
        found = False
        for segment in cluster.brokers[broker].segments("events"):
            with contextlib.suppress(FileNotFoundError):
                found |= value.encode() in segment.read_bytes()
        return found

    cluster = start(2)
    cluster.run("history", "set", str(cluster.home / "store"))
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s", "--replication", "1")
    old = "old" * 40_000
    cluster.publish("events", [old])
    leader = cluster.leader("events")
    until(lambda: not holds(leader, old), "the record to leave the disk")
    # From now on nothing leaves a disk, so the replica keeps all that it copies.
    cluster.run("stream", "set", "events", "--local-retention", "6h")
    cluster.publish("events", ["still local"])

    (new,) = cluster.others(leader)
    assert not cluster.brokers[new].segments("events")
    cluster.make_leader(new, "events")
    assert cluster.read("events", *cluster.via(new)) == [old, "still local"]
    assert holds(new, "still local") and not holds(new, old)
