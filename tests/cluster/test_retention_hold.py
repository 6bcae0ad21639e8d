"""A restore holds retention by age, until the operator ends the hold."""

import json
import shutil
import time

import pytest

from cluster.retention import await_retention
from rig import faketime
from rig.waiting import until

DAY = 86400


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_backup_that_is_older_than_its_retention_stays_readable_after_a_restore(start, backup, brokers):
    cluster = start(brokers)
    command = ["cluster"] if brokers > 1 else []
    cluster.run("stream", "create", "ledger", "--retention-age", "1d")
    cluster.publish("ledger", ["old"])
    await_retention(cluster, cluster.leader("ledger") if brokers > 1 else "dev")
    cluster.run(*command, "backup", backup)
    cluster.stop_all()
    shutil.rmtree(cluster.data)
    cluster.run(*command, "restore", backup, "--data-dir", cluster.data)
    later = time.time() + 2 * DAY
    clock = faketime.clock_at(later)
    cluster.start_all(clock)
    cluster.environment |= clock

    await_retention(cluster, cluster.leader("ledger") if brokers > 1 else "dev")
    assert cluster.read("ledger") == ["old"]
    assert "retention hold" in [it["check"] for it in json.loads(cluster.attempt("doctor", "--json").stdout)["items"]]

    def days_held(*options):
        return round((cluster.json("cluster", "hold-retention", *options)["until_ms"] / 1000 - later) / DAY)

    assert cluster.attempt("cluster", "hold-retention", "--for", "0s").returncode == 2
    assert (days_held(), days_held("--for", "30d", "--yes")) == (7, 30)
    assert cluster.json("cluster", "hold-retention", "--end", "--yes")["until_ms"] is None
    until(lambda: cluster.read("ledger") == [], "retention to resume")
