"""Kafka clients on three brokers. The fault campaign in tests/cluster/campaign kills brokers under them."""

import contextlib
import signal
import struct
import subprocess

from confluent_kafka.admin import AdminClient

from adapters.kafka.brokers import OK, PARTITIONS, create, create_partitions, new_groups, set_history_store, views
from adapters.kafka.clients import confluent, java, remote
from adapters.kafka.clients.rows import end, fresh
from rig.kafka import protocol
from rig.kafka.protocol import Member, Partition
from rig.kafka.wire import FETCH, SASL_AUTHENTICATE, SASL_HANDSHAKE, Wire, array, blob, text
from rig.leaders import move_leaders
from rig.processes import pause
from rig.waiting import PATIENCE, until

EARLIEST_LOCAL, LIST_GROUPS, COORDINATOR_NOT_AVAILABLE = -4, 16, 15


def test_a_topic_gets_three_quorum_replicas_by_default(shared):
    with Wire(shared) as wire:
        partitions = create_partitions(shared, wire)
        described = [one.metadata() for one in partitions]
        assert Partition(wire, shared.topic(fresh("topic"))).create(replicas=4) == {"error": 38}
    assert len({one["leader"] for one in described}) > 1 and all(len(one["replicas"]) == 3 for one in described)
    (stream,) = shared.request("GET", f"{shared.path()}/streams")["items"]
    assert (stream["replication_factor"], stream["consistency"]) == (3, "Quorum"), stream


def test_one_listener_serves_the_partitions_and_groups_of_all_brokers(shared):
    with Wire(shared) as wire, Wire(shared.through("dev")) as reader:
        partitions = create_partitions(shared, wire)
        for partition in partitions:
            ends = (struct.pack(">iqi", one.index, one.list_offsets(-1)["offset"], 2**20) for one in partitions)
            fetch = struct.pack(">iiiib", -1, 30_000, 1, 2**20, 0) + array(text(partition.topic) + array(*ends))
            reader.send(FETCH, 4, fetch)
            assert partition.produce(protocol.batch([(1, b"payload")]))["error"] == 0
            # A fetch that spans brokers may come back early and empty.
            assert b"payload" in reader.receive()[1] or b"payload" in reader.ask(FETCH, 4, fetch)
        unused, log = new_groups(shared).values(), Partition(reader, partitions[0].topic)
        groups = [names[0] for names in unused]
        until(lambda: all(log.commit(Member(group), 1) == OK for group in groups))
    admin = AdminClient({"bootstrap.servers": shared.kafka_bootstrap})
    listed = [one.group_id for one in admin.list_consumer_groups().result(60).valid]
    assert sorted(group for group in listed if any(group in names for names in unused)) == sorted(groups)


def test_added_partitions_are_replicated(shared):
    with Wire(shared) as wire:
        old = create_partitions(shared, wire)[0]
        new = Partition(wire, old.topic, PARTITIONS)
        offset = old.produce(protocol.batch([(1, b"before")]))["offset"]
        assert old.grow(PARTITIONS + 1) == {"error": 0, "message": None}
        until(lambda: new.produce(protocol.batch([(1, b"after")]))["error"] == 0)
        assert len(new.metadata()["replicas"]) == 3 and b"before" in old.fetch(offset)["batches"][0]


def test_sarama_1_38_works_with_its_defaults(shared):
    program = remote.home("go") / "sarama138"
    topic = shared.create_topic()
    lines = subprocess.check_output([program, shared.kafka_bootstrap, topic, shared.tenant, shared.token], text=True)
    assert lines.splitlines() == ["record 0", "record 1", "record 2", f"committed {end(shared, topic)}"], lines


def test_librdkafka_and_java_read_from_the_history_store_and_on_from_the_disk(cluster):
    node, values = cluster.through("dev"), [letter * 400_000 for letter in "abc"]
    set_history_store(cluster)
    log = create(node, {"remote.storage.enable": "true", "local.retention.ms": "1000"})
    until(lambda: log.metadata()["error"] == 0)
    batches = (protocol.batch([(1000 * at, one.encode())]) for at, one in enumerate(values, 1))
    offsets = [log.produce(batch)["offset"] for batch in batches]
    # The next leader has none of the records in memory.
    move_leaders(cluster, log.topic, cluster.others(cluster.leader(log.topic)))
    until(lambda: log.list_offsets(EARLIEST_LOCAL)["offset"] > offsets[-1])
    assert log.alter("remote.storage.enable", "false")["error"] == 0
    until(lambda: log.produce(protocol.batch([(4000, b"on disk")]))["error"] == 0)
    expected = [*values, "on disk"]
    assert [one.value().decode() for one in confluent.Client(node).read(log.topic, 4)] == expected
    with contextlib.closing(java.Client(node)) as jvm:
        assert [one["value"] for one in jvm.read(log.topic, 4)] == expected
        assert jvm.ask("at_time", topic=log.topic, partition=0, time=1500) == offsets[1]


def test_topics_are_listed_while_the_control_plane_does_not_answer(start):
    cluster = start(3)
    topic = create(cluster).topic
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap})
    until(lambda: topic in admin.list_topics(timeout=30).topics)
    pause(cluster.dev)
    try:
        assert topic in admin.list_topics(timeout=8).topics
    finally:
        cluster.dev.send_signal(signal.SIGCONT)


def test_a_listing_of_groups_fails_while_a_coordinator_is_down(start):
    """Every copy of one coordinator's shard is down, so no other broker takes over."""
    cluster = start(4)
    shard = cluster.json("shard", "ls", "_felix/_system/_groups")["items"][0]
    victims = {shard["leader"], *shard["replicas"]}
    [survivor] = [view for view in views(cluster) if view.entry not in victims]
    cluster.kill(*victims)
    with Wire(survivor) as wire:
        until(lambda: len(protocol.listeners(wire)) == 1, "the brokers to be declared down")
        assert struct.unpack_from(">h", wire.ask(LIST_GROUPS, 0, b"")) == (COORDINATOR_NOT_AVAILABLE,)


def test_a_login_that_cannot_be_checked_is_closed_and_not_refused(cluster):
    accounts = f"/v1/tenants/{cluster.tenant}/service-accounts"
    cluster.request("POST", accounts, {"name": "worker"})
    key = cluster.request("POST", f"{accounts}/worker/keys", {})["key"]
    messages = {
        "PLAIN": f"\0{cluster.tenant}\0{key}",
        "OAUTHBEARER": f"n,,\1auth=Bearer {key}\1tenant={cluster.tenant}\1\1",
    }
    with Wire(cluster) as plain, Wire(cluster) as bearer:
        wires = {"PLAIN": plain, "OAUTHBEARER": bearer}
        for mechanism, wire in wires.items():
            wire.socket.settimeout(PATIENCE)
            assert wire.ask(SASL_HANDSHAKE, 1, text(mechanism))[:2] == b"\0\0"
        # A killed `felixctl dev` would take its brokers with it.
        pause(cluster.dev)
        try:
            for mechanism, wire in wires.items():
                wire.send(SASL_AUTHENTICATE, 1, blob(messages[mechanism].encode()))
            assert [wire.is_closed() for wire in wires.values()] == [True, True]
        finally:
            cluster.dev.send_signal(signal.SIGCONT)
