"""Takes shards from brokers by force: they are dead or cut off, or the control plane is restored from a backup."""

import contextlib
import json
import shutil
import signal
import time

import confluent_kafka as kafka

from cluster.placement import count_down, files, leader, move, replicas_are_equal
from rig.cluster import USUAL
from rig.processes import pause
from rig.waiting import PATIENCE, nothing, until


def test_a_broker_that_lost_a_shard_with_a_write_in_flight_serves_it_after_a_move_back(start):
    cluster = start(3, failure_timeout=USUAL, private_network=True)
    cluster.run("stream", "create", "regained")
    first = leader(cluster, "regained")
    pipe = cluster.spawn("regained-pub", ["felixctl", "pub", "regained", *cluster.via(first)])
    pipe.stdin.write(b"before\n")
    until(lambda: cluster.read("regained"), "the first record")
    with cluster.fault("partition", first):
        pipe.stdin.write(b"in-flight\n")
        until(lambda: any(b"in-flight" in copy for copy in cluster.replicas("regained")), "the leader's write")
        pipe.kill()
        until(lambda: leader(cluster, "regained") != first, "the shard to move")
        cluster.run("pub", "regained", "between", "--idempotent", *cluster.via(leader(cluster, "regained")))
    until(lambda: nothing(count_down(cluster)), "the broker to return")
    move(cluster, first, "regained")
    cluster.run("pub", "regained", "after", *cluster.via(first))
    assert [value for value in cluster.read("regained") if value != "in-flight"] == ["before", "between", "after"]


def test_a_publisher_leaves_a_broker_that_is_cut_off_from_its_cluster(start):
    cluster = start(3, failure_timeout=USUAL, private_network=True)
    cluster.run("stream", "create", "stranded")
    entry = leader(cluster, "stranded")
    reader = ["read", "stranded", "--from", "earliest", *cluster.via(cluster.others(entry)[0])]
    command = ["felixctl", "pub", "stranded", "--idempotent", "--timeout", "180s", *cluster.via(entry)]
    pipe = cluster.spawn("stranded-pub", command)
    pipe.stdin.write(b"before\n")
    until(lambda: cluster.run(*reader), "the first record")
    with cluster.fault("partition", entry):
        pipe.communicate(b"after\n")
        assert (pipe.returncode, cluster.run(*reader).split()) == (0, ["before", "after"])
    until(lambda: nothing(count_down(cluster)), "the broker to return")


def test_a_broker_removes_what_was_deleted_or_dropped_while_it_was_down(start):
    cluster = start(3, failure_timeout=USUAL)
    for stream in ("deleted", "dropped", "kept"):
        cluster.run("stream", "create", stream)
        cluster.run("pub", stream, "record")
    broker = cluster.others(leader(cluster, "dropped"))[0]
    until(lambda: all(files(cluster, broker, stream) for stream in ("deleted", "dropped", "kept")), "the copies")
    with cluster.fault("kill", broker):
        until(lambda: cluster.json("broker", "info", broker)["state"] == "down", "the verdict")
        cluster.run("stream", "rm", "deleted", "--yes")
        cluster.run("stream", "set", "dropped", "--replication", "2")
        until(lambda: len(cluster.json("shard", "info", "dropped")["replicas"]) <= 2, "the change")
    until(lambda: nothing(files(cluster, broker, "deleted") + files(cluster, broker, "dropped")), "the files to go")
    assert files(cluster, broker, "kept")


def test_records_after_an_accepted_loss_get_offsets_that_were_never_used(start):
    cluster = start(3, failure_timeout=USUAL)
    cluster.run("stream", "create", "lossy")
    cluster.run("pub", "lossy", "kept")
    first = leader(cluster, "lossy")
    second, survivor = cluster.others(first)
    until(lambda: replicas_are_equal(cluster, "lossy"), "the replicas to be equal")
    with cluster.fault("kill", survivor):
        cluster.run("pub", "lossy", "lost", *cluster.via(first))
        stopped = contextlib.ExitStack()
        for broker in (first, second):
            stopped.enter_context(cluster.fault("kill", broker))
    with stopped:
        until(lambda: count_down(cluster) >= 2, "the verdicts")
        cluster.run("shard", "promote", "lossy", "--accept-loss")
        cluster.run("pub", "lossy", "new", "--idempotent", *cluster.via(survivor))
    lines = cluster.run("read", "lossy", "--from", "earliest", "--json").splitlines()
    assert [json.loads(line)["offset"] // 10**9 for line in lines] == [0, 1]
    assert cluster.run("group", "consume", "lossy", "workers", "--count", "2", "--ack", "auto").split() == ["kept", "new"]
    consumer = kafka.Consumer({"bootstrap.servers": cluster.kafka_bootstrap, "group.id": "lossy"})
    consumer.assign([kafka.TopicPartition("lossy", 0, kafka.OFFSET_BEGINNING)])
    assert [message.value() for message in consumer.consume(2, PATIENCE)] == [b"kept", b"new"]
    consumer.close()
    until(lambda: replicas_are_equal(cluster, "lossy"), "the returning brokers to follow")


def test_an_in_memory_cache_outlasts_the_control_plane_but_is_never_served_twice(start):
    cluster = start(3, failure_timeout=USUAL, private_network=True)
    cluster.run("cache", "create", "volatile", "--durable", "false")
    owner = leader(cluster, "volatile", "--cache")
    other = cluster.others(owner)[0]
    cluster.run("cache", "put", "volatile", "key", "old")
    cluster.dev.send_signal(signal.SIGSTOP)
    try:
        time.sleep(4)
        assert cluster.run("cache", "get", "volatile", "key", *cluster.via(owner)).strip() == "old"
    finally:
        cluster.dev.send_signal(signal.SIGCONT)
    port = cluster.controlplane_url.rpartition(":")[2]
    cluster.firewall(f"-A OUTPUT -p tcp --dport {port} -m owner --gid-owner {cluster.group(owner)} -j DROP")
    until(lambda: leader(cluster, "volatile", "--cache") != owner, "the shard to move")
    cluster.run("cache", "put", "volatile", "key", "new", *cluster.via(other))
    answer = cluster.attempt("cache", "get", "volatile", "key", *cluster.via(owner))
    assert answer.stdout.strip() == "new" or "cut off" in answer.stderr, answer
    cluster.firewall("-F")
    until(lambda: nothing(count_down(cluster)), "the broker to return")
    assert cluster.run("cache", "get", "volatile", "key", *cluster.via(owner)).strip() == "new"


def test_a_restored_control_plane_learns_where_a_shard_went_and_costs_no_files(cluster):
    cluster.run("stream", "create", "moved", "--replication", "1")
    cluster.run("pub", "moved", "before")
    source = leader(cluster, "moved")
    ledger, backup = cluster.data / "controlplane", cluster.home / "backup"
    pause(cluster.dev)
    shutil.copytree(ledger, backup)
    cluster.dev.send_signal(signal.SIGCONT)
    move(cluster, cluster.others(source)[0], "moved")
    until(lambda: nothing(files(cluster, source, "moved")), "the old copy to go")
    cluster.run("pub", "moved", "after")
    cluster.run("stream", "create", "forgotten")
    cluster.run("pub", "forgotten", "record")
    cluster.stop_all()
    shutil.rmtree(ledger)
    backup.rename(ledger)
    cluster.start_all()
    cluster.run("pub", "moved", "restored", "--idempotent")
    assert cluster.read("moved") == ["before", "after", "restored"]
    assert any(files(cluster, broker, "forgotten") for broker in cluster.brokers)
