"""Gives three brokers far more than their disks hold, and reads it back, while brokers are killed and the store fails.

As root, with curl, openssl and SeaweedFS's weed.
"""

import contextlib
import itertools
import os
import random
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
import pytest

from rig.cluster import USUAL, Cluster
from rig.store_proxy import BUCKET, CURL, Proxy, Request, faulty_store
from rig.waiting import nothing, until

pytestmark = pytest.mark.long

MEGABYTES, DISK_MIB = 5000, 256
STREAM, SHARDS, RECORD_BYTES = "events", 3, 50_000
OUTAGES = [("throttle",), ("hang",), ("lose", "late"), ("refuse", "break")]
FILLER = random.Random(1).randbytes(RECORD_BYTES).hex().encode()


def record(shard: int, number: int) -> bytes:
    start = (number * 7919 + shard) % RECORD_BYTES
    return b"%d %d %s" % (shard, number, FILLER[start : start + RECORD_BYTES])


class Checker:
    """Expects each shard's records in order, without gaps or repeats."""

    def __init__(self, each: int) -> None:
        self.each, self.seen = each, [0] * SHARDS

    def check(self, value: bytes) -> None:
        shard = int(value[:1])
        assert value == record(shard, self.seen[shard]), f"expected record {self.seen[shard]}, got {value[:20]!r}"
        self.seen[shard] += 1

    def left(self) -> int:
        return self.each * SHARDS - sum(self.seen)


@pytest.fixture
def store(tmp_path):
    with faulty_store(tmp_path) as proxy:
        yield proxy
    # Its files are too large to keep after a failure.
    shutil.rmtree(tmp_path / "seaweedfs")


@pytest.fixture
def cluster(request, store, start, tmp_path):
    """Three brokers on small disks, with an encryption key. They reach the store by HTTPS, unless told otherwise."""
    (tmp_path / "keys").write_text(os.urandom(32).hex())
    tls = store.tls_environment if getattr(request, "param", "https") == "https" else {}
    variables = store.environment | tls | {"FELIX_HISTORY_KEY_FILE": str(tmp_path / "keys")}
    cluster = start(3, variables=variables, disk_mib=DISK_MIB, failure_timeout=USUAL)
    cluster.environment |= variables
    cluster.run("history", "set", f"s3://{BUCKET}/history")
    return cluster


@contextlib.contextmanager
def faults(cluster: Cluster, store: Proxy, outages: Iterator[tuple[str, ...]]) -> Iterator[None]:
    """A tenth of the store's requests fail. In turn, a broker is killed, and the store fails altogether."""
    done = threading.Event()

    def inject() -> None:
        for name in itertools.cycle(random.sample(list(cluster.brokers), len(cluster.brokers))):
            with store.failing(share=0.1):
                if done.wait(random.uniform(1, 5)):
                    return
                print(f"  killing {name}", flush=True)
                with cluster.fault("kill", name):
                    done.wait(random.uniform(0, 8))
                if done.wait(10):
                    return
            outage, seconds = next(outages), random.uniform(2, 15)
            print(f"  for {seconds:.0f} s, every request to the store fails: {' or '.join(outage)}", flush=True)
            with store.failing(*outage):
                done.wait(seconds)

    with ThreadPoolExecutor() as threads:
        injecting = threads.submit(inject)
        try:
            yield
        finally:
            done.set()
        injecting.result()


@contextlib.contextmanager
def progress(cluster: Cluster, what: str, records_left: Callable[[], int]) -> Iterator[None]:
    """Prints every ten seconds how much is left, and how full the disks are."""
    done, began = threading.Event(), time.monotonic()

    def show() -> None:
        disks = " ".join(str(shutil.disk_usage(broker.data).used >> 20) for broker in cluster.brokers.values())
        left = records_left() * RECORD_BYTES // 1_000_000
        print(f"{what}: {time.monotonic() - began:.0f} s, {left} MB left, disks hold {disks} MiB", flush=True)

    def keep_showing() -> None:
        while not done.wait(10):
            show()

    threading.Thread(target=keep_showing, daemon=True).start()
    try:
        yield
    finally:
        done.set()
        show()


def publish(cluster: Cluster, each: int) -> None:
    """While the disks are full, the producer is refused and tries again."""
    settings = {"enable.idempotence": True, "message.timeout.ms": 0, "queue.buffering.max.kbytes": 32 << 10}
    producer = kafka.Producer({"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 2} | settings)
    records, outcomes = itertools.product(range(each), range(SHARDS)), []

    def delivered(error: kafka.KafkaError | None, _: kafka.Message) -> None:
        outcomes.append(error)

    def unacknowledged() -> int:
        for number, shard in itertools.islice(records, max(0, 500 - len(producer))):
            producer.produce(STREAM, record(shard, number), partition=shard, on_delivery=delivered)
        producer.flush(0.2)
        assert not any(outcomes), next(filter(None, outcomes))
        return each * SHARDS - len(outcomes)

    with progress(cluster, "publishing", lambda: each * SHARDS - len(outcomes)):
        until(lambda: nothing(unacknowledged()), "acknowledgements")


def read_through_kafka(cluster: Cluster, each: int) -> None:
    settings = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error", "log_level": 2}
    # By default, the consumer stops fetching for a second whenever its queue is full.
    settings |= {"bootstrap.servers": cluster.kafka_bootstrap, "fetch.queue.backoff.ms": 10}
    checker, consumer = Checker(each), kafka.Consumer(settings)

    def unread() -> int:
        while checker.left() and (messages := consumer.consume(500, 0.2)):
            for message in messages:
                assert not message.error(), message.error()
                checker.check(message.value())
        return checker.left()

    with progress(cluster, "reading through Kafka", checker.left), contextlib.closing(consumer):
        consumer.assign([kafka.TopicPartition(STREAM, shard, 0) for shard in range(SHARDS)])
        until(lambda: nothing(unread()), "the consumer")


def read_natively(cluster: Cluster, each: int) -> None:
    checker, command = Checker(each), [cluster.felixctl, "sub", STREAM, "--from", "earliest", "--timeout", "60s"]
    # With the default buffers, each record would take several system calls.
    buffers = {"bufsize": 1 << 20, "pipesize": 1 << 20}
    reader = subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE, **buffers)
    with ThreadPoolExecutor() as threads, reader:

        def check_all() -> None:
            for line in itertools.islice(reader.stdout, checker.left()):
                checker.check(line[:-1])

        checking = threads.submit(check_all)
        try:
            with progress(cluster, "reading natively", checker.left):
                until(lambda: checking.done() or nothing(checker.left()), "the subscriber")
        finally:
            reader.kill()
        checking.result()
    assert not checker.left(), f"the subscriber ended at {checker.seen}"


def unsettled_shards(cluster: Cluster) -> list[tuple[int, str]]:
    shards = cluster.json("shard", "ls", STREAM)["items"]
    return [(shard["shard"], shard["state"]) for shard in shards if shard["state"] != "ok"]


def status(cluster: Cluster, stream: str) -> dict:
    return cluster.json("history", "status", stream)["items"][0]


@contextlib.contextmanager
def uploaded_stream(cluster: Cluster, stream: str) -> Iterator[None]:
    """A stream with 400 records, of which at least a piece is uploaded. All are still on disk."""
    (cluster.home / "record").write_bytes(record(0, 0))
    cluster.run("stream", "create", stream, "--history")
    cluster.run("pub", stream, "--file", str(cluster.home / "record"), "--count", "400")
    until(lambda: status(cluster, stream)["uploaded_end"], "the upload")
    yield
    cluster.run("stream", "rm", stream, "--yes")


def uploads(store: Proxy, stream: str) -> list[Request]:
    pieces = [it for it in store.requests if it.method == "PUT" and it.path.endswith(".piece")]
    return [it for it in pieces if f"/{stream}" in it.path]


@pytest.mark.parametrize(("cluster", "checksum"), [("http", "sha256"), ("https", "crc64nvme")], indirect=["cluster"])
def test_a_paced_upload_arrives_whole_with_its_checksum(cluster: Cluster, store: Proxy, checksum: str) -> None:
    """Uploads are paced only while the disks have much room. SeaweedFS ignores the checksum, so `verify` is needed."""
    with contextlib.ExitStack() as cleanup:
        with store.failing(share=0.1):
            cleanup.enter_context(uploaded_stream(cluster, checksum))
        cluster.run("history", "verify", checksum)
    assert {it.checksum for it in uploads(store, checksum)} == {checksum}


def test_a_piece_that_the_store_loses_is_uploaded_again(cluster: Cluster, store: Proxy) -> None:
    with uploaded_stream(cluster, "lost"):
        for upload in uploads(store, "lost"):
            subprocess.run([*CURL, "-X", "DELETE", store.endpoint + upload.path], check=True)
        cluster.run("stream", "set", "lost", "--local-retention", "1s")
        until(lambda: status(cluster, "lost")["local_start"], "the records to leave the disk")
        assert cluster.run("read", "lost").encode().splitlines() == [record(0, 0)] * 400


@pytest.mark.timeout(7200)
def test_every_record_reads_back_from_a_faulty_store(cluster: Cluster, store: Proxy) -> None:
    # SeaweedFS frees the space of repeated and abandoned uploads only much later.
    needed = 3 * MEGABYTES
    assert shutil.disk_usage(cluster.home).free > needed * 1_000_000, f"the store needs {needed} MB in $TMPDIR"
    each = MEGABYTES * 1_000_000 // RECORD_BYTES // SHARDS
    # The local retention is six hours, so only the low disk makes records leave it.
    cluster.run("stream", "create", STREAM, "--shards", str(SHARDS), "--history")
    outages = itertools.cycle(OUTAGES)
    for step in (publish, read_natively, read_through_kafka):
        with faults(cluster, store, outages):
            step(cluster, each)
        failed = sum(bool(request.fault) for request in store.requests)
        print(f"so far the store had {len(store.requests)} requests, and {failed} met a fault", flush=True)
    until(lambda: nothing(unsettled_shards(cluster)), "every copy to be back")
    print(cluster.run("history", "verify", STREAM), flush=True)
    shards = cluster.json("history", "status", STREAM)["items"]
    assert all(shard["start"] == 0 < shard["local_start"] and not shard["damaged"] for shard in shards), shards
    assert any(request.fault for request in store.requests)
