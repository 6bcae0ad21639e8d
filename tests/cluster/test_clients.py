"""Clients get the same answers from three brokers as from one, through a broker that does not lead."""

import contextlib
import itertools
import json
import socket
import struct
import subprocess
import threading
import urllib.request

import confluent_kafka as kafka
import felix
import pytest
from confluent_kafka.admin import AdminClient

from adapters.kafka.brokers import create, set_history_store
from adapters.kafka.test_history import HISTORY, upload
from cluster.liveness import await_down
from rig.cluster import USUAL, Cluster
from rig.kafka import protocol
from rig.kafka.protocol import Member, Partition, Reader
from rig.kafka.wire import FIND_COORDINATOR, OFFSET_FETCH, Wire, text
from rig.processes import PROGRAMS
from rig.waiting import PATIENCE, nothing, until

LATEST, MAX_TIMESTAMP = -1, -3
LIST_PARTITION_REASSIGNMENTS = 46
IN_2020 = 1_600_000_000_000


def wire(cluster, broker):
    return cluster.cleanup.enter_context(Wire(cluster.brokers[broker]))


def served(partition):
    """Waits until the listener knows the partition's leader."""
    until(lambda: nothing(partition.list_offsets(LATEST)["error"]), "the partition")
    return partition


def topic(cluster, name, **settings):
    """Creates a stream, and returns its first partition at the listener of a broker that does not lead it."""
    cluster.create_stream(name=name, **settings)
    return served(Partition(wire(cluster, cluster.others(cluster.leader(name))[0]), cluster.topic(name)))


def change_leader(cluster, partition):
    stream = partition.topic.rpartition(".")[2]
    cluster.make_leader(cluster.others(cluster.leader(stream))[-1], stream)
    served(partition)


def scope(cluster):
    return cluster.tenant, cluster.namespace


def published_client(cluster, brokers=None):
    ready = cluster.ready
    trust = {"server_name": ready["server_name"], "ca_file": ready["ca_file"]}
    return felix.Client(brokers or ready["brokers"], tenant_id=ready["tenant"], token=ready["token"], **trust)


def test_a_lookup_by_time_skips_the_records_that_start_a_generation(shared):
    ledger = topic(shared, "ledger")
    assert ledger.list_offsets(0)["offset"] == ledger.list_offsets(MAX_TIMESTAMP)["offset"] == -1
    times, offsets = [IN_2020 + 1000 * second for second in range(5)], []
    for time in times:
        offsets.append(ledger.produce(protocol.batch([(time, b"value")]))["offset"])
        if len(offsets) in (2, 5):
            change_leader(shared, ledger)
    found = [ledger.list_offsets(time) for time in times]
    assert [(one["time"], one["offset"]) for one in found] == list(zip(times, offsets, strict=True))
    assert ledger.list_offsets(times[-1] + 1)["offset"] == -1
    assert ledger.list_offsets(MAX_TIMESTAMP)["offset"] == offsets[-1]
    assert ledger.delete_records(offsets[1] + 1)["error"] == 0
    assert ledger.list_offsets(0)["offset"] == offsets[2]


def test_the_lag_of_a_new_group_is_the_number_of_records(shared):
    shared.create_stream(name="ledger")
    shared.run("group", "create", "ledger", "workers")
    shared.publish("ledger", ["first", "second"])
    assert [group["lag"] for group in shared.json("group", "describe", "ledger", "workers")["items"]] == [2]


def test_a_reader_that_has_read_everything_has_no_lag_after_a_change_of_leader(shared):
    ledger = topic(shared, "ledger")
    assert ledger.list_offsets(LATEST)["offset"] == 0
    end = ledger.produce(protocol.batch([(IN_2020, b"first")]))["offset"] + 1
    for _ in range(2):
        change_leader(shared, ledger)
    assert ledger.list_offsets(LATEST)["offset"] == end
    assert [ledger.fetch(end + past)["error"] for past in range(2)] == [0, kafka.KafkaError.OFFSET_OUT_OF_RANGE]
    assert ledger.produce(protocol.batch([(IN_2020, b"second")]))["offset"] == end
    assert b"second" in ledger.fetch(end)["batches"][-1]


def ending_in_an_internal_record(cluster):
    """The topic `ledger`, with one record that was uploaded. Consumers step over the upload's own record."""
    set_history_store(cluster)
    ledger = create(cluster, HISTORY, "ledger")
    offset = upload(served(ledger), b"value", IN_2020)
    assert ledger.list_offsets(LATEST)["offset"] == offset + 1 and ledger.fetch(offset + 2)["error"] == 0
    return ledger


def test_a_group_that_has_committed_past_the_listed_end_can_be_cut_over(cluster, tmp_path):
    source, copy = ending_in_an_internal_record(cluster), topic(cluster, "copy")
    end = source.list_offsets(LATEST)["offset"]
    file, name, group = tmp_path / "mirror.yaml", f"mirror-{cluster.namespace}", f"billing-{cluster.namespace}"
    mirror = {"name": name, "kafka": {"main": {"brokers": cluster.ready["kafka_bootstrap"]}}}
    destination = {"topic": copy.topic, "partition": "preserve", "cutover": True}
    file.write_text(json.dumps({**mirror, "source": {"topic": source.topic}, "destinations": [destination]}))
    pipeline = cluster.spawn(name, ["felix-pipeline", "run", file])
    cluster.started(name, pipeline, lambda: copy.list_offsets(LATEST)["offset"])

    def cut_over(offset):
        until(lambda: nothing(source.commit(Member(group), offset)["error"]), "the commit")
        command = [PROGRAMS / "felix-pipeline", "cutover", file, group]
        return subprocess.run(command, env=cluster.environment, capture_output=True, text=True, check=False)

    assert "offset_out_of_range" in cut_over(end + 100).stderr
    moved = cut_over(end + 1)
    assert moved.returncode == 0, moved.stderr
    assert copy.committed(group)["offset"] == copy.list_offsets(LATEST)["offset"]


def test_a_conditional_write_may_expect_the_end_that_clients_see(cluster):
    ledger = ending_in_an_internal_record(cluster)

    def commit(expected):
        return cluster.attempt("commit", "ledger", "order", "event", "--put", "a=b", f"--expected-offset={expected}")

    end = ledger.list_offsets(LATEST)["offset"]
    change_leader(cluster, ledger)
    assert "offset_mismatch" in commit(end - 1).stderr
    assert "offset_mismatch" in commit(end + 100).stderr
    assert commit(end).returncode == 0
    assert "offset_mismatch" in commit(end).stderr


def test_shard_moved_names_the_new_leader(shared):
    shared.create_stream(name="ledger")
    shared.create_cache(name="prices")
    client = published_client(shared)
    subscription = client.subscribe_sharded(*scope(shared), "ledger")
    watch = client.watch_cache(*scope(shared), "prices", felix.CacheWatchFilter.key("tea"))
    for shard, next_event in ((["ledger"], subscription.next_event), (["prices", "--cache"], watch.recv)):
        new = shared.others(shared.json("shard", "info", *shard)["leader"])[0]
        shared.make_leader(new, *shard)
        moved, generation = next_event(timeout=PATIENCE), shared.json("shard", "info", *shard)["generation"]
        assert (moved.node_id, moved.addr, moved.generation) == (new, shared.brokers[new].address, generation)


def test_the_published_client_does_not_dial_the_dead_leader_of_a_cache(start):
    cluster = start(3, failure_timeout=USUAL)
    cluster.create_cache(name="prices")
    leader = cluster.json("shard", "info", "prices", "--cache")["leader"]
    client = published_client(cluster, [cluster.brokers[name].address for name in cluster.others(leader)])
    assert client.counter_add(*scope(cluster), "prices", "count", 1) == 1
    cluster.kill(leader)
    until(lambda: cluster.attempt("counter", "get", "prices", "count").returncode == 0, "the next leader")
    host, _, port = cluster.brokers[leader].address.rpartition(":")
    with socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind((host, int(port)))
        listener.setblocking(False)
        assert [client.counter_add(*scope(cluster), "prices", "count", 1) for _ in range(2)] == [2, 3]
        with pytest.raises(BlockingIOError):
            listener.recv(1)


def coordinator(cluster, group):
    found = Reader(wire(cluster, "dev").ask(FIND_COORDINATOR, 0, text(group))).skip(6)
    address = "{host}:{port}".format(**found.fields(host="text", port="i"))
    return next(name for name, node in cluster.brokers.items() if node.kafka_bootstrap == address)


def test_a_coordinator_that_cannot_confirm_its_leadership_gives_no_offsets(start):
    cluster = start(3, failure_timeout=USUAL)
    topic(cluster, "ledger")
    name = coordinator(cluster, "billing")
    ledger = served(Partition(wire(cluster, name), "ledger"))
    until(lambda: nothing(ledger.commit(Member("billing"), 7)["error"]), "the commit")

    def error():
        reply = ledger.wire.ask(OFFSET_FETCH, 5, text("billing") + ledger.named(b""))
        return Reader(reply[-2:]).number("h")

    assert error() == 0
    with contextlib.ExitStack() as faults:
        for other in cluster.others(name):
            faults.enter_context(cluster.fault("pause", other))
        assert error() in (kafka.KafkaError.COORDINATOR_NOT_AVAILABLE, kafka.KafkaError.NOT_COORDINATOR)
    until(lambda: nothing(error()), "a coordinator")
    assert ledger.committed("billing")["offset"] == 7


def test_kafka_tools_see_every_leader_as_preferred_and_see_moves(start):
    cluster = start(4, private_network=True)
    ledger = topic(cluster, "ledger", shards=6)
    for index in range(6):
        described = served(Partition(ledger.wire, "ledger", index)).metadata()
        assert described["replicas"][0] == described["leader"]

    def reassignments():
        # A timeout, null for all topics, and no tagged fields.
        reply = ledger.wire.ask(LIST_PARTITION_REASSIGNMENTS, 0, protocol.TIMEOUT + b"\0\0", flexible=True)
        return reply.partition(b"ledger")[2]

    assert not reassignments()
    before = ledger.metadata()["replicas"]
    (spare,) = cluster.others(*cluster.json("shard", "info", "ledger")["replicas"])
    with cluster.fault("block-peers", spare):
        cluster.run("shard", "move", "ledger", "--shard", "0", "--to", spare)
        until(reassignments, "the move to be listed")
        # Each list begins with its length plus one.
        partitions, index, _, *replicas, _, adding, _, removing = struct.unpack_from(">bib4ibibi", reassignments())
    assert (partitions - 1, index, removing) == (1, 0, before[0])
    assert sorted(replicas) == sorted([*before, adding])
    until(lambda: nothing(reassignments()), "the move to end")
    until(lambda: ledger.metadata()["leader"] == adding, "the new leader")


def kafka_cluster_id(cluster, broker):
    admin = AdminClient({"bootstrap.servers": cluster.brokers[broker].kafka_bootstrap})
    return admin.list_topics(timeout=PATIENCE).cluster_id


def test_each_new_cluster_has_a_kafka_id_of_its_own_that_lasts(tmp_path):
    ids = []
    for name in ("one", "two"):
        with Cluster(tmp_path / name, 3) as cluster:
            (found,) = {kafka_cluster_id(cluster, broker) for broker in cluster.brokers}
            cluster.stop("dev")
            cluster.start("dev")
            assert kafka_cluster_id(cluster, "dev") == found
            ids.append(found)
    assert ids[0] != ids[1]
    assert all(one.startswith("felix.dev.") for one in ids)


def test_the_console_shows_the_shards_and_kafka_groups_of_every_broker(cluster):
    def console(path):
        headers = {"Authorization": f"Bearer {cluster.ready['token']}"}
        request = urllib.request.Request(f"{cluster.ready['console_url']}api/{path}", headers=headers)
        with urllib.request.urlopen(request) as page:
            return json.load(page)

    # The first broker begins with all coordinators, and hands them over when it stops. They may all go to one broker.
    groups = [f"group-{number:02}" for number in range(30)]
    holders = {"dev"}
    for round_ in range(5):
        (holder,) = holders
        cluster.stop(holder)
        cluster.start(holder)
        # Wait until the cluster serves again.
        topic(cluster, f"probe-{round_}")
        holders = {coordinator(cluster, group) for group in groups}
        if len(holders) > 1:
            break
    assert len(holders) > 1
    connection = topic(cluster, "ledger", shards=6).wire
    partitions = [served(Partition(connection, "ledger", index)) for index in range(6)]
    ends = [one.produce(protocol.batch([(IN_2020, b"value")] * 5))["offset"] + 5 for one in partitions]
    for group, partition in itertools.product(groups, partitions):
        until(lambda: nothing(partition.commit(Member(group), 1)["error"]), "the commit")  # noqa: B023

    (listed,) = (one for one in console("ns/default/streams")["items"] if one["stream"] == "ledger")
    for stream in (listed, console("ns/default/streams/ledger")):
        assert [(shard["error"], shard["end"]) for shard in stream["shards"]] == [(None, end) for end in ends]
    for index in range(6):
        assert len(console(f"ns/default/streams/ledger/records?shard={index}&from=earliest")["records"]) == 5
    shown = {one["group"]: [offset["end"] for offset in one["offsets"]] for one in console("kafka/groups")["items"]}
    assert shown == dict.fromkeys(groups, ends)


def test_a_partition_without_a_leader_does_not_hide_those_that_have_one(cluster):
    topic(cluster, "ledger", shards=6, replication_factor=1, consistency="Leader")
    leaders = [cluster.json("shard", "info", "ledger", "--shard", str(index))["leader"] for index in range(6)]
    connection = wire(cluster, "dev")
    partitions = [served(Partition(connection, "ledger", index)) for index in range(6)]
    cluster.kill("dev-2")
    await_down(cluster, "dev-2")
    assert [one.metadata()["error"] == 0 for one in partitions] == [leader != "dev-2" for leader in leaders]


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_hundreds_of_moves_end_no_idempotent_producer(cluster):
    topic(cluster, "ledger")
    stopping, errors, sent = threading.Event(), [], {}

    def produce(name):
        settings = {"bootstrap.servers": cluster.brokers[name].kafka_bootstrap, "enable.idempotence": True}
        producer = kafka.Producer({**settings, "linger.ms": 0, "log_level": 2})
        try:
            while not stopping.wait(0.002):
                producer.produce("ledger", f"{name}/{sent[name]}", on_delivery=lambda error, _: errors.append(error))
                sent[name] += 1
                producer.poll(0)
            errors.append(producer.flush(PATIENCE))
        except (kafka.KafkaException, SystemError) as error:
            errors.append(error)

    sent.update(dict.fromkeys(cluster.brokers, 0))
    threads = [threading.Thread(target=produce, args=[name]) for name in cluster.brokers]
    for thread in threads:
        thread.start()
    try:
        for name in itertools.islice(itertools.cycle(cluster.brokers), 300):
            cluster.make_leader(name, "ledger")
            assert not any(errors), next(filter(None, errors))
    finally:
        stopping.set()
        for thread in threads:
            thread.join()
    assert not any(errors), next(filter(None, errors))
    log = cluster.read("ledger")
    for name, count in sent.items():
        assert [one for one in log if one.startswith(f"{name}/")] == [f"{name}/{number}" for number in range(count)]
