"""What a stream or cache gets when its creator chooses nothing."""

import json
import shutil
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from compat import released_data
from rig import faketime
from rig.api import Refused, stream_of
from rig.cluster import Cluster
from rig.waiting import PATIENCE, nothing, until


def bare_stream(name: str) -> dict:
    return {field: value for field, value in stream_of(name, {}).items() if field != "sync"}


def create_in_every_way(cluster: Cluster) -> None:
    """Creates five streams and four caches, and the template `board`."""
    path = cluster.path()
    cluster.request("POST", f"{path}/streams", bare_stream("http"))
    cluster.request("POST", f"{path}/caches", {"cache": "http"})
    cluster.request("POST", f"{path}/resources", {"streams": [bare_stream("batch")], "caches": [{"cache": "batch"}]})
    template = {"prefix": "board-", "streams": [bare_stream("edits")], "caches": [{"cache": "state"}]}
    cluster.request("PUT", f"{path}/templates/board", template)
    cluster.request("POST", f"{path}/templates/board/rooms/one")
    cluster.run("stream", "create", "felixctl")
    cluster.run("cache", "create", "felixctl")
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap})
    for created in admin.create_topics([NewTopic(cluster.topic("kafka"), 1)]).values():
        created.result(PATIENCE)


def settings(cluster: Cluster, field: str) -> dict[str, object]:
    """One setting of each stream and cache of the namespace."""
    return {
        f"{kind} {item[kind]}": item[field]
        for kind in ("stream", "cache")
        for item in cluster.request("GET", f"{cluster.path()}/{kind}s")["items"]
    }


def holders(shard: dict) -> set[str]:
    return {shard["leader"], *shard["replicas"]}


def test_every_new_stream_and_cache_flushes_before_it_acknowledges(shared: Cluster) -> None:
    create_in_every_way(shared)
    assert list(settings(shared, "sync").values()) == ["on_commit"] * 9


def test_every_new_stream_and_cache_has_three_copies(shared: Cluster) -> None:
    create_in_every_way(shared)
    assert list(settings(shared, "replication_factor").values()) == [shared.copies] * 9


def test_copies_that_nobody_chose_rise_to_three_when_brokers_join(single: Cluster) -> None:
    create_in_every_way(single)
    single.run("stream", "create", "chosen", "--replication", 1)
    single.publish("http", ["before"])
    single.stop_all()
    single.count = 3
    single.start_all()
    single.request("POST", f"{single.path()}/templates/board/rooms/two")

    def short() -> list[str]:
        shards = [it for it in single.assignments() if it["stream"] != "chosen"]
        return [it["stream"] for it in shards if len(holders(it)) < 3]

    until(lambda: nothing(short()), "three copies")
    copies = settings(single, "replication_factor")
    assert (copies.pop("stream chosen"), set(copies.values())) == (1, {3})
    single.run("stream", "set", "felixctl", "--replication", 2)

    def advice() -> set[str]:
        return {it["detail"] for it in json.loads(single.attempt("doctor", "--json").stdout)["items"]}

    until(lambda: {"1 shard with one copy, of chosen", "1 shard with two copies, of felixctl"} <= advice(), "doctor")
    single.kill("dev")
    assert single.read("http") == ["before"]


def test_a_stream_of_an_earlier_release_keeps_its_one_copy_and_doctor_names_it(start, tmp_path: Path) -> None:
    written = released_data.unpack(released_data.SINGLE_NODE.folder / "data.tar.gz", tmp_path / "node")
    clock = faketime.clock_at(written + 3600)
    node = start(1, variables=clock)
    node.environment |= clock
    before = settings(node, "replication_factor")
    # Streams gain copies in the order of their names, so the earlier ones would have theirs before this one.
    node.run("stream", "create", "young")
    node.stop_all()
    node.count = 3
    node.start_all()
    node.environment |= clock
    until(lambda: len(holders(node.assignments("young")[0])) == 3, "three copies")
    assert set(before.values()) == {1}
    assert settings(node, "replication_factor") == before | {"stream young": 3}

    def named() -> set[str]:
        details = [it["detail"] for it in json.loads(node.attempt("doctor", "--json").stdout)["items"]]
        return {name for it in details for name in it.partition("with one copy, of ")[2].replace(",", "").split()}

    # It names only the first few.
    until(lambda: named() & {it.split()[1] for it in before}, "doctor")


def test_a_new_stream_avoids_a_full_disk(start) -> None:
    cluster = start(4, disk_mib=48)
    fill(cluster.brokers["dev-2"].data / "filler")
    until(lambda: "its disk is full" in cluster.attempt("doctor").stdout, "the control plane to hear of it")
    shards = cluster.assignments(cluster.create_stream(shards=8))
    assert {broker for shard in shards for broker in holders(shard)} == {"dev", "dev-3", "dev-4"}


def fill(file: Path) -> None:
    """Leaves 2 MiB free."""
    file.write_bytes(bytes(shutil.disk_usage(file.parent).free - (2 << 20)))


def test_names_that_differ_only_in_case_never_share_a_directory(shared_single: Cluster) -> None:
    node, twins = shared_single, [bare_stream("orders"), bare_stream("Orders")]
    for method, path, body in [
        ("POST", f"/v1/tenants/{node.tenant}/namespaces", {"namespace": node.namespace.upper()}),
        ("POST", f"{node.path()}/resources", {"streams": twins}),
        ("POST", f"{node.path()}/resources", {"caches": [{"cache": "config"}, {"cache": "Config"}]}),
        ("PUT", f"{node.path()}/templates/board", {"prefix": "board-", "streams": twins}),
    ]:
        with pytest.raises(Refused, match="differ only in case"):
            node.request(method, path, body)
    with pytest.raises(Refused, match="differ only in case"):
        node.create_tenant(node.tenant.upper())
    for name in ("orders", "Orders"):
        node.publish(node.create_stream(name=name), [name])
    directories = node.brokers["dev"].data.glob(f"streams/{node.tenant}/{node.namespace}/*")
    assert len({it.name.lower() for it in directories}) == 2
