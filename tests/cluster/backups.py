"""Set-up for the tests of backups and history."""

import contextlib
import http.server
import json
import shutil
import threading
import urllib.request

from rig.waiting import until


def only(directory, pattern):
    (found,) = directory.glob(pattern)
    return found


def post_to_broker(node, path, body, token=None):
    """Returns the answer of a single node's admin port. The token is the administrator's, unless one is given."""
    token = node.controlplane_token if token is None else token
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    request = urllib.request.Request(node.brokers["dev"].admin_url + path, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request) as answer:
        return answer.read()


def take_step(node, step, token=None):
    return post_to_broker(node, "/v1/backup/step", {"backup": 7, "step": step}, token)


@contextlib.contextmanager
def shards_through(node, change):
    """Yields the option that sends a backup through a proxy. `change` turns each shard's archive into a status and a body."""

    class Proxy(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            wanted = json.loads(self.rfile.read(int(self.headers["content-length"])))
            answer = post_to_broker(node, self.path, wanted)
            status, body = change(answer) if self.path.endswith("/shard") else (200, answer)
            # A test may have killed the backup.
            with contextlib.suppress(ConnectionError):
                self.send_response(status)
                self.send_header("content-type", "application/json")
                self.end_headers()
                self.wfile.write(body)

    with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield f"--broker-admin-url=http://127.0.0.1:{proxy.server_port}"
        finally:
            proxy.shutdown()


def publish_history(cluster):
    """Returns the only piece in the store, once it has been recorded."""
    cluster.run("history", "set", cluster.home / "history")
    cluster.run("stream", "create", "events", "--history", "--local-retention", "1s")
    cluster.run("pub", "events", "old")
    until(lambda: history_of(cluster)["remote_bytes"], "the upload")
    return only(cluster.home / "history", "**/*.piece")


def history_of(cluster):
    return cluster.json("history", "status", "events")["items"][0]


def restart_from_backup(single, backup):
    single.stop_all()
    shutil.rmtree(single.data)
    single.run("restore", backup, "--data-dir", single.data)
    single.start_all()
