"""Stops all brokers of a cluster at once, or cuts their power, under connected Kafka clients."""

import contextlib
import signal

from rig.kafka.protocol import Partition
from rig.kafka.wire import Wire, crc32c
from rig.waiting import until


@contextlib.contextmanager
def down(cluster, how):
    """Every broker is down during the block, and serves again after it. A cluster's control plane stays up."""
    cluster.kill(*cluster.brokers, how=how)
    try:
        yield
    finally:
        cluster.start(*cluster.brokers)
    if cluster.count > 1:
        cluster.await_shards()
        until(lambda: knows_leaders(cluster), "the Kafka listener to know every leader")


def restart(cluster, how):
    with down(cluster, how):
        pass


def knows_leaders(cluster):
    scope = "stream", cluster.tenant, cluster.namespace
    shards = [one for one in cluster.assignments() if (one["kind"], one["tenant_id"], one["namespace"]) == scope]
    with Wire(cluster) as wire:
        partitions = (Partition(wire, cluster.topic(one["stream"]), one["shard"]) for one in shards)
        return not any(partition.metadata()["error"] for partition in partitions)


def cut_power(cluster, lose=lambda: None):
    """Kills the brokers and starts them as after a reboot: their logs were last written under another boot id."""
    with down(cluster, signal.SIGKILL):
        lose()
        for file in cluster.data.glob("broker*/**/durable.mark"):
            mark = file.read_bytes()
            mark = mark[:8] + bytes(16) + mark[24:60]
            file.write_bytes(mark + crc32c(mark).to_bytes(4, "big"))


def log_directory(cluster, stream):
    """The directory of a stream that has one shard and one copy."""
    marks = cluster.data.glob("broker*/**/durable.mark")
    (found,) = (mark.parent for mark in marks if any(part.split("@")[0] == stream for part in mark.parts))
    return found


def checkpoint(cluster, stream):
    """Returns a function that undoes every later write to the stream's log, as if none had reached the disk."""
    directory = log_directory(cluster, stream)
    saved = {file: file.read_bytes() for file in [directory / "durable.mark", *directory.glob("*.log")]}

    def restore():
        for file, content in saved.items():
            file.write_bytes(content)

    return restore
