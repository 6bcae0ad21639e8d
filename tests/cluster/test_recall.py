"""A broker cannot take a shard by claiming that the control plane has forgotten it."""

import pytest

from rig.api import Refused


def test_a_broker_cannot_recall_the_shard_of_another_even_if_it_reports_a_restore(cluster):
    incarnation = cluster.json("stream", "create", "kept", "--replication", "1")["incarnation"]
    cluster.publish("kept", ["a", "b"])
    holder = cluster.leader("kept")
    other = cluster.json("broker", "info", cluster.others(holder)[0])
    request = {"resource": "stream:dev/default/kept", "incarnation": incarnation, "shard": 0, "generation": 99}
    request["change"] = {"recall": {"leader": other["id"], "replicas": [other["id"]], "joining": []}}
    node, recall = f"/v1/nodes/{other['name']}", {"broker_id": other["id"], "requests": [request]}

    with pytest.raises(Refused) as refused:
        cluster.request("POST", f"{node}/shards", recall)
    assert refused.value.status == 409
    cluster.request(
        "POST", f"{node}/heartbeat", {"disk_id": other["disk_id"], "seen": {"epoch": 0, "revision": 1_000_000}}
    )
    cluster.request("POST", f"{node}/shards", recall)
    assert (cluster.leader("kept"), cluster.read("kept")) == (holder, ["a", "b"])
