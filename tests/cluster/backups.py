"""Set-up for the tests of backups and history."""

import shutil
import urllib.request

from rig.waiting import until


def only(directory, pattern):
    (found,) = directory.glob(pattern)
    return found


def post_to_broker(node, path, token=None):
    """Returns the answer of a single node's admin port. The token is the administrator's, unless one is given."""
    token = node.controlplane_token if token is None else token
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    with urllib.request.urlopen(urllib.request.Request(node.brokers["dev"].admin_url + path, b"", headers)) as answer:
        return answer.read()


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
