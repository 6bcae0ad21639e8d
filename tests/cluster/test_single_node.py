"""A single node is a cluster of one."""

import itertools
import json
import os
import shutil
import threading

import pytest

from cluster import disks
from rig.ports import free_ports
from rig.processes import is_ready, stop
from rig.separate import ControlPlane
from rig.waiting import PATIENCE, until


@pytest.fixture
def servers(tmp_path):
    with ControlPlane(tmp_path) as servers:
        servers.point_felixctl()
        yield servers


def own_settings(servers, name):
    """The settings of a further broker."""
    client, admin, peer = (f"127.0.0.1:{port}" for port in free_ports(3))
    data = servers.home / name
    return {"node_id": name, "listen": client, "metrics_listen": admin, "peer_listen": peer, "data_dir": data}


def test_doctor_fails_on_a_single_node_with_7_percent_of_its_disk_free(small_single):
    small_single.run("doctor", "--wait")
    disk = shutil.disk_usage(small_single.data)
    with open(small_single.data / "filler", "wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, disk.free - disk.total * 7 // 100)

    def failure():
        done = small_single.attempt("doctor", "--json")
        return done.returncode and json.loads(done.stdout)["items"]

    problems = [it for it in until(failure, "doctor to fail") if it["status"] == "problem"]
    assert any(it["check"] == "broker dev" and "disk" in it["detail"] for it in problems), problems


def test_a_single_broker_grows_to_three_under_load_and_then_outlives_its_first_disk(servers):
    first = servers.start_broker()
    servers.run("stream", "create", "events")
    acknowledged, done = [], threading.Event()

    def publish():
        for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
            if servers.attempt("pub", "events", number, "--idempotent").returncode == 0:
                acknowledged.append(str(number))

    def await_progress():
        before = len(acknowledged)
        until(lambda: len(acknowledged) > before + 2, "publishes")

    def has_three_copies():
        shards = servers.json("shard", "ls", *servers.as_operator())["items"]
        return all(it["state"] == "ok" and len(it["replicas"]) == 3 for it in shards if "orders" not in it["stream"])

    load = threading.Thread(target=publish)
    load.start()
    try:
        await_progress()
        stop(first)
        first = servers.start_broker(peer_listen=f"127.0.0.1:{free_ports(1)[0]}")
        others = [own_settings(servers, name) for name in ("node-2", "node-3")]
        for settings in others:
            servers.start_broker(settings["node_id"], **settings)
            await_progress()
        until(has_three_copies, "three copies")
        await_progress()
    finally:
        done.set()
        load.join()
    first.kill()
    read = servers.run("read", "events", "--brokers", others[0]["listen"]).split()
    assert [it for it in read if it in acknowledged] == acknowledged


def test_a_second_broker_without_peer_listen_is_refused(servers):
    servers.start_broker()
    settings = own_settings(servers, "node-2")
    del settings["peer_listen"]
    assert servers.spawn_broker("node-2", **settings).wait(PATIENCE) != 0
    assert "set peer_listen" in servers.log("node-2")
    assert not settings["data_dir"].exists()


def test_a_single_broker_with_an_empty_disk_does_not_serve_its_streams_as_empty(servers):
    broker = servers.start_broker()
    servers.run("pub", "orders", "kept")
    stop(broker)
    servers.start_broker(data_dir=servers.home / "empty")
    assert servers.attempt("read", "orders", timeout="2s").returncode != 0
    assert servers.attempt("doctor", *servers.as_operator()).returncode != 0


def test_a_broker_with_an_empty_disk_does_not_take_the_place_of_a_restored_one(servers, tmp_path):
    broker = servers.start_broker()
    servers.run("pub", "orders", "kept")
    servers.run("backup", tmp_path / "backup", "--broker-admin-url", servers.admin_url, *servers.as_operator())
    stop(broker)
    restored = tmp_path / "restored"
    servers.run("restore", tmp_path / "backup", "--data-dir", restored)
    api, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
    variables = {"DATA_DIR": str(restored / "controlplane"), "BIND": api, "METRICS_BIND": admin}
    variables = {f"FELIX_CONTROLPLANE_{name}": value for name, value in variables.items()}
    process = servers.spawn("restored", ["felix-controlplane"], variables)
    servers.started("restored", process, lambda: is_ready(f"http://{admin}"))
    servers.broker_settings["controlplane_url"] = servers.environment["FELIX_CONTROLPLANE_URL"] = f"http://{api}"

    servers.spawn_broker("empty", data_dir=tmp_path / "empty")
    until(lambda: "adopt" in servers.attempt("doctor", *servers.as_operator()).stdout, "doctor's advice")
    assert servers.attempt("pub", "orders", "lost", timeout="2s").returncode != 0


def test_keep_leaves_the_backups_of_another_single_node(tmp_path):
    shared = tmp_path / "backups"
    for name in "one", "two":
        (tmp_path / name).mkdir()
        with ControlPlane(tmp_path / name) as servers:
            servers.point_felixctl()
            servers.start_broker()
            servers.run("backup", shared, "--keep", 1, "--broker-admin-url", servers.admin_url, *servers.as_operator())
    assert len(list(shared.glob("felix-*"))) == 2


def test_a_stream_that_takes_half_the_disk_is_backed_up(small_single, backup):
    values = disks.records(disks.DISK_MIB * 55)
    small_single.publish("orders", values)
    small_single.run("backup", backup)
    assert small_single.json("backup", "verify", backup)["bytes"] > sum(map(len, values))
