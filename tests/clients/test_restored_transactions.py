"""A restored cache and a restored stream's groups take part in the transactions of their new cluster."""

import shutil
import subprocess

from rig.waiting import PATIENCE

PROGRAM = """
import sys
import felix

with felix.connect() as client:
    emails = client.queue("emails")

    def sell(txn):
        txn.add("stock", "sold", 1)
        txn.add_job(emails, "review", delay=86_400)

    for _ in range(int(sys.argv[1])):
        client.transact(sell)
"""


def test_restored_caches_and_groups_accept_transactions_from_younger_coordinators(cluster, python, tmp_path):
    def sell(count):
        subprocess.run([python, "-c", PROGRAM, str(count)], env=cluster.environment, check=True, timeout=PATIENCE)

    cluster.create_stream(name="emails")
    cluster.create_cache(name="stock")
    # Each program gets a coordinator by chance, so several are needed to meet the same one again.
    for _ in range(8):
        sell(4)
    cluster.run("cluster", "backup", tmp_path / "backup")
    cluster.stop_all()
    shutil.rmtree(cluster.data)
    cluster.start_all()

    cluster.run("stream", "restore", "emails", "--from", tmp_path / "backup")
    cluster.run("cache", "restore", "stock", "--from", tmp_path / "backup")

    for _ in range(8):
        sell(1)
    assert cluster.run("counter", "get", "stock", "sold").strip() == "40"
    assert len(cluster.json("schedule", "ls", "emails")["items"]) == 40
