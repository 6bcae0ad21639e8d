"""The tools show what the leaders know, and say when a broker can be stopped and why a move is stuck."""

import contextlib
import json
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

from confluent_kafka.admin import AdminClient

from cluster.disks import move_to_small_disk
from cluster.liveness import await_down
from rig.cluster import USUAL
from rig.ports import free_ports
from rig.waiting import nothing, until

MIB_OF_RECORDS = ["x" * 1023] * 1024


def test_a_copy_that_lags_is_shown_everywhere_and_keeps_the_other_brokers_running(start):
    cluster = start(3, failure_timeout=USUAL, private_network=True)
    cluster.create_stream(name="orders")
    cluster.publish("orders", ["first"])
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    leader = cluster.leader("orders")
    lagging, other = cluster.others(leader)
    assert len(in_sync(cluster, other, "orders")) == 3

    cluster.stop(lagging)
    cluster.publish("orders", MIB_OF_RECORDS * 16)
    with slow_link(cluster, lagging):
        cluster.start(lagging)
        until(lambda: cluster.json("broker", "info", lagging)["state"] == "live", "the broker to return")
        assert shard(cluster, "orders")["state"] != "ok"
        until(lambda: shard(cluster, "orders")["code"] == "copy_behind", "the copy to be shown as behind")
        shown = shard(cluster, "orders")
        assert (shown["state"], shown["wanted"], shown["current"]) == ("degraded", 3, 2)
        assert [(copy["broker"], copy["lag_records"] > 1000) for copy in shown["lagging"]] == [(lagging, True)]
        assert f"the copy on {lagging}" in problems(cluster)
        assert cluster.brokers[leader].metric("felix_broker_shards_under_replicated") >= 1
        until(lambda: len(in_sync(cluster, other, "orders")) == 2, "Kafka's in-sync list to shrink")
        refused = cluster.attempt("broker", "can-stop", other, timeout="60s")
        assert refused.returncode == 1
        assert lagging in refused.stderr

    cluster.run("broker", "can-stop", other, "--wait")
    assert shard(cluster, "orders")["current"] == 3
    until(lambda: len(in_sync(cluster, leader, "orders")) == 3, "Kafka's in-sync list to grow")
    cluster.stop(other)
    cluster.publish("orders", ["last"], *cluster.via(lagging))
    assert cluster.attempt("broker", "can-stop", leader, *cluster.via(leader), timeout="60s").returncode == 1


def test_doctor_names_a_damaged_single_copy_a_lack_of_brokers_and_the_command_after_a_loss(cluster):
    cluster.create_stream(name="orders")
    cluster.run("stream", "create", "single", "--replication", "1", "--sync", "on_commit")
    for value in ("damage-me", "after"):
        cluster.publish("single", [value])
    holder = cluster.leader("single")
    refused = cluster.attempt("broker", "can-stop", holder, "--wait", timeout="60s")
    accepted = cluster.attempt("broker", "can-stop", holder, "--wait", "--accept-downtime", timeout="60s")

    cluster.stop(holder)
    (segment,) = cluster.brokers[holder].segments("single")
    segment.write_bytes(segment.read_bytes().replace(b"damage-me", b"damage-mf"))
    cluster.start(holder)
    assert cluster.attempt("read", "single", "--from", "earliest").returncode != 0
    until(lambda: f"the copy on {holder} is damaged" in problems(cluster), "doctor to name the damage")
    assert (refused.returncode, accepted.returncode) == (1, 0)
    assert f"felixctl broker drain {holder}" in refused.stderr
    cluster.run("stream", "rm", "single", "--yes")
    until(lambda: nothing(problems(cluster)), "doctor to pass")

    first, second, third = cluster.brokers
    cluster.run("broker", "remove", third, "--yes")
    until(lambda: "3 copies are wanted" in problems(cluster), "doctor to miss a broker")
    until(lambda: shard(cluster, "orders")["code"] == "too_few_brokers", "the shard to have two copies")
    assert cluster.attempt("doctor").returncode == 1

    cluster.kill(second)
    until(lambda: shard(cluster, "orders")["state"] == "unavailable", "the shard to lose its majority")
    command = shard(cluster, "orders")["advice"].split("`")[1].split()
    assert "--accept-loss" in problems(cluster)
    cluster.run(*command[1:])
    cluster.publish("orders", ["served again"], *cluster.via(first))


def test_a_stuck_move_or_drain_says_why_and_can_be_cancelled(start):
    cluster = start(4, private_network=True)
    cluster.create_stream(name="orders")
    cluster.publish("orders", ["kept"])
    before = shard(cluster, "orders")["replicas"]
    (spare,) = cluster.others(*before)
    reason = f"cannot reach {spare}"
    with cluster.fault("block-peers", spare):
        cluster.run("shard", "move", "orders", "--to", spare)
        until(lambda: reason in cluster.run("shard", "moves"), "the move to say why it is stuck")
        assert reason in problems(cluster, "moves")
        cluster.run("shard", "cancel", "orders")

        cluster.run("shard", "pause")
        drain = cluster.spawn("drain", ["felixctl", "broker", "drain", before[1], "--wait"])
        until(lambda: "because moves are paused" in cluster.log("drain"), "the drain to name the pause")
        cluster.run("shard", "resume")
        until(lambda: "cannot reach" in cluster.log("drain"), "the drain to say why it is stuck")
        assert f"the drain of {before[1]} is stuck" in problems(cluster, "moves")
        cluster.run("broker", "restore", before[1])
        assert drain.wait() == 1
        assert cluster.output("drain") == []
        until(lambda: nothing(cluster.json("shard", "moves")["items"]), "the moves to end")
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    assert sorted(shard(cluster, "orders")["replicas"]) == sorted(before)
    assert cluster.read("orders") == ["kept"]


def test_a_broker_without_room_is_no_destination_until_it_has_room(start):
    cluster = start(4)
    cluster.create_stream(name="orders")
    before = shard(cluster, "orders")["replicas"]
    (small,) = cluster.others(*before)
    move_to_small_disk(cluster, small, 16)
    cluster.publish("orders", MIB_OF_RECORDS * 20)
    until(lambda: cluster.json("broker", "info", before[0])["mib"] >= 16, "the size to be reported")

    refused = cluster.attempt("shard", "move", "orders", "--to", small)
    assert "has no room" in refused.stderr
    drain = cluster.spawn("drain", ["felixctl", "broker", "drain", before[1], "--wait"])
    until(lambda: "no spare broker has room" in cluster.log("drain"), "the drain to say why it is stuck")
    assert "no spare broker has room" in problems(cluster, "moves")
    assert not cluster.brokers[small].segments("orders")

    subprocess.run(["mount", "-o", "remount,size=512m", cluster.brokers[small].data], check=True)
    until(lambda: drain.poll() is not None, "the drain to finish")
    assert cluster.output("drain") == [f"Broker {before[1]} is drained and can be stopped."]
    assert small in shard(cluster, "orders")["replicas"]


def test_doctor_fails_while_a_single_copy_refuses_writes_for_lack_of_space(start):
    cluster = start(3, disk_mib=48)
    cluster.run("stream", "create", "single", "--replication", "1")
    holder = cluster.leader("single")
    filler = cluster.brokers[holder].data / "filler"
    with contextlib.suppress(OSError):
        filler.write_bytes(bytes(48 << 20))
    until(lambda: cluster.attempt("pub", "single", "x").returncode != 0, "a refusal")
    until(lambda: f"lack of space on {holder}" in problems(cluster), "doctor to name the disk")
    assert shard(cluster, "single")["state"] == "full"
    filler.unlink()
    until(lambda: nothing(problems(cluster)), "doctor to pass")
    cluster.publish("single", ["again"])


def shard(cluster, stream):
    return cluster.json("shard", "info", stream)


def test_doctor_says_when_it_names_only_some_of_the_streams(cluster):
    for number in range(7):
        cluster.create_stream(name=f"stream-{number}")
    cluster.kill("dev-3")
    await_down(cluster, "dev-3")
    until(lambda: " more: the copy on dev-3" in problems(cluster), "the count of the other streams")


def test_doctor_names_each_instance_of_the_control_plane_that_takes_no_writes(shared):
    class NotReady(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(503)
            self.end_headers()
            self.wfile.write(b'{"code": "not_ready", "message": "the database does not answer"}')

    with HTTPServer(("127.0.0.1", 0), NotReady) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cut_off, stopped = (f"http://127.0.0.1:{port}" for port in (server.server_port, *free_ports(1)))
        urls = ",".join([cut_off, stopped, shared.controlplane_url])
        findings = json.loads(shared.attempt("doctor", "--json", "--controlplane-url", urls).stdout)["items"]
        server.shutdown()
    found = {it["check"]: it["status"] for it in findings if it["check"].startswith(("instance", "control plane"))}
    assert found == {"control plane": "ok", f"instance {cut_off}": "problem", f"instance {stopped}": "warning"}


def problems(cluster, check="shards"):
    """The text of the problems that one of doctor's checks finds."""
    findings = json.loads(cluster.attempt("doctor", "--json", timeout="30s").stdout)["items"]
    assert any(finding["check"] == "shards" for finding in findings), findings
    found = [finding for finding in findings if (finding["check"], finding["status"]) == (check, "problem")]
    return "\n".join(f"{finding['detail']}: {finding['advice']}" for finding in found)


def in_sync(cluster, broker, topic):
    admin = AdminClient({"bootstrap.servers": cluster.brokers[broker].kafka_bootstrap, "log_level": 0})
    return admin.list_topics(topic, timeout=60).topics[topic].partitions[0].isrs


@contextlib.contextmanager
def slow_link(cluster, name):
    """Other brokers send to this one at 1 Mbit/s."""
    assert cluster.private_network, "a slow link needs `private_network=True`"
    for command in (
        "qdisc add dev lo root handle 1: htb",
        "class add dev lo parent 1: classid 1:1 htb rate 1mbit",
        f"filter add dev lo parent 1: protocol ip u32 match ip dport {cluster.peer_port(name)} 0xffff flowid 1:1",
    ):
        subprocess.run(["tc", *command.split()], check=True)
    yield
    subprocess.run(["tc", "qdisc", "del", "dev", "lo", "root"], check=True)
