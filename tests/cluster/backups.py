"""Set-up for the tests of backups and history."""

import shutil

from rig.waiting import until


def only(directory, pattern):
    (found,) = directory.glob(pattern)
    return found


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
