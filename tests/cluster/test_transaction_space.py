"""Full disks and quotas stop new transactions, and let open ones end."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster.disks import DISK_MIB, MIB, eventually, fill_to_the_last_byte, records, stored_bytes, wait_until_full
from rig.kafka.protocol import Member, Partition
from rig.kafka.transactional import ABORT, COMMIT, END, HOUR_MS, Producer, committed, delivered
from rig.kafka.wire import Wire
from rig.waiting import nothing, until

RETRY = 14


def connect(cluster, broker):
    return cluster.cleanup.enter_context(Wire(cluster.brokers[broker]))


def producer_at(cluster, broker, name, timeout_ms=HOUR_MS):
    producer = Producer(connect(cluster, broker), name)
    until(lambda: nothing(producer.init(timeout_ms)), f"the id {name}")
    return producer


def write(producer, topic):
    """Opens a transaction with one record, whose value is the transactional id."""
    until(lambda: nothing(producer.add(topic, 0)[0]), "the partition")
    until(
        lambda: nothing(producer.produce(Partition(producer.wire, topic), 0, producer.name.encode())["error"]),
        "the record",
    )


def test_transactions_that_are_open_when_all_disks_fill_end_and_let_retention_free_them(start):
    cluster = start(3, disk_mib=DISK_MIB)
    cluster.create_stream(name="orders")
    broker = cluster.others(cluster.leader("orders"))[0]
    kept, dropped, looping = (producer_at(cluster, broker, name) for name in ("kept", "dropped", "looping"))
    stalled = producer_at(cluster, broker, "stalled", timeout_ms=5_000)
    log = Partition(connect(cluster, broker), "orders")
    for producer in (kept, dropped, looping):
        write(producer, "orders")
    until(lambda: nothing(kept.add_offsets("audit") or kept.commit_offset(Member("audit"), log, 1)), "the offset")
    behind = records(1_000)
    cluster.publish("orders", behind)
    write(stalled, "orders")
    for name in cluster.brokers:
        fill_to_the_last_byte(cluster.brokers[name].data)
    wait_until_full(cluster, *cluster.brokers)

    until(lambda: nothing(looping.end(ABORT) or looping.init()), "the abort and the next epoch")
    # The listener retries each of these for a while, so they wait together.
    newcomer = Producer(connect(cluster, broker), "newcomer")
    with ThreadPoolExecutor() as pool:
        refused = [pool.submit(looping.add, "orders", 0), pool.submit(newcomer.init)]
        until(lambda: nothing(kept.end(COMMIT) or dropped.end(ABORT)), "the decisions")
        assert [call.result() for call in refused] == [[RETRY], RETRY]
    assert looping.describe()["state"] == "Empty"
    until(lambda: stalled.describe()["state"] == "CompleteAbort", "the timeout")
    assert cluster.read("orders", *cluster.via(broker)) == ["kept", *behind]
    assert b"kept" in delivered(log.fetch(0, isolation=1))[0]
    assert committed(log, "audit", stable=True)["offset"] == 1

    cluster.run("stream", "set", "orders", "--retention-size", "1MiB", "--yes")
    until(
        lambda: nothing([n for n in cluster.brokers if stored_bytes(cluster, n, "streams/*/*/orders") > 4 * MIB]),
        "retention",
    )
    for name in cluster.brokers:
        (cluster.brokers[name].data / "foreign").unlink()
    eventually(cluster, "pub", "orders", "after")
    write(looping, "orders")
    until(lambda: nothing(looping.end(COMMIT)), "the commit")
    until(lambda: cluster.read("orders")[-2:] == ["after", "looping"], "the records")


@pytest.mark.parametrize("limit", ["disk", "quota"])
def test_a_silent_transaction_is_aborted_before_it_fills_a_disk_or_stays_over_a_quota(start, limit):
    cluster = start(3, disk_mib=DISK_MIB if limit == "disk" else None)
    if limit == "quota":
        cluster.run("quota", "set", "--stream-retention-bytes", "2MiB", "--yes")
    for stream in ("ledger", "quiet"):
        cluster.run("stream", "create", stream, "--retention-size", "2MiB")
    broker = cluster.others(cluster.leader("ledger"))[0]
    # Several ids, so that some have their coordinator on another broker.
    harmless, *silent = (producer_at(cluster, broker, f"producer-{number}") for number in range(5))
    write(harmless, "quiet")
    for producer in silent:
        write(producer, "ledger")
    cluster.publish("ledger", records(1_500 if limit == "disk" else 500))

    until(lambda: nothing([it.name for it in silent if it.describe()["state"] != "CompleteAbort"]), "the aborts")
    until(
        lambda: nothing([n for n in cluster.brokers if stored_bytes(cluster, n, "streams/*/*/ledger") > 4 * MIB]),
        "retention",
    )
    assert silent[0].end(COMMIT) != 0
    until(lambda: nothing(harmless.end(COMMIT)), "the commit")
    until(lambda: cluster.read("quiet") == [harmless.name], "the committed record")


def test_a_producer_that_keeps_aborting_takes_nothing_from_a_full_disk(start):
    cluster = start(3, disk_mib=DISK_MIB)
    cluster.run("stream", "create", "lonely", "--replication", "1")
    full = cluster.leader("lonely")
    producer = producer_at(cluster, cluster.others(full)[0], "looping")
    write(producer, "lonely")
    fill_to_the_last_byte(cluster.brokers[full].data)
    wait_until_full(cluster, full)

    def abort():
        until(lambda: nothing(producer.end(ABORT) or producer.describe()["state"] != "CompleteAbort"), "the abort")
        return [segment.read_bytes() for segment in cluster.brokers[full].segments("lonely")]

    before = abort()
    assert producer.add("lonely", 0) == [RETRY]
    assert abort() == before


@pytest.mark.parametrize("scope", [[], pytest.param(["--of-namespace", "default"], marks=pytest.mark.long)])
def test_a_quota_pauses_a_producer_only_after_its_transaction_has_ended(cluster, scope):
    cluster.create_stream(name="orders")
    producer = producer_at(cluster, "dev", "paused")
    cluster.run("quota", "set", *scope, "--publish-bytes-per-second", "1")

    def throttle_ms():
        until(lambda: nothing(producer.add("orders", 0)[0]), "the partition")
        answer = producer.wire.ask(END, 2, producer.named() + bytes([COMMIT]))
        assert answer[4:] == b"\0\0"
        return int.from_bytes(answer[:4], "big")

    until(throttle_ms, "the coordinator to apply the quota")
    # A client that ignores the pause and connects again is far ahead of its rate.
    producer.wire = connect(cluster, "dev")
    assert producer.add("orders", 0) == [RETRY]
    assert producer.describe()["state"] == "CompleteCommit"
