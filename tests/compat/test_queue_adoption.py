"""Adopts the queue `receipts` of release 55996a6f, which kept its ids and results in the cache `receipts.jobs`."""

import pytest

from compat.release import Release
from compat.released_data import QUEUE, QUEUE_REFUSED, READ_QUEUE, Client, finalize_and_read_queue, unpack
from rig import faketime
from rig.cluster import Cluster
from rig.waiting import until

pytestmark = pytest.mark.quick

HOUR, DAY = 3600, 86400
DATA = Release("55996a6f").folder / "data.tar.gz"
RECORDS = ['"good"', '"bad"', '"later"']
STATES = {"finished": "done", "dead": "dead", "waiting": "waiting", "delayed": "scheduled"}
WORK = """
import felix

with felix.connect() as client:
    client.queue("receipts", keep=1).worker(lambda job: "also sent").run_until_empty()
"""


def test_a_queue_is_refused_until_finalize_and_its_adoption_keeps_a_cache_with_a_foreign_key(tmp_path):
    with serving(tmp_path, unpack(DATA, tmp_path / "node") + HOUR) as cluster:
        client = client_of(cluster)
        cluster.run("cache", "put", "receipts.jobs", "mine", "precious")
        keys = cluster.run("cache", "ls-keys", "receipts.jobs", "-o", "name")
        for name in ("receipts", "new"):
            refused = cluster.attempt("queue", "create", name, timeout="60s")
            assert refused.returncode != 0 and "felixctl cluster finalize" in refused.stderr, refused
        assert client.python(READ_QUEUE) == [QUEUE_REFUSED]
        assert cluster.json("queue", "ls")["items"] == []

        cluster.run("cluster", "finalize")
        adopted = until(lambda: adoption(cluster), "the brokers to follow")
        assert "cache receipts.jobs is kept" in adopted.stderr
        assert cluster.run("cache", "ls-keys", "receipts.jobs", "-o", "name") == keys
        assert cluster.json("cache", "get", "receipts.jobs", "mine")["value"] == "precious"
        assert client.python(READ_QUEUE) == [QUEUE]


def test_adoption_keeps_ids_states_and_results_and_removes_no_records(tmp_path):
    written = unpack(DATA, tmp_path / "node")
    with serving(tmp_path, written + HOUR) as cluster:
        assert finalize_and_read_queue(client_of(cluster)) == [QUEUE]
        assert "receipts.jobs" not in cluster.run("cache", "ls", "-o", "name").split()
        cluster.stop_all()

    with serving(tmp_path, written + 2 * HOUR) as cluster:
        assert {id: job(cluster, id)["state"] for id in STATES} == STATES
        assert (job(cluster, "finished")["result"], job(cluster, "finished")["attempts"]) == ('"sent"', 1)
        assert "KeyError" in job(cluster, "dead")["error"]
        for id in ("finished", "waiting", "delayed"):
            assert not cluster.json("queue", "add", "receipts", '"again"', "--id", id)["added"], id
        assert cluster.json("queue", "ls")["items"][0]["paused"]
        cluster.run("queue", "resume", "receipts")
        client_of(cluster).python(WORK)
        assert job(cluster, "waiting")["result"] == '"also sent"'
        [queue] = cluster.json("queue", "ls")["items"]
        assert (queue["keep_ms"], queue["removes_finished"]) == (DAY * 1000, False)
        cluster.stop_all()

    with serving(tmp_path, written + 3 * DAY) as cluster:
        until(lambda: "job_unknown" in cluster.attempt("queue", "job", "receipts", "waiting").stderr, "the end of keep")
        assert [job(cluster, id)["state"] for id in ("dead", "delayed")] == ["dead", "scheduled"]
        assert cluster.read("receipts") == RECORDS


def serving(home, now):
    return ClusterAt(home, 3, variables=faketime.clock_at(now))


class ClusterAt(Cluster):
    """Its clients have the clock of its servers."""

    def set_up(self):
        super().set_up()
        self.environment |= self.variables


def client_of(cluster):
    return Client(cluster.environment, cluster.kafka_bootstrap)


def job(cluster, id):
    return cluster.json("queue", "job", "receipts", id)


def adoption(cluster):
    done = cluster.attempt("queue", "create", "receipts", timeout="60s")
    assert done.returncode == 0 or "cluster finalize" in done.stderr, done
    return done.returncode == 0 and done
