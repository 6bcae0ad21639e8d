"""Our clients' writes to caches, counters and streams outlast the death of any one broker."""

from pathlib import Path

from cluster.campaign.load import build_checker
from cluster.campaign.retries import CACHE, STREAM, Retries
from cluster.campaign.workload import go_on
from rig.cluster import USUAL, Cluster
from rig.waiting import until


def kill_under_load(cluster: Cluster, load: Retries, broker: str) -> None:
    cluster.make_leader(broker, CACHE, "--cache", "--shard", "0")
    cluster.make_leader(broker, STREAM, "--shard", "0")
    load.before_fault()
    steps = len(load.noted("step"))
    until(lambda: len(load.noted("step")) > steps + 50, "the clients to be busy")
    with cluster.fault("kill", broker):
        go_on([load])
    cluster.await_shards()


def test_no_write_fails_and_every_count_is_exact_while_each_broker_is_killed_in_turn(start, tmp_path: Path) -> None:
    checker = build_checker(tmp_path)
    cluster = start(3, failure_timeout=USUAL)
    load = Retries(cluster)
    load.start()
    load.goes_on()
    for broker in cluster.brokers:
        kill_under_load(cluster, load, broker)
    load.finish()
    assert load.errors() == []
    load.check_rate_limiter()
    load.check_publishes()
    load.check_sales()
    load.check_linearizability(checker)
