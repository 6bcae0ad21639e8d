"""Cuts the power of three loaded brokers and their control plane at once, and checks what each `sync` setting keeps.

The cluster runs on an ext4 image. A copy of the image, taken after kill -9, holds only what was flushed.
This is no part of the fault campaign, whose checks allow no acknowledged record to be lost.
"""

import contextlib
import itertools
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import confluent_kafka as kafka
import pytest

from cluster.placement import replicas_are_equal
from rig.cluster import Cluster
from rig.namespaces import mounted
from rig.waiting import PATIENCE, until

# The stream `default` is created without any setting.
MODES = ["default", "periodic", "none"]
CACHES = ["new", "changed"]
RECORDS = 10_000
# The interval is 250 ms. A flush on a busy machine can take much longer than that.
FLUSHED_AFTER_SECONDS = 10


@pytest.mark.skipif(not Path("/dev/loop-control").exists(), reason="a power cut needs a loop device")
def test_a_power_cut_costs_each_sync_setting_no_more_than_it_allows(tmp_path):
    disk, after_cut = tmp_path / "disk.img", tmp_path / "after-cut.img"
    run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", disk, "2G")

    with machine(tmp_path, disk) as cluster:
        cluster.run("stream", "create", "default")
        for mode in MODES[1:]:
            cluster.run("stream", "create", mode, "--sync", mode)
        cluster.run("cache", "create", "new")
        cluster.run("cache", "create", "changed", "--sync", "none")
        cluster.run("cache", "put", "changed", "key", "first")
        cluster.run("cache", "set", "changed", "--sync", "on_commit")
        acknowledged = load_until_killed(cluster)
        cut = time.monotonic()
        snapshot(disk, after_cut)

    with machine(tmp_path, after_cut) as cluster:
        lost = {}
        for mode in MODES:
            cluster.run("pub", mode, "after", "--idempotent")
            *kept, last = cluster.run("read", mode, "--from", "earliest").split()
            assert (kept, last) == ([str(number) for number in range(len(kept))], "after"), f"{mode} has a gap"
            until(lambda mode=mode: replicas_are_equal(cluster, mode), f"the replicas of {mode} to be equal")
            assert all(cluster.replicas(mode)), "no segments were found"
            lost[mode] = [cut - at for at in acknowledged[mode][len(kept) :]]
        assert [cluster.run("cache", "get", cache, "key").strip() for cache in CACHES] == ["last", "last"]
    assert not lost["default"], "a stream with default settings lost acknowledged records"
    assert max(lost["periodic"], default=0) < FLUSHED_AFTER_SECONDS, "periodic lost more than its last moments"
    assert lost["none"], "the power cut lost no unflushed write, so it proves nothing"


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def machine(home: Path, disk: Path) -> Iterator[Cluster]:
    """Boots a cluster from a disk image, with a new boot id."""
    cluster, mount_point = Cluster(home, 3), home / "disk"
    cluster.data = mount_point / "node"
    mount_point.mkdir(exist_ok=True)
    with mounted("-o", "loop", disk, at=mount_point):
        cluster.reboot()
        with cluster:
            assert all(broker.data.is_relative_to(mount_point) for broker in cluster.brokers.values())
            yield cluster


def load_until_killed(cluster: Cluster) -> dict[str, list[float]]:
    """Writes to every stream and cache, then kills all servers. Returns when each record was acknowledged."""
    acknowledged: dict[str, list[float]] = {mode: [] for mode in MODES}

    def delivered(error: kafka.KafkaError | None, message: kafka.Message) -> None:
        assert error is None, error
        acknowledged[message.topic()].append(time.monotonic())

    settings = {"bootstrap.servers": cluster.kafka_bootstrap, "enable.idempotence": True, "log_level": 2}
    producer, numbers = kafka.Producer(settings), itertools.count()

    def write_to_each() -> None:
        for number, mode in itertools.product(itertools.islice(numbers, 50), MODES):
            producer.produce(mode, str(number), on_delivery=delivered)
        assert producer.flush(PATIENCE) == 0

    began = time.monotonic()
    while len(acknowledged["none"]) < RECORDS or time.monotonic() < began + 1.2 * FLUSHED_AFTER_SECONDS:
        time.sleep(0.05)
        write_to_each()
    for cache in CACHES:
        cluster.run("cache", "put", cache, "key", "last")
    # The cut must follow at once, before a periodic flush could save these records.
    write_to_each()
    cluster.stop_all(signal.SIGKILL)
    return acknowledged


def snapshot(disk: Path, copy: Path) -> None:
    """Copies the image again if the kernel wrote to it meanwhile."""
    written = None
    while written != disk.stat().st_mtime_ns:
        written = disk.stat().st_mtime_ns
        run("cp", "--sparse=always", disk, copy)
