"""A tenant's storage has one limit across the cluster, and neither it nor strangers harm another tenant."""

import contextlib
import itertools
import json
import os
import re
import resource
import select
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka as kafka
import pytest
from confluent_kafka.admin import AdminClient, NewPartitions, NewTopic

from cluster.disks import MIB, eventually, records
from cluster.open_transactions import begin, producer_of
from rig.kafka.transactional import HOUR_MS, Producer
from rig.kafka.wire import Wire
from rig.tcp import TcpClient
from rig.waiting import PATIENCE, nothing, until

QUOTA = 12 * MIB
# What docs/reference/limits.md states for the last test.
MEMORY_MAX = 512 * MIB
# The quota of connections, and all relays of a broker.
CONNECTIONS, RELAYS = 20, 256
INVALID_TRANSACTION_TIMEOUT = 50
REFUSED = 4
# Each of these commands stores its standard input.
WRITES = {
    "records": ["pub", "held"],
    "memory": ["pub", "held"],
    "history": ["pub", "held"],
    "waiting jobs": ["pub", "held", "--in", "24h"],
    "cache": ["cache", "put", "held"],
}


def usage(cluster, scope="tenant"):
    return next(it for it in cluster.json("quota", "usage")["items"] if it["scope"] == scope)


def through_follower(cluster, stream):
    return cluster.via(cluster.others(cluster.leader(stream))[0])


def is_refused(cluster, *command, stdin=""):
    done = cluster.attempt(*command, stdin=stdin, timeout="3s")
    if done.returncode == 0 or "storage_bytes" not in done.stderr:
        return False
    assert done.returncode == REFUSED, done
    return True


def fill(cluster, kind):
    """Stores one kind of thing until the quota refuses it, and then deletes it."""
    noun = "cache" if kind == "cache" else "stream"
    options = {"memory": ["--durable=false", "--shards", "64", "--spread-keyless"]}
    options["history"] = ["--history", "--local-retention", "1s"]
    cluster.run(noun, "create", "held", *options.get(kind, []))
    keys = itertools.count()

    def is_full():
        key = [next(keys)] if kind == "cache" else []
        was_refused = is_refused(cluster, *WRITES[kind], *key, stdin="\n".join(records(90)))
        return was_refused and usage(cluster)["bytes"] > QUOTA * 0.75

    until(is_full, f"the quota to refuse {kind}")
    # Logs reserve space ahead.
    assert usage(cluster)["bytes"] < QUOTA * 3
    if kind == "history":
        until(lambda: usage(cluster)["history_bytes"], "history to count")
    if kind == "cache":
        for key in cluster.json("cache", "ls-keys", "held")["items"]:
            cluster.run("cache", "rm", "held", key["key"])
        eventually(cluster, "cache", "put", "held", "small", "value")
    cluster.run(noun, "rm", "held", "--yes")
    until(lambda: usage(cluster)["bytes"] < MIB, "the usage to fall")


@pytest.mark.parametrize("scope", ["tenant", pytest.param("namespace", marks=pytest.mark.long)])
def test_past_the_quota_records_are_refused_and_everything_that_frees_space_goes_on(cluster, scope):
    for stream in "big", "small":
        cluster.create_stream(name=stream)
    cluster.make_leader(cluster.others(cluster.leader("big"))[0], "small")
    cluster.create_cache(name="keys")
    cluster.run("cache", "put", "keys", "old", "value")
    cluster.publish("small", ["job"])
    producer = producer_of(cluster.kafka_bootstrap, "open")
    begin(producer, "small", [("key", "committed")])
    # Three copies of these exceed the quota even after the idle log has freed the space that it reserved ahead.
    cluster.publish("big", records(450))
    cluster.run("quota", "set", "--storage-bytes", QUOTA, *["--of-namespace", "default"] * (scope == "namespace"))
    until(lambda: is_refused(cluster, "pub", "big", "more"), "the quota")
    until(lambda: usage(cluster, scope)["bytes"] >= QUOTA, "the usage")
    follower = through_follower(cluster, "small")
    until(lambda: is_refused(cluster, "cache", "put", "keys", "new", "value", *follower), "the cache's leader")
    for broker in cluster.brokers.values():
        until(lambda broker=broker: broker.metric("felix_tenant_storage_quota_used_ratio") >= 1, "the metric")
    assert is_refused(cluster, "pub", "small", "more", *follower)
    assert "so its new records are refused" in cluster.attempt("doctor", "--json").stdout
    cluster.run("quota", "set", "--of-principal", "p:other", "--connections", "1")
    assert {it["storage_bytes"] for it in cluster.json("quota", "ls")["items"]} == {QUOTA, None}

    producer.commit_transaction(PATIENCE)
    until(lambda: cluster.read("small", *follower) == ["job", "committed"], "the commit")
    assert "job" in cluster.run("group", "poll", "small", "workers", "--ack", "--wait", "20s", *follower)
    cluster.run("cache", "rm", "keys", "old", *follower)
    with cluster.fault("kill", cluster.leader("big")):
        until(lambda: is_refused(cluster, "pub", "big", "more"), "the next leader to refuse")
    cluster.run("stream", "purge", "big", "--yes")
    eventually(cluster, "pub", "small", "more")


@pytest.mark.parametrize("kind", ["waiting jobs", "cache"])
def test_what_is_not_a_record_counts_too(start, kind):
    cluster = start(3)
    cluster.run("quota", "set", "--storage-bytes", QUOTA)
    fill(cluster, kind)


def test_the_runs_of_schedules_are_charged_and_are_cancelled_by_principal(cluster):
    cluster.run("quota", "set", "--publish-records-per-second", "2")
    cluster.create_stream(name="ticks")
    follower = through_follower(cluster, "ticks")
    cluster.run("pub", "ticks", "later", "--in", "1h", *follower)
    for number in range(5):
        cluster.run("schedule", "add", "ticks", number, "now", "--cron", "* * * * * *", "--missed", "all", *follower)
    began, before = time.monotonic(), len(cluster.read("ticks"))
    until(lambda: len(cluster.read("ticks")) >= before + 12, "more runs")
    # The quota bounds this on a machine of any speed. Without it, there would be five runs a second.
    assert len(cluster.read("ticks")) - before <= 2 * (time.monotonic() - began) + 4

    assert {it["added_by"] for it in cluster.json("schedule", "ls", "ticks", *follower)["items"]} == {"p:dev"}
    assert cluster.attempt("schedule", "cancel", "ticks", "--added-by", "sa:other", "--yes").returncode == 3
    assert cluster.json("schedule", "cancel", "ticks", "--added-by", "p:dev", "--yes", *follower)["count"] == 6
    assert cluster.json("schedule", "ls", "ticks")["items"] == []


def test_doctor_and_purge_name_a_silent_transaction_and_the_storage_quota_ends_it(start):
    def is_reported():
        return "transaction ls --stream ledger" in cluster.attempt("doctor", "--json").stdout

    # On a machine whose own disk is low, the transaction would be aborted at once.
    cluster = start(3, disk_mib=1024)
    cluster.create_stream(name="ledger")
    producer = producer_of(cluster.kafka_bootstrap, "silent")
    begin(producer, "ledger", [("key", "value")])
    cluster.publish("ledger", records(400))
    assert "open transaction silent" in cluster.attempt("stream", "purge", "ledger", "--yes").stderr
    until(is_reported, "doctor's finding")
    cluster.run("quota", "set", "--storage-bytes", QUOTA)
    until(lambda: nothing(cluster.json("transaction", "ls")["items"]), "the abort")
    until(lambda: not is_reported() and usage(cluster)["bytes"] < MIB, "the space")


def test_an_operator_sets_the_longest_timeout_of_transactions(start):
    with Wire(start(3, variables={"FELIX_TRANSACTION_TIMEOUT_MAX_MS": "60000"})) as wire:
        producer = Producer(wire, "patient")
        until(lambda: nothing(producer.init(60_000)), "the id")
        assert producer.init(HOUR_MS) == INVALID_TRANSACTION_TIMEOUT


def test_past_the_quota_tombstones_still_shrink_a_compacted_stream(cluster):
    def key_of(number):
        """Together, these tombstones are larger than a quarter of the quota."""
        return str(number).rjust(4000, "0")

    def lines(values):
        return "".join(json.dumps({"key": key_of(key), "value": value}) + "\n" for key, value in enumerate(values))

    cluster.run("stream", "create", "latest", "--cleanup", "compact")
    cluster.create_stream(name="plain")
    values = list(records(500))
    cluster.run("pub", "latest", "--ndjson", stdin=lines(values))
    until(lambda: usage(cluster)["bytes"] > QUOTA, "the usage")
    assert "already stores" in cluster.attempt("quota", "set", "--storage-bytes", QUOTA).stderr
    follower = through_follower(cluster, "latest")
    for stream, refused in ("latest", [None, "more"]), ("plain", [None]):
        until(lambda stream=stream, refused=refused: is_refused(cluster, "pub", stream, "--ndjson", stdin=lines(refused)))

    cluster.run("pub", "latest", "--ndjson", *follower, stdin=lines([None] * 200))
    producer = kafka.Producer({"bootstrap.servers": cluster.kafka_bootstrap, "batch.num.messages": 10})
    for key in range(200, len(values)):
        producer.produce("latest", None, key_of(key))
    assert producer.flush(PATIENCE) == 0

    until(lambda: usage(cluster)["bytes"] < QUOTA, "compaction")
    eventually(cluster, "pub", "plain", "more")


def test_no_way_of_creating_shards_passes_their_quota(cluster):
    def refusal(*command):
        failure = json.loads(cluster.attempt(*command, "--json").stderr.splitlines()[-1])
        assert failure["exit"] == REFUSED
        return failure["code"]

    cluster.run("namespace", "create", "small")
    cluster.run("quota", "set", "--shards", "4", "--of-namespace", "small")
    small = "--namespace", "small"
    cluster.run("stream", "create", "first", "--shards", "3", *small)
    assert refusal("stream", "create", "second", "--shards", "2", *small) == "quota_exceeded"
    assert refusal("cache", "create", "second", "--shards", "2", *small) == "quota_exceeded"
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap})
    requests = (admin.create_topics, NewTopic("small.second", 2)), (admin.create_partitions, NewPartitions("small.first", 5))
    for (ask, wanted), validate_only in itertools.product(requests, (False, True)):
        (answer,) = ask([wanted], validate_only=validate_only).values()
        assert answer.exception(PATIENCE).args[0].code() == kafka.KafkaError.POLICY_VIOLATION
    cluster.run("cache", "create", "second", "--shards", "1", *small)
    cluster.run("stream", "create", "elsewhere", "--shards", "5")

    cluster.run("quota", "set", "--shards", "9")
    assert refusal("stream", "create", "third") == "quota_exceeded"
    cluster.run("stream", "set", "elsewhere", "--retention-age", "1d", "--yes")
    cluster.run("stream", "rm", "elsewhere", "--yes")
    cluster.run("stream", "create", "third")


# A broker relays half as many connections as it admits from one address.
FEW_RELAYS = {"FELIX_MAX_CONNECTIONS_PER_IP": "512"}


def take_all_connections_and_relays(cluster):
    """The tenant `dev` takes what one broker gives it, and the tenant `modest` must still get a connection and a relay."""
    entry, far = (broker.address for broker in list(cluster.brokers.values())[:2])
    with contextlib.ExitStack() as cleanup:

        def connect():
            return cleanup.enter_context(contextlib.closing(TcpClient(cluster, entry)))

        greedy = []
        while (answer := (client := connect()).log_in("dev", cluster.token))["type"] != "error":
            greedy.append(client)
            assert len(greedy) <= CONNECTIONS
        assert "connections" in answer["message"] and greedy
        assert not all(greedy[-1].reaches(far) for _ in range(RELAYS))
        modest = connect()
        assert modest.log_in("modest", cluster.mint([], tenant="modest"))["type"] != "error"
        assert modest.reaches(far)


def test_a_tenant_that_takes_all_its_connections_and_relays_leaves_some_for_another(start):
    cluster = start(3, variables=FEW_RELAYS)
    cluster.create_tenant("modest")
    cluster.run("quota", "set", "--connections", CONNECTIONS)
    # A broker that knows a later stream knows the quota too.
    cluster.read(cluster.create_stream(), *cluster.via("dev"))
    take_all_connections_and_relays(cluster)


def keep_strangers_waiting(cluster, count, done):
    """Holds connections that send most of a first message, and replaces those that are closed."""
    hello, request = b"\x16\x03\x01\x3f\xff" + bytes(16_000), struct.pack(">i", 65_000) + bytes(60_000)
    ports = [pair for it in cluster.brokers.values() for pair in ((it.address, hello), (it.kafka_bootstrap, request))]
    waiting, closing = {}, select.poll()
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(lambda: [it.close() for it in waiting.values()])
        for number, (address, message) in enumerate(itertools.cycle(ports)):
            while len(waiting) == count and not done.is_set():
                for descriptor, _ in closing.poll(100):
                    closing.unregister(descriptor)
                    waiting.pop(descriptor).close()
            if done.is_set():
                return number
            host, port = address.rsplit(":", 1)
            # Some share the address of the other tenant's clients.
            stranger = socket.create_connection((host, int(port)), PATIENCE, (f"127.0.0.{1 + number % 5}", 0))
            waiting[stranger.fileno()] = stranger
            closing.register(stranger, select.POLLIN)
            with contextlib.suppress(ConnectionError):
                stranger.sendall(message)


def keep_writing(cluster, done):
    """The tenant `modest` logs in anew for each record, over each transport in turn."""
    command = ["felixctl", "pub", "orders", "x", "--tenant", "modest", "--timeout", "60s"]
    login = {"FELIX_AUTH_TOKEN": cluster.mint([], tenant="modest", seconds=3600)}
    for count, transport in enumerate(itertools.cycle(["quic", "tcp"])):
        if done.wait(0.2):
            return count
        writer = cluster.spawn("modest", command, login | {"FELIX_TRANSPORT": transport}, stdin=None)
        assert writer.wait(PATIENCE) == 0, cluster.log("modest")


def fill_dead_letters(cluster):
    """Dead letters keep their contents after retention has removed their records."""
    cluster.run("stream", "create", "failing", "--retention-size", "1MiB")
    cluster.run("group", "policy", "failing", "workers", "--attempts", "1")

    def is_full():
        was_refused = is_refused(cluster, "pub", "failing", stdin=os.urandom(250_000).hex())
        cluster.attempt("group", "poll", "failing", "workers", "--max", "10", "--visibility", "1ms")
        return was_refused

    until(is_full, "the quota to refuse dead letters")
    assert json.loads(cluster.run("group", "dead-letters", "ls", "failing", "workers", "--json"))["items"]
    cluster.run("stream", "rm", "failing", "--yes")
    until(lambda: usage(cluster)["bytes"] < MIB, "the usage to fall")


def pin_with_a_transaction(cluster):
    cluster.run("stream", "create", "pinned", "--retention-size", "1MiB")
    producer = producer_of(cluster.kafka_bootstrap, "silent")
    begin(producer, "pinned", [("key", "value")])
    cluster.publish("pinned", records(1_000))
    until(lambda: nothing(cluster.json("transaction", "ls")["items"]), "the abort")


@pytest.mark.long
def test_a_greedy_tenant_and_5000_strangers_leave_another_tenant_unharmed(start):
    resource.setrlimit(resource.RLIMIT_NOFILE, (16_384, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    cluster, done = start(3, disk_mib=64, variables=FEW_RELAYS), threading.Event()
    cluster.create_tenant("modest")
    cluster.create_stream(name="orders", tenant="modest")
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("quota", "set", "--storage-bytes", QUOTA, "--connections", CONNECTIONS, "--shards", 100)
    with ThreadPoolExecutor() as pool:
        strangers = pool.submit(keep_strangers_waiting, cluster, 5_000, done)
        modest = pool.submit(keep_writing, cluster, done)
        try:
            for kind in WRITES:
                fill(cluster, kind)
            fill_dead_letters(cluster)
            pin_with_a_transaction(cluster)
            assert "quota_exceeded" in cluster.attempt("stream", "create", "wide", "--shards", 101).stderr
            cluster.run("stream", "create", "wide", "--shards", 90)
            take_all_connections_and_relays(cluster)
        finally:
            done.set()
        assert strangers.result() > 5_000 and modest.result() > 10
    statuses = [Path(f"/proc/{it.process.pid}/status").read_text() for it in cluster.brokers.values()]
    peaks = [int(re.search(r"VmHWM:\s*(\d+)", it)[1]) << 10 for it in statuses]
    print(f"peaks of {[it // MIB for it in peaks]} MiB, {modest.result()} logins, {strangers.result()} strangers")
    assert max(peaks) < MEMORY_MAX
