"""History and backups work on each kind of bucket, and name a bucket's trouble."""

import json
import os
from pathlib import PurePosixPath

import pytest

from cluster.backups import history_of
from cluster.disks import DISK_MIB, MIB, records
from compat.release import ROOT
from rig.store_proxy import BUCKET, faulty_store
from rig.stores import azurite, s3_mock
from rig.waiting import nothing, until

S3 = f"s3://{BUCKET}"
OLD = ["old" * 40_000]


@pytest.fixture
def mock():
    with s3_mock() as server:
        yield server


@pytest.fixture(params=["object-lock", *(pytest.param(it, marks=pytest.mark.long) for it in ("seaweedfs", "azurite"))])
def bucket(request, mock, tmp_path):
    """The URL of a bucket, and the variables that reach it."""
    if request.param == "azurite":
        with azurite(tmp_path) as variables:
            yield f"az://{BUCKET}", variables
    elif request.param == "seaweedfs":
        with faulty_store(tmp_path) as proxy:
            yield S3, proxy.environment
    else:
        mock.object_lock = True
        yield S3, mock.environment


def with_history(start, url, variables, brokers=3, **options):
    cluster = start(brokers, variables=variables, **options)
    cluster.environment |= variables
    cluster.run("history", "set", f"{url}/history")
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s")
    return cluster


def upload(cluster, values=OLD):
    cluster.publish("events", values)
    until(lambda: nothing(history_of(cluster)["local_start"] < len(values)), "the records to leave the disk")


def findings(cluster):
    items = json.loads(cluster.attempt("doctor", "--json", timeout="60s").stdout)["items"]
    return [it for it in items if it["status"] != "ok"]


def backups(cluster, location):
    return [it["location"] for it in cluster.json("backup", "ls", location)["items"]]


def test_history_and_both_kinds_of_backup_work_with_no_setting_and_after_a_kill(start, bucket):
    url, variables = bucket
    cluster = with_history(start, url, variables)
    upload(cluster)
    cluster.create_stream(name="large")
    cluster.publish("large", [os.urandom(50_000).hex() for _ in range(200)])
    killed = cluster.spawn("killed", ["felixctl", "cluster", "backup", f"{url}/full", "--unencrypted", "--keep", "1"])
    until(lambda: "felix-" in cluster.attempt("backup", "ls", f"{url}/full").stdout, "the backup to begin")
    killed.kill()
    killed.wait()
    for series, options in ("full", []), ("incremental", ["--incremental"]), ("incremental", ["--incremental"]):
        taken = cluster.json("cluster", "backup", f"{url}/{series}", "--unencrypted", "--keep", "1", *options)
        newest = taken["location"]
        assert backups(cluster, f"{url}/{series}") == [newest]
        cluster.run("backup", "verify", newest)

    home = cluster.home / "copy"
    cluster.run("cluster", "restore", newest, "--data-dir", home / "node", "--history-store", f"{url}/other")
    copy = start(1, home, variables=variables)
    cluster.run("stream", "rm", "events", "--yes")
    assert copy.read("events") == OLD


def test_a_backup_to_a_bucket_needs_a_key(shared_of_each_size, mock):
    shared_of_each_size.environment |= mock.environment
    command = ["backup"] if shared_of_each_size.count == 1 else ["cluster", "backup"]
    refused = shared_of_each_size.attempt(*command, f"{S3}/backup")
    assert refused.returncode == 2 and "--key-file" in refused.stderr, refused
    assert mock.keys() == []


def test_backups_use_their_own_credentials_and_endpoint(start, mock):
    cluster = with_history(start, S3, mock.environment)
    upload(cluster)
    with s3_mock("another-key") as other:
        cluster.environment |= {f"FELIX_BACKUP_{name}": value for name, value in other.environment.items()}
        cluster.run("cluster", "backup", f"{S3}/backup", "--unencrypted")
        assert any(key.startswith("backup/history-") for key in other.keys())
    assert all(key.startswith("history/") for key in mock.keys())


def test_other_tools_objects_and_an_archived_backup_stop_nothing_else(start, mock):
    mock.versioning = True
    cluster = with_history(start, S3, mock.environment)
    upload(cluster)
    backup = ["cluster", "backup", f"{S3}/backups", "--unencrypted", "--keep", "1", "--incremental"]
    first = cluster.json(*backup)["location"]
    mock.archived |= {key for key in mock.keys() if key.startswith("backups/")}
    shard = mock.keys(".piece")[0].rpartition("/")[0]
    foreign = {f"{place}/{name}" for place in (shard, "backups", "backups/chunks") for name in ("", "a b#1", "x//y")}
    mock.objects |= dict.fromkeys(foreign, b"")
    assert "is archived" in cluster.attempt("backup", "verify", first).stderr

    cluster.run("backup", "verify", cluster.json(*backup)["location"])
    cluster.make_leader(cluster.others(cluster.leader("events"))[0], "events")
    assert cluster.read("events") == OLD
    cluster.run("history", "verify", "events")
    assert {key for key in foreign if key.startswith("backups/")} <= set(mock.keys())


def test_folders_that_a_console_made_do_not_keep_a_removed_stream_in_the_store(start, mock):
    single = with_history(start, S3, mock.environment, brokers=1)
    upload(single)
    mock.objects |= {f"{folder}/": b"" for folder in PurePosixPath(mock.keys(".piece")[0]).parents[:-1]}
    single.run("stream", "rm", "events", "--yes")
    until(lambda: single.attempt("history", "set", f"{S3}/other").returncode == 0, "the removal")


def test_the_manuals_least_policy_is_enough_and_its_lifecycle_rule_has_old_versions_to_expire(start, mock):
    page = (ROOT / "docs/reference/buckets.md").read_text()
    policy = json.loads(page.partition("```json")[2].partition("```")[0].replace("acme-felix", BUCKET))
    mock.statements, mock.versioning = policy["Statement"], True
    cluster = with_history(start, S3, mock.environment)
    upload(cluster)
    cluster.publish("events", OLD)
    until(lambda: any(key.endswith(".manifest") for key in mock.delete_markers.copy()), "a replaced manifest")
    assert "NoncurrentVersionExpiration" in page
    cluster.run("history", "verify", "events")
    assert cluster.read("events") == OLD * 2
    assert cluster.attempt("cluster", "backup", f"{S3}/outside-the-policy", "--unencrypted").returncode != 0
    cluster.run("stream", "rm", "events", "--yes")
    until(lambda: nothing(mock.keys(".piece")), "the deletion")


def test_an_archived_piece_is_named_and_does_not_count_as_lost(start, mock):
    cluster = with_history(start, S3, mock.environment)
    upload(cluster)
    cluster.make_leader(cluster.others(cluster.leader("events"))[0], "events")
    mock.archived |= set(mock.keys(".piece"))
    failed = cluster.attempt("history", "verify", "events", timeout="60s")
    assert failed.returncode != 0 and "is archived" in failed.stdout + failed.stderr
    assert not history_of(cluster)["damaged"]
    mock.archived.clear()
    assert cluster.read("events") == OLD


def test_refused_deletions_are_reported_until_they_succeed(start, mock):
    def refusals():
        return sum(broker.metric("felix_history_deletion_refused") for broker in cluster.brokers.values())

    cluster = with_history(start, S3, mock.environment)
    upload(cluster)
    cluster.run("cluster", "backup", f"{S3}/backups", "--unencrypted", "--keep", "1")
    mock.denied.add("DELETE")
    done = cluster.attempt("cluster", "backup", f"{S3}/backups", "--unencrypted", "--keep", "1", timeout="60s")
    assert done.returncode == 0 and "cannot be deleted" in done.stderr, done.stderr
    cluster.run("stream", "rm", "events", "--yes")
    until(refusals, "the metric")
    until(lambda: any("AccessDenied" in it["detail"] for it in findings(cluster)), "doctor's finding")
    mock.denied.clear()
    until(lambda: nothing(mock.keys(".piece") or refusals()), "the deletion")


def test_doctor_blames_a_store_that_refuses_uploads_before_the_disks_that_it_fills(start, mock):
    cluster = with_history(start, S3, mock.environment, disk_mib=DISK_MIB)
    mock.denied.add("PUT")
    assert "storage_full" in cluster.attempt("pub", "events", stdin="\n".join(records(DISK_MIB * 110))).stderr
    until(lambda: any("disk" in it["detail"] for it in findings(cluster)), "the full disks")
    until(lambda: any("AccessDenied" in it["detail"] for it in findings(cluster)), "the refusal")
    found = findings(cluster)
    assert found[0]["check"] == "history", found
    assert not [it for it in found if "--retention-size" in it["advice"]]


@pytest.mark.long
def test_a_slow_link_drains_a_backlog_and_carries_each_byte_about_once(start, mock):
    cluster = with_history(start, S3, mock.environment)
    mock.link_rate = 2e6
    cluster.run("stream", "create", "backlog")
    cluster.publish("backlog", [os.urandom(50_000).hex() for _ in range(1_400)])
    cluster.run("stream", "set", "backlog", "--history", "--local-retention", "1s")

    def left():
        is_done = cluster.json("history", "status", "backlog")["items"][0]["uploaded_end"] >= 1_400
        return 0 if is_done else 1 + len(mock.objects)

    until(lambda: nothing(left()), "the uploads")
    assert mock.received_bytes < 150 * MIB


@pytest.mark.parametrize("location", ["s3//bucket/x", "s3:/bucket/x", "file:///x"])
def test_a_mistyped_url_makes_no_local_folder(shared, tmp_path, monkeypatch, location):
    monkeypatch.chdir(tmp_path)
    commands = ["cluster", "backup"], ["backup", "ls"], ["history", "set"], ["dev", "--data-dir", "d", "--history"]
    assert [shared.attempt(*command, location).returncode for command in commands] == [2] * 4
    assert not list(tmp_path.iterdir())
