#!/usr/bin/env python3
"""Gives three brokers far more than their disks hold, and reads it all back, while brokers are killed and the store fails.

As root, with curl, openssl and SeaweedFS's weed.
"""

import argparse
import contextlib
import ctypes
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import confluent_kafka as kafka
from brokers import PATIENCE_SECONDS, Cluster, until

sys.path.append(str(Path(__file__).resolve().parents[1] / "operations"))
from failure_logs import keep_logs  # noqa: E402
from store_proxy import BUCKET, CURL, Proxy, Request, faulty_store  # noqa: E402

CLONE_NEWNS = 0x20000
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


def use_store(cluster: Cluster, store: Proxy, disk_mib: int) -> None:
    """Restarts the brokers on small disks, with the store's settings and an encryption key."""
    (cluster.home / "keys").write_text(os.urandom(32).hex())
    cluster.environment |= store.environment | {"FELIX_HISTORY_KEY_FILE": str(cluster.home / "keys")}
    for name, node in cluster.nodes.items():
        with cluster.fault("stop", name):
            data, aside = Path(node["data_dir"]), cluster.home / f"{name}.before"
            data.rename(aside)
            data.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={disk_mib}m", "tmpfs", data], check=True)
            cluster.cleanup.callback(subprocess.run, ["umount", "--lazy", data], check=True)
            shutil.copytree(aside, data, dirs_exist_ok=True)
    cluster.run("history", "set", f"s3://{BUCKET}/history")


@contextlib.contextmanager
def faults(cluster: Cluster, store: Proxy, outages: Iterator[tuple[str, ...]]) -> Iterator[None]:
    """A tenth of the store's requests fail. In turn, a broker is killed, and the store fails altogether."""
    done = threading.Event()

    def inject() -> None:
        for name in itertools.cycle(random.sample(list(cluster.nodes), len(cluster.nodes))):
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
        disks = " ".join(str(shutil.disk_usage(node["data_dir"]).used >> 20) for node in cluster.nodes.values())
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
    producer = kafka.Producer({"bootstrap.servers": cluster.ready["kafka_bootstrap"], "log_level": 2} | settings)
    records, outcomes = itertools.product(range(each), range(SHARDS)), []

    def unacknowledged() -> int:
        for number, shard in itertools.islice(records, max(0, 500 - len(producer))):
            producer.produce(STREAM, record(shard, number), partition=shard, on_delivery=lambda error, _: outcomes.append(error))
        producer.flush(0.2)
        assert not any(outcomes), next(filter(None, outcomes))
        return each * SHARDS - len(outcomes)

    with progress(cluster, "publishing", lambda: each * SHARDS - len(outcomes)):
        until(unacknowledged, "acknowledgements")


def read_through_kafka(cluster: Cluster, each: int) -> None:
    settings = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error", "log_level": 2}
    # By default, the consumer stops fetching for a second whenever its queue is full.
    settings |= {"bootstrap.servers": cluster.ready["kafka_bootstrap"], "fetch.queue.backoff.ms": 10}
    checker, last = Checker(each), time.monotonic()
    with progress(cluster, "reading through Kafka", checker.left), contextlib.closing(kafka.Consumer(settings)) as consumer:
        consumer.assign([kafka.TopicPartition(STREAM, shard, 0) for shard in range(SHARDS)])
        while checker.left():
            assert time.monotonic() < last + PATIENCE_SECONDS, f"the consumer is stuck at {checker.seen}"
            for message in consumer.consume(500, 0.2):
                assert not message.error(), message.error()
                checker.check(message.value())
                last = time.monotonic()


def read_natively(cluster: Cluster, each: int) -> None:
    checker, command = Checker(each), [cluster.felixctl, "sub", STREAM, "--from", "earliest", "--timeout", "60s"]
    # With the default buffers, each record would take several system calls.
    reader = subprocess.Popen(command, env=cluster.environment, stdout=subprocess.PIPE, bufsize=1 << 20, pipesize=1 << 20)
    with ThreadPoolExecutor() as threads, reader:

        def check_all() -> None:
            for line in itertools.islice(reader.stdout, checker.left()):
                checker.check(line[:-1])

        checking = threads.submit(check_all)
        try:
            with progress(cluster, "reading natively", checker.left):
                until(lambda: not checking.done() and checker.left(), "the subscriber")
        finally:
            reader.kill()
        checking.result()
    assert not checker.left(), f"the subscriber ended at {checker.seen}"


def unsettled_shards(cluster: Cluster) -> list[tuple[int, str]]:
    shards = json.loads(cluster.run("shard", "ls", STREAM, "--json"))["items"]
    return [(shard["shard"], shard["state"]) for shard in shards if shard["state"] != "ok"]


def status(cluster: Cluster, stream: str) -> dict:
    return json.loads(cluster.run("history", "status", stream, "--json"))["items"][0]


@contextlib.contextmanager
def uploaded_stream(cluster: Cluster, stream: str) -> Iterator[None]:
    """A stream with 400 records, of which at least a piece is uploaded. All are still on disk."""
    (cluster.home / "record").write_bytes(record(0, 0))
    cluster.run("stream", "create", stream, "--history")
    cluster.run("pub", stream, "--file", str(cluster.home / "record"), "--count", "400")
    until(lambda: not status(cluster, stream)["uploaded_end"], "the upload")
    yield
    cluster.run("stream", "rm", stream, "--yes")


def uploads(store: Proxy, stream: str) -> list[Request]:
    return [it for it in store.requests if it.method == "PUT" and f"/{stream}" in it.path and it.path.endswith(".piece")]


def test_a_paced_upload_arrives_whole_with_its_checksum(cluster: Cluster, store: Proxy, checksum: str) -> None:
    """Uploads are paced only while the disks have much room. SeaweedFS ignores the checksum, so `verify` checks the piece."""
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
        until(lambda: not status(cluster, "lost")["local_start"], "the records to leave the disk")
        assert cluster.run("read", "lost").encode().splitlines() == [record(0, 0)] * 400


def test_every_record_reads_back_from_a_faulty_store(cluster: Cluster, store: Proxy, megabytes: int) -> None:
    each = megabytes * 1_000_000 // RECORD_BYTES // SHARDS
    # The local retention is six hours, so only the low disk makes records leave it.
    cluster.run("stream", "create", STREAM, "--shards", str(SHARDS), "--history")
    outages = itertools.cycle(OUTAGES)
    for step in (publish, read_natively, read_through_kafka):
        with faults(cluster, store, outages):
            step(cluster, each)
        failed = sum(bool(request.fault) for request in store.requests)
        print(f"so far the store had {len(store.requests)} requests, and {failed} met a fault", flush=True)
    until(lambda: unsettled_shards(cluster), "every copy to be back")
    print(cluster.run("history", "verify", STREAM), flush=True)
    shards = json.loads(cluster.run("history", "status", STREAM, "--json"))["items"]
    assert all(shard["start"] == 0 < shard["local_start"] and not shard["damaged"] for shard in shards), shards
    assert any(request.fault for request in store.requests)
    assert not [log.name for log in cluster.home.glob("*.log") if "panicked" in log.read_text()]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--disk-mib", type=int, default=256)
    options = parser.parse_args()
    # SeaweedFS frees the space of repeated and abandoned uploads only much later.
    needed = 3 * options.megabytes
    assert shutil.disk_usage(tempfile.gettempdir()).free > needed * 1_000_000, f"the store needs {needed} MB in $TMPDIR"
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
        print("SKIPPED: small disks need a mount namespace")
        sys.exit(77)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    # A run that is stopped must also save its logs, and remove the store.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as cleanup:
        home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        cluster = Cluster(options.programs.resolve(), home, cleanup)
        store = cleanup.enter_context(faulty_store(home))
        try:
            use_store(cluster, store, options.disk_mib)
            test_a_paced_upload_arrives_whole_with_its_checksum(cluster, store, "sha256")
            cluster.restart_with(store.tls_environment)
            test_a_paced_upload_arrives_whole_with_its_checksum(cluster, store, "crc64nvme")
            test_a_piece_that_the_store_loses_is_uploaded_again(cluster, store)
            test_every_record_reads_back_from_a_faulty_store(cluster, store, options.megabytes)
        except BaseException:
            keep_logs(home)
            for command in (["history", "status", STREAM], ["shard", "ls"], ["doctor"]):
                with contextlib.suppress(subprocess.TimeoutExpired):
                    subprocess.run([cluster.felixctl, *command], env=cluster.environment, timeout=60, check=False)
            raise
    print("4 passed, 0 failed")


if __name__ == "__main__":
    main()
