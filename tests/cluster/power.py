"""Cuts the power of three loaded brokers and their control plane at once, and checks what each `sync` setting keeps.

The cluster runs on an ext4 image. A copy of the image, taken after kill -9, holds only what was flushed.
Usage: power.py PROGRAMS. Needs root and a loop device.
"""

import contextlib
import ctypes
import itertools
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import confluent_kafka as kafka
from brokers import PATIENCE_SECONDS, Cluster, until

CLONE_NEWNS = 0x20000
MODES = ["on_commit", "periodic", "none"]
RECORDS = 10_000
# The interval is 250 ms. A flush on a busy machine can take much longer than that.
FLUSHED_AFTER_SECONDS = 10


def main() -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0 or not Path("/dev/loop-control").exists():
        print("SKIPPED: a power cut needs root and a loop device")
        sys.exit(77)
    run("mount", "--make-rprivate", "/")
    programs, home = Path(sys.argv[1]).resolve(), Path(tempfile.mkdtemp(prefix="felix-power-"))
    print(f"after a failure, logs and disk images stay in {home}", flush=True)
    disk, after_cut = home / "disk.img", home / "after-cut.img"
    run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", disk, "2G")

    with machine(programs, home, disk) as cluster:
        for mode in MODES:
            cluster.run("stream", "create", mode, "--sync", mode, "--replication", "3", "--consistency", "quorum")
        acknowledged = load_until_killed(cluster)
        cut = time.monotonic()
        snapshot(disk, after_cut)

    with machine(programs, home, after_cut) as cluster:
        lost = {}
        for mode in MODES:
            cluster.run("pub", mode, "after", "--idempotent")
            *kept, last = cluster.run("read", mode, "--from", "earliest").split()
            assert (kept, last) == ([str(number) for number in range(len(kept))], "after"), f"{mode} has a gap"
            until(lambda mode=mode: len(set(cluster.replicas(mode))) > 1, f"the replicas of {mode} to be equal")
            assert all(cluster.replicas(mode)), "no segments were found"
            lost[mode] = [cut - at for at in acknowledged[mode][len(kept) :]]
            span = max(lost[mode], default=0) - min(lost[mode], default=0)
            print(f"{mode}: lost {len(lost[mode])} of {len(acknowledged[mode])} records, the last {span:.2f} s")
    assert not lost["on_commit"], "on_commit lost acknowledged records"
    assert max(lost["periodic"], default=0) < FLUSHED_AFTER_SECONDS, "periodic lost more than its last moments"
    assert lost["none"], "the power cut lost no unflushed write, so it proves nothing"
    shutil.rmtree(home)
    print("3 passed, 0 failed")


def run(*command: object) -> None:
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def machine(programs: Path, home: Path, disk: Path) -> Iterator[Cluster]:
    """Boots a cluster from a disk image. The new boot id is visible only to this process and its children."""
    data, boot_id = home / ".local", disk.with_suffix(".boot")
    data.mkdir(exist_ok=True)
    boot_id.write_text(f"{uuid.uuid4()}\n")
    (home / "ready.json").unlink(missing_ok=True)
    with contextlib.ExitStack() as cleanup:
        for options, source, target in (("loop", disk, data), ("bind", boot_id, "/proc/sys/kernel/random/boot_id")):
            run("mount", "-o", options, source, target)
            cleanup.callback(run, "umount", target)
        cluster = Cluster(programs, home, cleanup)
        assert all(Path(node["data_dir"]).is_relative_to(data) for node in cluster.nodes.values())
        yield cluster


def load_until_killed(cluster: Cluster) -> dict[str, list[float]]:
    """Writes numbered records to every stream, then kills all servers. Returns when each record was acknowledged."""
    acknowledged: dict[str, list[float]] = {mode: [] for mode in MODES}

    def delivered(error: kafka.KafkaError | None, message: kafka.Message) -> None:
        assert error is None, error
        acknowledged[message.topic()].append(time.monotonic())

    settings = {"bootstrap.servers": cluster.ready["kafka_bootstrap"], "enable.idempotence": True, "log_level": 2}
    producer, numbers = kafka.Producer(settings), itertools.count()
    began = time.monotonic()
    while len(acknowledged["none"]) < RECORDS or time.monotonic() < began + 1.2 * FLUSHED_AFTER_SECONDS:
        time.sleep(0.05)
        for number, mode in itertools.product(itertools.islice(numbers, 50), MODES):
            producer.produce(mode, str(number), on_delivery=delivered)
        assert producer.flush(PATIENCE_SECONDS) == 0
    servers = [cluster.dev, *cluster.brokers.values()]
    for server in servers:
        server.kill()
    for server in servers:
        server.wait()
    return acknowledged


def snapshot(disk: Path, copy: Path) -> None:
    """Copies the image again if the kernel wrote to it meanwhile."""
    written = None
    while written != disk.stat().st_mtime_ns:
        written = disk.stat().st_mtime_ns
        run("cp", "--sparse=always", disk, copy)


if __name__ == "__main__":
    main()
