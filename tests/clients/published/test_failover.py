"""A failover under the published Python package."""

import pytest

from clients.published.helpers import NAMESPACE, TENANT, client_of, sharded
from rig.cluster import USUAL
from rig.leaders import move_leaders
from rig.waiting import until


@pytest.mark.quick
def test_records_without_a_key_are_spread_before_and_after_a_failover(start) -> None:
    cluster, victim = start(3, failure_timeout=USUAL), "dev-3"
    stream = cluster.create_stream(name="spread", shards=3, spread_keyless=True)
    move_leaders(cluster, stream, [victim])
    entry = cluster.through("dev")
    for payload in (b"before", b"after"):
        if payload == b"after":
            cluster.kill(victim)
            until(lambda: all(one["leader"] != victim for one in cluster.assignments(stream)), "new leaders")
        with client_of(entry) as client:
            for _ in range(9):
                client.publish(TENANT, NAMESPACE, stream, payload)
    with client_of(entry) as client, client.subscribe_sharded(TENANT, NAMESPACE, stream, start="earliest") as reader:
        found = {(shard, event.payload) for shard, event in sharded(reader, 18)}
    assert found == {(shard, payload) for shard in range(3) for payload in (b"before", b"after")}
