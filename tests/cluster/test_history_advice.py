"""The tools tell an operator what a loss or a mistake means for history."""

import json
import os
import shutil
import subprocess

import pytest

from cluster.backups import history_of, publish_history
from cluster.liveness import await_live
from rig.waiting import PATIENCE, nothing, until


def test_doctor_and_promote_say_that_history_is_lost_with_the_last_copy(cluster):
    warning = "unreadable too, and only a backup brings it back"
    lose_only_copy(cluster, "one")
    assert warning in cluster.attempt("doctor", "--json").stdout
    assert "all history if no copy survives" in " ".join(cluster.run("shard", "promote", "--help").split())

    shutil.rmtree(cluster.brokers["dev-3"].data)
    cluster.start("dev-3")
    await_live(cluster, "dev-3")
    assert warning in cluster.run("shard", "promote", "one", "--accept-loss")


def test_a_shard_that_lost_its_last_copy_shows_its_paused_deletion_without_a_publish(cluster):
    def is_paused():
        return cluster.json("history", "status", "one")["items"][0]["deletion_paused"]

    lose_only_copy(cluster, "one")
    shutil.rmtree(cluster.brokers["dev-3"].data)
    cluster.start("dev-3")
    await_live(cluster, "dev-3")
    cluster.run("shard", "promote", "one", "--accept-loss")
    until(lambda: "deletes nothing from the store" in cluster.attempt("doctor", "--json").stdout, "the warning")
    assert is_paused()
    cluster.run("history", "resume", "one", "--yes")
    assert not is_paused()
    cluster.publish("one", ["new"])
    assert cluster.read("one") == ["new"]
    cluster.run("history", "verify", "one")


def test_status_and_doctor_say_that_their_figures_leave_out_a_broker_that_is_down(cluster):
    lose_only_copy(cluster, "one")
    note = "leave out any shard whose leader is down: dev-3"
    until(lambda: note in cluster.attempt("history", "status").stderr, "status to name the broker")
    until(lambda: note in cluster.attempt("doctor", "--json").stdout, "doctor to name the broker")


def test_verify_names_a_shard_without_a_leader_and_checks_the_others(cluster):
    lose_only_copy(cluster, "one")
    cluster.run("stream", "create", "two", "--history", "--replication", "1")
    cluster.publish("two", ["kept"])
    done = cluster.attempt("history", "verify", "--json")
    assert done.returncode != 0 and "cannot check shard 0 of one" in done.stderr
    assert [it["stream"] for it in json.loads(done.stdout)["items"]] == ["two"]


def test_the_advice_for_checking_encrypted_history_in_a_backup_works(cluster):
    brokers_key, both_keys = cluster.home / "history.key", cluster.home / "backup.key"
    brokers_key.write_text(os.urandom(32).hex())
    both_keys.write_text(f"{os.urandom(32).hex()}\n{brokers_key.read_text()}")
    restart_with(cluster, {"FELIX_HISTORY_KEY_FILE": str(brokers_key)})
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s")
    cluster.publish("events", ["old" * 40_000])
    until(lambda: cluster.json("history", "status", "events")["items"][0]["local_start"], "the upload")
    assert "taken with --key-file" in cluster.attempt("cluster", "backup", cluster.home / "plain").stderr
    done = cluster.attempt("cluster", "backup", cluster.home / "sealed", "--key-file", both_keys)
    assert done.returncode == 0 and "unchecked" not in done.stderr, done.stderr


def test_a_new_store_may_not_end_with_a_space(shared, tmp_path):
    refused = shared.attempt("history", "set", tmp_path / "history ")
    assert refused.returncode == 2 and "ends with a space" in refused.stderr
    assert not (tmp_path / "history ").exists()


def test_skip_advises_an_export_and_then_serves_no_skipped_record_from_memory(single):
    piece = store_one_record(single)
    single.run("stream", "set", "events", "--local-retention", "6h")
    piece.unlink()
    assert single.attempt("history", "verify", "events", timeout="60s").returncode == 1
    assert single.run("read", "events").count("old") == 40_000
    question = single.attempt("history", "skip", "events", timeout="60s").stderr

    single.run("history", "skip", "events", "--yes")
    single.run("pub", "events", "new")
    assert single.run("read", "events").split() == ["new"]
    assert "first try to export" in question


@pytest.mark.long
def test_stream_ls_counts_every_stream_while_the_store_fails(single):
    piece = store_one_record(single)
    single.run("pub", "orders", "one")
    single.stop_all()
    single.start_all()
    single.run("history", "verify", "events")
    until(lambda: nothing(history_of(single)["problem"]), "the store")
    # A link to itself causes an error that counts as an outage.
    piece.unlink()
    piece.symlink_to(piece)
    command = [single.felixctl, "stream", "ls", "--json"]
    done = subprocess.run(command, env={"HOME": single.home}, capture_output=True, text=True, check=True)
    records = {it["stream"]: it.get("records") for it in json.loads(done.stdout)["items"]}
    assert (records["events"], records["orders"]) == (1, 1), done
    assert "the history of events" in done.stderr


def test_naming_a_moved_store_advises_adopting_its_new_place(single):
    old, new = single.home / "history", single.home / "moved"
    publish_history(single)
    old.rename(new)
    old.mkdir(exist_ok=True)
    refused = single.attempt("history", "set", new, timeout="60s")
    assert refused.returncode == 1 and f"history resume --store {new}" in refused.stderr, refused
    assert "write a new id" not in refused.stderr
    single.run("history", "resume", "--store", new, "--yes")


def test_a_shard_forgets_the_errors_of_a_store_that_was_replaced(single):
    store_one_record(single)
    (single.home / "history").rename(single.home / "away")
    assert single.attempt("history", "verify", "events", timeout="60s").returncode != 0
    # The check stops at the missing owner, so it takes an upload to give the shard an error.
    single.run("pub", "events", "more")
    assert "or mount it" in until(lambda: history_of(single)["problem"], "the upload to fail")
    single.run("history", "set", single.home / "history", "--start-over", "--yes")
    until(lambda: history_of(single)["damaged"], "the shard to list the new store")
    assert "or mount it" not in single.attempt("doctor", timeout="60s").stdout


@pytest.mark.long
def test_a_cluster_backup_names_a_stream_that_was_deleted_meanwhile(cluster):
    lose_only_copy(cluster, "one")
    backup = cluster.spawn("backup", ["felixctl", "cluster", "backup", str(cluster.home / "backup")])
    until(lambda: "retrying" in cluster.log("backup"), "the backup to wait for the shard")
    cluster.run("stream", "rm", "one", "--yes")
    assert backup.wait(PATIENCE) == 0
    assert "/one was deleted during the backup" in cluster.log("backup")


def test_verify_names_the_objects_of_a_forgotten_key_while_the_brokers_still_have_it(cluster):
    def use_keys(*digits):
        keys.write_text("\n".join(it * 64 for it in digits))
        restart_with(cluster, {"FELIX_HISTORY_KEY_FILE": str(keys)})

    keys = cluster.home / "keys"
    use_keys("a")
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("stream", "create", "one", "--history", "--local-retention", "1s")
    cluster.publish("one", ["old"])
    until(lambda: cluster.json("history", "status", "one")["items"][0]["uploaded_end"], "the upload")
    old = cluster.run("history", "status").splitlines()[0].split()[-1]
    use_keys("b", "a")
    until(
        lambda: "," in cluster.run("history", "status").splitlines()[0].partition("encrypted with")[2], "the second key"
    )
    clean = cluster.attempt("history", "verify")
    assert clean.returncode == 0 and "keep the keys" in clean.stderr and old in clean.stderr
    assert "only the namespace default" in clean.stderr

    cluster.run("history", "forget-key", old, "--yes")
    verify = ["history", "verify", "one", "--json", *cluster.via(cluster.others(cluster.leader("one"))[0])]
    until(lambda: cluster.attempt(*verify).returncode == 1, "the leader to learn of it")
    faults = cluster.attempt(*verify).stdout
    assert all(f".{kind} (intact, but needs the forgotten key {old}" in faults for kind in ("piece", "manifest")), (
        faults
    )
    assert cluster.read("one") == ["old"]
    summary = json.loads(cluster.attempt(*verify).stderr)["error"]
    assert "encrypted with a forgotten key" in summary and "damaged" not in summary


def test_a_group_gets_every_record_before_a_skipped_end(cluster):
    def upload(value):
        offset = cluster.json("pub", "one", "--file", record, "--key", value, "--count", "3")["last_offset"]
        until(lambda: cluster.json("history", "status", "one")["items"][0]["local_start"] > offset, "the upload")
        await_removal(cluster, offset)
        return set(store.rglob("*.piece"))

    store, record = cluster.home / "history", cluster.home / "record"
    record.write_text("x" * 40_000)
    cluster.run("history", "set", store)
    cluster.run("stream", "create", "one", "--history", "--local-retention", "1s")
    kept = upload("kept")
    for piece in upload("lost") - kept:
        piece.unlink()
    follower = cluster.leader("one")
    cluster.make_leader(cluster.others(follower)[0], "one")
    assert cluster.attempt("history", "verify", "one").returncode == 1
    cluster.run("history", "skip", "one", "--yes")
    polled = cluster.run(
        "group", "poll", "one", "workers", "--max", "100", "--wait", "20s", "--json", *cluster.via(follower)
    )
    assert polled.count('"kept"') == 3


@pytest.mark.parametrize("outage", ["unmounted", "retried"])
def test_an_empty_poll_says_that_its_records_wait_for_the_store(cluster, outage):
    follower = break_store(cluster, outage)
    cluster.run("group", "seek", "one", "current", "--to", "latest", "--yes", *follower)
    behind, current = (cluster.attempt("group", "poll", "one", it, *follower) for it in ("behind", "current"))
    assert (current.returncode, current.stdout, current.stderr) == (0, "", "")
    assert (behind.returncode, behind.stdout) == (0, "")
    assert "wait for the history store" in behind.stderr and "felixctl doctor" in behind.stderr


def test_an_empty_poll_does_not_blame_a_lost_piece_that_the_group_has_passed(cluster):
    def upload():
        offset = cluster.json("pub", "one", "x" * 100_000)["last_offset"]
        await_removal(cluster, offset)
        return str(offset)

    store = cluster.home / "history"
    cluster.run("history", "set", store)
    cluster.run("stream", "create", "one", "--history", "--local-retention", "1s")
    upload()
    (passed,) = store.rglob("*.piece")
    offset = upload()
    passed.unlink()
    assert cluster.attempt("history", "verify", "one").returncode == 1
    group = ["one", "workers", *cluster.via(cluster.others(cluster.leader("one"))[0])]
    cluster.run("group", "seek", *group, "--to", offset, "--yes")
    cluster.run("group", "settings", *group, "--shared", "--max-running", "1")
    assert "xxx" in cluster.run("group", "poll", *group, "--wait", "20s")
    cluster.publish("one", ["held back by the limit"])
    polled = cluster.attempt("group", "poll", *group)
    assert (polled.returncode, polled.stdout, polled.stderr) == (0, "", "")


@pytest.mark.parametrize("outage", ["unmounted", "retried"])
def test_a_seek_by_time_names_the_store_that_is_down(cluster, outage):
    seek = ["group", "seek", "one", "workers", *break_store(cluster, outage)]
    cluster.run(*seek, "--to", "1", "--yes")
    failed = cluster.attempt(*seek, "--to", "-1h", timeout="4s")
    assert failed.returncode == 5
    assert "history store" in failed.stderr and "shard is served" not in failed.stderr


def test_a_read_from_a_time_names_the_store_that_is_down(cluster):
    failed = cluster.attempt("read", "one", "--from", "-1h", *break_store(cluster, "retried"), timeout="4s")
    assert failed.returncode == 5 and "cannot look up the time in the history store" in failed.stderr


def test_a_mistyped_certificate_file_is_named(cluster):
    store = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "AWS_ENDPOINT": cluster.controlplane_url}
    restart_with(cluster, store | {"SSL_CERT_FILE": str(cluster.home / "typo")})
    assert "SSL_CERT_FILE" in cluster.attempt("history", "set", "s3://felix/history").stderr


def test_verify_tells_an_outage_from_damage(cluster):
    failed = cluster.attempt("history", "verify", "one", *break_store(cluster, "unmounted"))
    assert failed.returncode == 5 and "felixctl doctor" in failed.stderr


def test_verify_fails_without_the_stores_owner(single):
    store_one_record(single)
    (single.home / "history/owner").unlink()
    assert single.attempt("history", "verify").returncode == 5


def test_a_failed_poll_names_the_lost_piece(cluster):
    follower = break_store(cluster, "lost")
    # With --wait, a retry can have only a millisecond left, and then ends empty before the store has answered.
    failed = cluster.attempt("group", "poll", "one", "workers", *follower, timeout="4s")
    assert failed.returncode == 5 and ".piece" in failed.stderr


def test_dev_says_how_to_start_after_a_mistyped_store(single):
    store_one_record(single)
    single.stop_all()
    refused = single.attempt(
        "dev", "--data-dir", single.data, "--port-base", "0", "--history", single.home / "typo", timeout="60s"
    )
    assert refused.returncode != 0 and "without --history it starts" in refused.stderr, refused
    single.start_all()
    assert single.run("read", "events").count("old") == 40_000


def restart_with(cluster, variables):
    """Adds variables for every program, and restarts one broker after the other."""
    cluster.environment |= variables
    for name in cluster.brokers:
        cluster.stop(name)
        cluster.start(name)


def await_removal(cluster, offset):
    """Waits until this offset of the stream `one` has left every disk."""

    def holding():
        return [it for broker in cluster.brokers.values() for it in broker.segments("one") if int(it.stem) <= offset]

    until(lambda: nothing(holding()), "every disk")


def store_one_record(single):
    """Returns the only piece in the store, once its record has left the disk."""
    single.run("history", "set", single.home / "history")
    single.run("stream", "create", "events", "--history", "--local-retention", "1s")
    single.run("pub", "events", "--whole", stdin="old" * 40_000)
    until(lambda: history_of(single)["local_start"], "the record to leave the disk")
    (piece,) = (single.home / "history").rglob("*.piece")
    return piece


def break_store(cluster, outage):
    """Moves a record of the stream `one` to the store, which then fails. Returns the options to use a follower."""
    store = cluster.home / "history"
    cluster.run("history", "set", store)
    cluster.run("stream", "create", "one", "--history", "--local-retention", "1s")
    cluster.publish("one", ["old" * 40_000])
    await_removal(cluster, 0)
    # The first leader still has the record in memory.
    follower = cluster.leader("one")
    cluster.make_leader(cluster.others(follower)[0], "one")
    cluster.run("history", "verify", "one")
    if outage == "unmounted":
        store.rename(cluster.home / "away")
    elif outage == "lost":
        for piece in list(store.rglob("*.piece")):
            piece.unlink()
    else:
        # A link to itself causes an error that the leader retries before it reports it.
        for piece in list(store.rglob("*.piece")):
            piece.unlink()
            piece.symlink_to(piece)
    return cluster.via(follower)


def lose_only_copy(cluster, stream):
    """Creates a stream with history on dev-3 alone, and kills that broker."""
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("stream", "create", stream, "--history", "--replication", "1")
    cluster.make_leader("dev-3", stream)
    cluster.publish(stream, ["lost"])
    cluster.kill("dev-3")
    until(lambda: cluster.json("shard", "info", stream)["code"] == "no_majority", "the broker to be marked down")
