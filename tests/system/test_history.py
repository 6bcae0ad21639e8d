"""History in a directory store, with full disks and beside a backup."""

import contextlib
import http.server
import threading
import urllib.request

import pytest
from brokers import until
from test_backup import Node
from test_space import DISK_MIB, fill_with_records, records


@pytest.mark.long
def test_full_disks_drop_no_record_while_the_store_is_down_and_empty_once_it_is_back(start):
    cluster = start(disk_mib=DISK_MIB)
    store, away = cluster.home / "store", cluster.home / "away"
    cluster.run("history", "set", str(store))
    cluster.run("stream", "create", "events", "--history")
    store.rename(away)
    stored = fill_with_records(cluster, "events")
    assert "waits for upload" in cluster.attempt("doctor", timeout="60s").stdout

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
