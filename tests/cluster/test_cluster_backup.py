"""Backups of a cluster that has no `felix-host`."""

import contextlib
import http.server
import json
import os
import select
import shutil
import socket
import socketserver
import subprocess
import threading
import time
import urllib.request

import pytest

from cluster.disks import small_disk
from rig.cluster import USUAL
from rig.namespaces import private_network
from rig.processes import PROGRAMS, pause
from rig.waiting import PATIENCE

SERVICE_USER = 1234


def test_a_cluster_without_hosts_is_restored_in_shares(start, backup):
    cluster = start(2)
    records = [json.dumps({"key": str(number), "value": str(number)}) for number in range(40)]
    cluster.create_stream(name="sharded", shards=4)
    cluster.run("pub", "sharded", "--ndjson", stdin="\n".join(records))
    reader = cluster.run(
        "token", "mint", "--data-dir", cluster.data, "--permission", "stream.subscribe:stream:dev/default/*"
    ).strip()
    assert cluster.attempt("cluster", "backup", backup, "--controlplane-token", reader, timeout="60s").returncode == 4
    cluster.run("cluster", "backup", backup)
    cluster.stop_all()
    shutil.rmtree(cluster.data)
    cluster.run("cluster", "restore", backup, "--share", "1/3", "--data-dir", cluster.data)
    for number in (2, 3):
        cluster.run("cluster", "restore", backup, "--share", f"{number}/3", "--data-dir", cluster.home / "share")
        (cluster.home / "share/broker").rename(cluster.data / f"broker-{number}")
    assert all(len(list(it.glob("streams/dev/*/sharded@*/*"))) < 4 for it in cluster.data.glob("broker*"))
    cluster.count = 3
    cluster.start_all()
    assert sorted(map(int, cluster.run("read", "sharded").split())) == list(range(40))


def test_a_backup_outlasts_a_short_outage_of_the_control_plane_at_its_end_and_warns_without_advice(cluster, backup):
    refused = set()

    class Restarting(http.server.BaseHTTPRequestHandler):
        """Refuses the first request for the ledger, and after it the first for the catalogue."""

        def forward(self):
            if self.path not in refused and (refused or self.path.endswith("/backup/archive")):
                refused.add(self.path)
                self.send_response(503)
                self.end_headers()
                return self.wfile.write(
                    json.dumps({"code": "unavailable", "message": "it restarts; ask another"}).encode()
                )
            headers = {"Authorization": self.headers["Authorization"]}
            request = urllib.request.Request(cluster.controlplane_url + self.path, headers=headers, method=self.command)
            with urllib.request.urlopen(request) as response:
                body = response.read()
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = forward

    with http.server.HTTPServer(("127.0.0.1", 0), Restarting) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        cluster.cleanup.callback(proxy.shutdown)
        through = [
            "--controlplane-url",
            f"http://127.0.0.1:{proxy.server_port}",
            "--controlplane-token",
            cluster.controlplane_token,
        ]
        done = cluster.attempt("cluster", "backup", backup, *through, timeout="60s")
    assert done.returncode == 0 and "it restarts; retrying" in done.stderr and "ask another" not in done.stderr, done
    assert len(refused) == 2
    cluster.run("backup", "verify", backup)


def test_a_backup_turns_to_the_next_leader_when_one_freezes_in_the_middle_of_a_shard(start):
    cluster = start(3, failure_timeout=USUAL)
    cluster.create_stream(name="large")
    cluster.publish("large", ["x" * 100_000] * 500)
    leader, backup = cluster.leader("large"), cluster.home / "backup"
    with subprocess.Popen([cluster.felixctl, "cluster", "backup", backup], env=cluster.environment) as running:
        try:
            # `until` looks too seldom: the shard would be copied before the leader freezes.
            while running.poll() is None and not any(backup.glob("*.000001")):
                time.sleep(0.001)
            with cluster.fault("pause", leader):
                assert running.wait(PATIENCE) == 0
        finally:
            running.kill()
    assert sum(chunk.stat().st_size for chunk in backup.glob("shard-*")) > 50_000_000
    cluster.run("backup", "verify", backup)


@pytest.mark.long
def test_a_backup_with_history_goes_on_without_a_broker_that_has_just_frozen(start):
    cluster = start(3, failure_timeout=USUAL)
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("stream", "create", "events", "--history")
    cluster.publish("events", ["kept"])
    leader, backup = cluster.leader("events"), cluster.home / "backup"
    address = cluster.json("broker", "info", leader)["address"]
    host, port = address.rsplit(":", 1)
    noting, confirming, frozen = (threading.Event() for _ in range(3))

    class Relay(socketserver.BaseRequestHandler):
        """Freezes the leader once Confirm has its TLS handshake.

        Each step connects anew, and a handshake would time out.
        """

        def handle(self):
            noting.set()
            is_confirm, has_answered = confirming.is_set(), False
            with contextlib.suppress(ConnectionError), socket.create_connection((host, port)) as broker:
                other = {broker: self.request, self.request: broker}
                while True:
                    sender = select.select(list(other), [], [])[0][0]
                    if not (data := sender.recv(65536)):
                        return
                    if sender is broker:
                        has_answered = True
                    elif is_confirm and has_answered and not frozen.is_set():
                        frozen.set()
                        pause(cluster.brokers[leader].process)
                    other[sender].sendall(data)

    class ControlPlane(http.server.BaseHTTPRequestHandler):
        """Puts the relay into the catalogue, which the backup also reads between the noting steps and Confirm."""

        def forward(self):
            if noting.is_set():
                confirming.set()
            headers = {"Authorization": self.headers["Authorization"]}
            request = urllib.request.Request(cluster.controlplane_url + self.path, headers=headers, method=self.command)
            with urllib.request.urlopen(request) as response:
                body = response.read()
            if self.command == "GET":
                body = body.replace(f'"{address}"'.encode(), f'"{host}:{relay_port}"'.encode())
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = forward

    def serve(handler):
        server = cluster.cleanup.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler))
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cluster.cleanup.callback(server.shutdown)
        return server.server_address[1]

    relay_port = serve(Relay)
    through = [
        "--controlplane-url",
        f"http://127.0.0.1:{serve(ControlPlane)}",
        "--controlplane-token",
        cluster.controlplane_token,
    ]
    running = cluster.spawn("backup", ["felixctl", "cluster", "backup", backup, *through])
    assert running.wait(PATIENCE) == 0 and frozen.is_set(), cluster.log("backup")
    cluster.run("backup", "verify", backup)


def test_verify_names_the_manifest_that_a_cluster_backup_lacks(shared, backup):
    manifest = backup / "cluster-backup.json"
    shared.run("cluster", "backup", backup)
    manifest.unlink()
    assert str(manifest) in shared.attempt("backup", "verify", backup).stderr


def test_a_dry_run_warns_of_everything_that_would_stop_the_restore(cluster):
    backup, small = cluster.home / "backup", cluster.home / "small"
    cluster.run("history", "set", cluster.home / "history")
    cluster.create_stream(name="large")
    cluster.publish("large", ["x" * 100_000] * 30)
    cluster.run("cluster", "backup", backup)
    small.mkdir()
    cluster.cleanup.enter_context(small_disk(small, 4))
    store = ["--history-store", cluster.home / "new"]

    def warnings(directory, *options):
        done = cluster.attempt("cluster", "restore", backup, "--dry-run", "--json", "--data-dir", directory, *options)
        assert done.returncode == 0, done.stderr
        assert len(json.loads(done.stdout)["warnings"]) == done.stderr.count("warning: ")
        return done.stderr

    assert "give --history-store" in warnings(cluster.home / "host")
    assert "has 4.00 MiB free" in warnings(small / "host", *store)
    assert "is full" in cluster.attempt("cluster", "restore", backup, "--data-dir", small / "host", *store).stderr
    assert "warning" not in warnings(cluster.home / "host", *store)
    assert "Not a directory" in warnings(backup / "cluster-backup.json", *store)
    subprocess.run(["mount", "-o", "remount,ro", small], check=True)
    assert f"cannot write into {small}/new" in warnings(cluster.home / "host", "--history-store", small / "new")
    (cluster.home / "host/broker").mkdir(parents=True)
    assert "host/broker exists" in warnings(cluster.home / "host", *store)


@pytest.fixture
def secluded(start):
    """A cluster in a private network, where nothing answers at a host's usual ports."""
    return start(3, private_network=True)


def test_a_host_that_is_restored_from_separate_programs_selects_their_tenant(secluded):
    backup, host = secluded.home / "backup", secluded.home / "host"
    secluded.run("cluster", "backup", backup)
    secluded.run("cluster", "restore", backup, "--dir", host)
    secluded.run("cluster", "init", "--dir", host, "--address", "127.0.0.1", "--name", "one")

    def tenant():
        return next(it["tenant"] for it in secluded.json("context", "ls")["items"] if it["name"] == "cluster-one")

    assert tenant() == "dev"
    unchecked = secluded.attempt("cluster", "connect", "--dir", host, "--tenant", "other", timeout="1s")
    assert unchecked.returncode == 0 and "cannot check that tenant other exists" in unchecked.stderr
    assert tenant() == "other"


def test_init_warns_of_a_tenant_that_the_backup_lacks_and_lists_the_others(secluded):
    backup, host = secluded.home / "backup", secluded.home / "host"
    secluded.run("tenant", "create", "shop")
    secluded.run("cluster", "backup", backup)
    secluded.run("cluster", "restore", backup, "--dir", host)
    said = secluded.run("cluster", "init", "--dir", host, "--address", "127.0.0.1", "--name", "one", "--tenant", "typo")
    assert "--tenant typo is not used, because that tenant was not found" in said
    assert "dev, shop" in said and "cluster connect --tenant" in said


def test_connect_does_not_save_the_tenant_of_the_environment(tmp_path):
    def run(*words, **variables):
        return subprocess.check_output([PROGRAMS / "felixctl", *words], env={"HOME": tmp_path, **variables})

    (tmp_path / "host.json").write_text(json.dumps({"name": "one", "address": "127.0.0.1", "tenant": "shop"}))
    (tmp_path / "admin.key").write_text("key")
    with private_network():
        run("cluster", "connect", "--dir", tmp_path, FELIX_AUTH_TENANT="other")
    assert [it["tenant"] for it in json.loads(run("context", "ls", "--json"))["items"]] == ["shop"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files to another user")
def test_a_rehearsal_changes_nothing_and_root_then_restores_for_the_service(cluster, backup):
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("cluster", "backup", backup)
    host, volume = cluster.home / "host", cluster.home / "volume"
    for directory in (host, volume):
        directory.mkdir()
    os.chown(host, SERVICE_USER, SERVICE_USER)
    restore = ["cluster", "restore", backup, "--data-dir", host, "--history-store"]

    assert cluster.attempt(*restore, cluster.home / "history", "--dry-run", timeout="60s").returncode == 7
    assert cluster.attempt(*restore, host, "--dry-run", timeout="60s").returncode == 2
    assert (
        cluster.attempt(*restore, volume / "new/history", "--dry-run", "--share", "4/3", timeout="60s").returncode == 2
    )
    cluster.run(*restore, volume / "new/history", "--dry-run")
    assert not [*host.iterdir(), *volume.iterdir()]

    cluster.run(*restore, volume / "new/history")
    assert (volume / "new/history/owner").exists() and volume.stat().st_uid == 0
    assert {path.stat().st_uid for path in [*host.rglob("*"), *volume.rglob("*")]} == {SERVICE_USER}
