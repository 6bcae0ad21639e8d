"""Backs up a cluster under load, and restores it into clusters of other sizes."""

import base64
import collections
import contextlib
import itertools
import json
import os
import random
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from deploy.checks import kcat, kcat_line
from rig.cluster import USUAL
from rig.hosts import GATEWAY
from rig.store_proxy import BUCKET, faulty_store
from rig.waiting import nothing, until

# The records of one transaction.
PARTS = 12


@contextlib.contextmanager
def load(host):
    """Publishes all the time. Yields the list of acknowledged records."""
    acknowledged, stop = [], threading.Event()

    def publish():
        for batch in range(1_000_000):
            records = [f"{batch}-{number}" for number in range(500)]
            if host.attempt("felixctl pub orders --idempotent", "\n".join(records)).returncode == 0:
                acknowledged.extend(records)
            if stop.is_set():
                return

    thread = threading.Thread(target=publish)
    thread.start()
    try:
        until(lambda: len(acknowledged) >= 2000, "some load")
        yield acknowledged
    finally:
        stop.set()
        thread.join()


@contextlib.contextmanager
def transactions(host):
    """Keeps committing transactions across shards, and leaves one open. Yields the numbers of the committed ones."""
    host.run("felixctl stream create transfers --shards 3")
    produce = kcat_line(host, "-P -t transfers -K : -X transaction.timeout.ms=3600000 -X transactional.id", host)
    committed, stop = [], threading.Event()

    def commit():
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            records = "".join(f"{part}:{number}\n" for part in range(PARTS))
            if host.attempt(f"{produce}=busy", records).returncode == 0:
                committed.append(str(number))

    thread = threading.Thread(target=commit)
    with subprocess.Popen(host.command(f"{produce}=open"), stdin=subprocess.PIPE, text=True) as unfinished:
        try:
            # kcat reads its input in blocks.
            unfinished.stdin.write("key:open\n" * 1000)
            unfinished.stdin.flush()
            until(lambda: kcat(host, "-C -t transfers -e -X isolation.level=read_uncommitted"), "its records")
            thread.start()
            until(lambda: committed, "some transactions")
            yield committed
        finally:
            stop.set()
            unfinished.kill()
    thread.join()


def check_transactions(host, committed):
    def read_all():
        found = collections.Counter(host.attempt("felixctl read transfers").stdout.split())
        return set(committed) <= set(found) and set(found.values()) == {PARTS} and found

    assert "open" not in until(read_all, "whole transactions")


def fill(host):
    for line in (
        "stream create orders --shards 3",
        "stream create jobs",
        "stream create ticks --durable false",
        "cache create config --shards 2",
        "cache put config theme dark",
        "counter add config visits 41",
        "counter add config window --ttl 24h",
        "commit orders order-7 paid --put status=paid",
        "group create jobs workers --at earliest",
    ):
        host.run(f"felixctl {line}")
    host.run("felixctl pub jobs", "a\nb\nc\nd\n")
    host.run("felixctl group poll jobs workers --max 2 --wait 60s --ack")
    assert kcat(host, "-G readers -X auto.offset.reset=earliest -c 3 jobs") == ["a", "b", "c"]


def check(host, acknowledged):
    until(lambda: host.attempt("felixctl read orders").returncode == 0, "the shards")
    restored = host.run("felixctl read orders").split()
    assert set(acknowledged) <= set(restored) and len(set(restored)) == len(restored)
    assert host.run("felixctl cache get config theme").strip() == "dark"
    assert host.run("felixctl counter add config visits 1").strip() == "42"
    window = json.loads(host.run("felixctl counter add config window --ttl 48h --json"))
    assert window["value"] == 2 and window["expires_in_ms"] <= 24 * 3_600_000, window
    assert host.run("felixctl state get orders order-7 status").strip() == "paid"
    polled = host.run("felixctl group poll jobs workers --max 9 --wait 60s --ack --json")
    assert [json.loads(line)["value"] for line in polled.splitlines()] == ["c", "d"], polled
    assert kcat(host, "-G readers -X auto.offset.reset=earliest -c 1 jobs") == ["d"]
    host.run("felixctl pub ticks now")
    host.run("felixctl pub orders new")


def await_copies(host):
    """Only the stream in memory is left with one copy."""
    assert json.loads(host.run("felixctl cluster hold-retention --json"))["until_ms"]
    host.run("felixctl cluster hold-retention --end --yes")
    until(lambda: [found["detail"] for found in host.findings()] == ["1 shard with one copy, of ticks"], "the copies")


def check_that_a_lost_part_fails_the_backup(host, place):
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(host.attempt, f"felixctl cluster backup {place}")
        while not (parts := list(place.glob("shard-*.tar"))):
            assert not backup.done(), backup.result()
            time.sleep(0.001)
        parts[0].unlink()
    done = backup.result()
    assert done.returncode == 1 and "check_failed" in done.stderr, done
    assert not (place / "cluster-backup.json").exists()


def test_three_hosts_under_load_restore_into_one_and_damage_is_refused(network):
    network.failure_timeout = USUAL
    one, two, three = network.cluster("one", "two", "three")
    fill(one)
    place = network.home / "backup"
    with load(two) as acknowledged, transactions(two) as committed:
        before, committed_before = list(acknowledged), list(committed)
        # Its shards need new leaders while the backup runs.
        three.lose()
        until(lambda: one.attempt("felixctl token show --controlplane").returncode == 0, "the control plane")
        one.run(f"felixctl cluster backup {place}")
    one.refused(f"felixctl cluster backup {place}", 7, "not empty")
    assert not any(file.stat().st_mode & 0o077 for file in [place, *place.iterdir()])
    check_that_a_lost_part_fails_the_backup(one, network.home / "lossy")
    one.refused(f"felixctl cluster restore {place}", 7, "only on a new host")
    one.lose()
    two.lose()

    four = network.add("four")
    manifest = json.loads((place / "cluster-backup.json").read_text())
    largest = max(manifest["parts"], key=lambda part: part["bytes"])["object"]
    for name, damage in (
        (largest, lambda data: data[:5000] + bytes([data[5000] ^ 1]) + data[5001:]),
        ("ledger.tar", lambda data: data[:-1024]),
        (largest, None),
        ("cluster-backup.json", None),
        ("cluster-backup.json", lambda _: json.dumps(manifest | {"parts": manifest["parts"][1:]}).encode()),
    ):
        whole = (place / name).read_bytes()
        (place / name).write_bytes(damage(whole)) if damage else (place / name).unlink()
        four.refused(f"felixctl cluster restore {place}", 1, "damaged_backup")
        assert not list(four.dir.glob("*"))
        (place / name).write_bytes(whole)
    (place / "cluster-backup.json").write_text("\ufeff" + json.dumps(manifest, indent=1), newline="\r\n")
    four.run(f"felixctl cluster restore {place} --dry-run")
    assert not list(four.dir.glob("*"))

    four.run(f"felixctl cluster restore {place}")
    network.cluster("four")
    check(four, before)
    check_transactions(four, committed_before)
    # Streams that had three copies get them again.
    for name in ("five", "six"):
        network.add(name).start().run(four.run("felixctl cluster invite"))
    await_copies(four)


def test_three_hosts_join_a_restored_cluster_only_with_the_right_shares(network):
    [one] = network.cluster("one")
    place, store = network.home / "backup", network.home / "restored"
    for line in (f"history set {network.home}/history", "stream create orders --shards 3", "pub orders kept"):
        one.run(f"felixctl {line}")
    one.run(f"felixctl cluster backup {place}")
    one.lose()
    two, three, spare = map(network.add, ("two", "three", "four"))
    restore = f"felixctl cluster restore {place} --history-store {store}"
    two.run(f"{restore} --share 1/2")
    three.run(f"{restore} --share 2/3")
    network.cluster("two")
    two.refused(f"felixctl cluster backup {network.home}/early", 5, "waits for the shares [2]")

    join = two.run("felixctl cluster invite")
    spare.start().refused(join, 7, "has no share")
    three.refused(join, 7, "the same count in --share and the same --history-store")
    shutil.rmtree(three.dir / "restored")
    three.run(f"{restore}/ --share 2/2")
    three.start().run(join)
    spare.run(two.run("felixctl cluster invite"))
    until(lambda: spare.attempt("felixctl read orders").stdout == "kept\n", "the record")


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_one_host_restores_from_s3_into_three(network):
    network.failure_timeout = USUAL
    [one] = network.cluster("one")
    fill(one)
    # Large enough for an upload in parts.
    large = base64.encodebytes(random.Random(1).randbytes(15 << 20)).decode().replace("\n", "")
    lines = "".join(f"{large[at : at + 100_000]}\n" for at in range(0, len(large), 100_000))
    one.run("felixctl stream create large")
    one.run("felixctl pub large --timeout 120s", lines)
    four = network.add("four")
    with faulty_store(network.home, GATEWAY) as store:
        monday, s3 = f"s3://{BUCKET}/backups/monday", store.environment
        with load(one) as acknowledged:
            before = list(acknowledged)
            one.run(f"felixctl cluster backup {monday} --unencrypted", **s3)
        one.lose()
        four.refused(f"felixctl cluster restore s3://{BUCKET}/backups/sunday", 2, "there is nothing at", **s3)
        four.refused("felixctl cluster restore s3://typo/backups/monday", 1, "no bucket typo", **s3)
        for name, words in (("ACCESS_KEY_ID", "does not know the access key"), ("SECRET_ACCESS_KEY", "key is wrong")):
            four.refused(f"felixctl cluster restore {monday}", 1, words, **s3 | {f"AWS_{name}": "x"})
        four.run(f"felixctl cluster restore {monday}", **s3)
    _, five, _ = network.cluster("four", "five", "six")
    for name in ("stream set orders", "stream set jobs", "stream set large", "cache set config"):
        five.run(f"felixctl {name} --replication 3 --consistency quorum")
    await_copies(five)
    four.lose()
    until(lambda: five.attempt("felixctl cache get config theme").returncode == 0, "new leaders")
    check(five, before)
    assert five.run("felixctl read large --timeout 120s") == lines


def record(number):
    return f"{number} {random.Random(number).randbytes(50_000).hex()}"


def say(text):
    print(time.strftime("%H:%M:%S"), text, flush=True)


def run_long(host, line, stdin=""):
    """Runs a command that may take hours, and shows its progress."""
    done = subprocess.run(host.command(line), env=host.environment, input=stdin, stdout=subprocess.PIPE, text=True)
    assert done.returncode == 0, f"{host.name}# {line}\n{done.stdout}"


def await_uploads(host):
    """Waits until every shard has uploaded all its records, and dropped some from its disk. Fails if that stalls."""

    def waiting():
        shards = host.items("felixctl history status events --timeout 120s")
        return sum(shard["waiting_bytes"] + (shard["local_start"] == 0) for shard in shards)

    until(lambda: nothing(waiting()), "the uploads")


def read_numbers(host):
    """Yields the number of each intact record of the history."""
    command = host.command("felixctl read events --timeout 120s")
    with subprocess.Popen(command, env=host.environment, stdout=subprocess.PIPE, text=True) as read:
        for count, line in enumerate(read.stdout, 1):
            if line == record(number := int(line.partition(" ")[0])) + "\n":
                yield number
            if count % 1000 == 0:
                say(f"read {count // 10} MB")
    assert read.returncode == 0


@pytest.mark.long
@pytest.mark.timeout(36_000)
def test_disaster_restores_everything_in_shares_from_a_faulty_store(network):
    """MEGABYTES sets the size of the history, and OUTAGE the seconds for which the store refuses to copy it."""
    outage = int(os.environ.get("OUTAGE", 120))
    numbers = range(int(os.environ.get("MEGABYTES", 1000)) * 10)
    batches = [numbers[at : at + 200] for at in range(0, len(numbers), 200)]
    for name in ("history.keys", "backup.key"):
        (network.home / name).write_text(os.urandom(32).hex())
    key, backups = f"--key-file {network.home}/backup.key", f"s3://{BUCKET}/backups"
    faults = ("refuse", "throttle", "lose", "break")
    with faulty_store(network.home, GATEWAY) as store:
        for name in ("one", "two", "three", "four", "five"):
            history_keys = {"FELIX_HISTORY_KEY_FILE": f"{network.home}/history.keys"}
            network.add(name).environment |= store.environment | history_keys
        say("starting three hosts")
        one, *_ = old = network.cluster("one", "two", "three")
        fill(one)
        for line in (
            f"history set s3://{BUCKET}/history",
            "stream create events --shards 3 --history --local-retention 1s",
            "schedule add orders yearly report --cron @yearly",
            f"service-account create billing --role role:viewer --out {network.home}/billing.key",
        ):
            one.run(f"felixctl {line}")
        for batch in batches:
            lines = (json.dumps({"key": str(it), "value": record(it)}) for it in batch)
            run_long(one, "felixctl pub events --idempotent --ndjson --timeout 600s", "\n".join(lines))
            say(f"published {batch.stop // 10} MB")
        await_uploads(one)
        schedules = one.items("felixctl schedule ls orders")

        def puts(name=""):
            return sum("/backups/" in it.path and name in it.path and it.method == "PUT" for it in store.requests)

        take = f"felixctl cluster backup {backups} {key} --keep 1"
        say("killing a backup")
        with subprocess.Popen(one.command(take), env=one.environment) as killed:
            until(lambda: killed.poll() is not None or puts() > 5, "the first parts")
            killed.kill()
        assert [it["state"] for it in one.items(f"felixctl backup ls {backups}")] == ["unfinished"]

        say("taking a backup under load, while the store fails")
        with ThreadPoolExecutor() as pool, store.failing(*faults, share=0.1):
            with load(one) as acknowledged:
                before, earlier, earlier_history = list(acknowledged), puts(), puts("/history-")
                backup = pool.submit(run_long, one, take)
                until(lambda: backup.done() or puts() > earlier + 5, "the first parts")
                with store.failing("throttle"):
                    # A backup that is reading its parts back sends no PUT until the store returns.
                    refused, end = puts(), time.monotonic() + 30
                    until(lambda: backup.done() or puts() > refused + 20 or time.monotonic() > end, "many refusals")
            until(lambda: backup.done() or puts("/history-") > earlier_history, "the first history", seconds=600)
            # By default this outlasts the brokers' hold, which the backup must keep renewing.
            say(f"the store refuses every request for {outage} s")
            with store.failing("throttle", "refuse"):
                wait([backup], outage)
            backup.result()
        assert not any("uploads" in request.path for request in store.requests)
        [listed] = one.items(f"felixctl backup ls {backups}")
        assert listed["key"] and listed["bytes"] > len(numbers) * 100_000
        say(f"destroying the three disks; the backup has {listed['bytes'] / 1e6:.0f} MB")
        for host in old:
            host.lose()
        for host in old:
            shutil.rmtree(host.dir)

        four, five = network.hosts["four"], network.hosts["five"]
        restore = f"felixctl cluster restore {listed['location']}"
        four.refused(restore, 1, "wrong_key")
        four.refused(f"{restore} {key}", 2, "--history-store")
        four.refused(f"{restore} {key} --history-store s3://{BUCKET}/history", 7, "not empty")
        restored_at = len(store.requests)
        with store.failing(*faults, share=0.1):
            for host, share in ((five, "2/2"), (four, "1/2")):
                say(f"restoring share {share}, while the store fails")
                run_long(host, f"{restore} {key} --history-store s3://{BUCKET}/restored --share {share}")
        held = [{it.relative_to(host.dir) for it in host.dir.glob("restored/*/*/*/*@*/*")} for host in (four, five)]
        assert all(held) and held[0].isdisjoint(held[1])
        five.refused(f"felixctl cluster init --address {five.address}", 7, "share 1")
        say("starting two hosts")
        network.cluster("four")
        assert any("it waits for share 2" in found["detail"] for found in four.findings())
        five.start().run(four.run("felixctl cluster invite"))
        check(five, before)
        assert five.items("felixctl schedule ls orders") == schedules
        as_billing = f"felixctl --service-account-key-file {network.home}/billing.key"
        assert five.run(f"{as_billing} cache get config theme").strip() == "dark"
        five.refused(f"{as_billing} pub orders forbidden", 4, "stream.publish")
        say("reading the history")
        assert sorted(read_numbers(five)) == list(numbers)
        assert not any(f"/{BUCKET}/history/" in request.path for request in store.requests[restored_at:])
