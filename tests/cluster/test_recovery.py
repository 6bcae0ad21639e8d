"""Breaks the disk, the clock or the control plane of a cluster, one fault a test. Nothing acknowledged may be lost."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.forgetful import ForgetfulProxy
from cluster.placement import count_down, refusal, replicas_are_equal
from rig import faketime
from rig.cluster import USUAL, Cluster
from rig.waiting import until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="injecting faults into running brokers needs root")


@pytest.fixture
def stream(start):
    return Stream(start(3, failure_timeout=USUAL), "events")


class Stream:
    """A stream with three copies, and what was acknowledged on it."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.name, self.acknowledged = cluster, name, []
        cluster.run("stream", "create", name, "--sync", "on_commit")
        self.check()

    def leader(self) -> str:
        return self.cluster.leader(self.name)

    def publish(self, *options: str) -> None:
        # Larger than a page, so that every record needs room on the disk.
        value = f"record-{len(self.acknowledged)}-".ljust(9000, "x")
        self.cluster.run("pub", self.name, value, "--idempotent", *options)
        self.acknowledged.append(value)

    def check(self) -> None:
        """The stream takes another record, and every replica holds all that were acknowledged."""
        self.publish()
        until(lambda: replicas_are_equal(self.cluster, self.name), "the replicas to be equal")
        assert self.cluster.run("read", self.name, "--from", "earliest").split() == self.acknowledged

    @contextlib.contextmanager
    def stopped(self, broker: str) -> Iterator[Path]:
        """Kills a broker, gives its data directory, and starts it again."""
        with self.cluster.fault("kill", broker):
            self.cluster.brokers[broker].remove_write_ahead()
            yield self.cluster.brokers[broker].data

    def survives_without_its_leaders_disk(self, injection: str) -> None:
        leader, log = self.leader(), self.cluster.home / f"{self.name}.strace"
        command = ["strace", "-f", "-o", os.devnull, "-e", f"inject={injection}"]
        command += ["-p", str(self.cluster.brokers[leader].process.pid)]
        with open(log, "w") as errors:
            tracer = subprocess.Popen(command, stderr=errors)
        try:
            until(log.read_text, "strace to attach")
            assert "attached" in log.read_text(), log.read_text()
            self.publish(*self.cluster.via(self.cluster.others(leader)[0]))
            assert self.leader() != leader
        finally:
            tracer.kill()
            tracer.wait()


def test_a_leader_with_a_full_disk_is_replaced_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("pwrite64,pwritev,pwritev2,fallocate:error=ENOSPC")
    stream.check()


def test_a_leader_with_a_failing_disk_is_replaced_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("pread64,pwrite64,pwritev,pwritev2,fsync,fdatasync:error=EIO")
    stream.check()


def test_a_leader_whose_flush_fails_acknowledges_nothing_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("fsync,fdatasync:error=EIO")
    stream.check()


def test_a_leader_with_a_slow_disk_is_replaced_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("fsync,fdatasync:delay_enter=600s")
    stream.check()


def test_a_disk_restored_from_a_backup_cannot_outvote_an_acknowledged_record(stream):
    leader, backup = stream.leader(), stream.cluster.home / "backup"
    restored, behind = stream.cluster.others(leader)
    with stream.stopped(restored) as directory:
        subprocess.run(["cp", "-a", directory, backup], check=True)
    with contextlib.ExitStack() as leader_down:
        with stream.stopped(behind):
            stream.publish(*stream.cluster.via(leader))
            leader_down.enter_context(stream.stopped(leader))
            with stream.stopped(restored):
                shutil.rmtree(directory)
                backup.rename(directory)
        # These two are a majority, and neither has the last record.
        message = refusal(stream.cluster, "read", stream.name, "--from", "earliest", *stream.cluster.via(behind))
        assert "felixctl doctor" in message, message
    stream.check()


def test_a_broker_that_lost_its_identity_joins_as_a_new_member(stream):
    with stream.stopped(stream.leader()) as directory:
        (directory / "replication/identity.pem").unlink()
    stream.check()


def test_a_broker_refuses_the_disk_of_another(stream):
    cluster, (first, second) = stream.cluster, stream.cluster.others(stream.leader())
    with stream.stopped(first) as own, stream.stopped(second) as other:
        own.rename(cluster.home / "aside")
        other.rename(own)
        assert cluster.spawn("swapped", ["felixctl", "dev-broker", cluster.plan_file(first)]).wait(60) != 0
        assert second in cluster.log("swapped")
        own.rename(other)
        (cluster.home / "aside").rename(own)
    stream.check()


def test_a_damaged_replica_is_repaired_from_its_peers(stream):
    stream.publish()
    with stream.stopped(stream.leader()) as directory:
        (segment,) = directory.glob(f"streams/*/*/{stream.name}@*/0/data/[0-9]*.log")
        segment.write_bytes(segment.read_bytes().replace(b"record-0", b"damaged!"))
    stream.check()


def test_a_follower_that_returns_on_another_port_catches_up(stream):
    follower = stream.cluster.others(stream.leader())[0]
    with stream.stopped(follower):
        file = stream.cluster.plan_file(follower)
        plan = json.loads(file.read_text())
        plan["ports"]["peer"] = "127.0.0.1:0"
        file.write_text(json.dumps(plan))
    stream.check()


def test_a_broker_whose_clock_is_an_hour_off_still_counts_for_a_majority_and_serves_clients(stream):
    cluster, leader = stream.cluster, stream.leader()
    (wrong, absent), clock = cluster.others(leader), cluster.home / "clock"
    clock.write_text("+0")
    cluster.kill(wrong)
    cluster.start(wrong, variables=faketime.clock_in(clock))
    with stream.stopped(absent):
        for offset in ("+3600", "-3600"):
            clock.write_text(offset)
            stream.publish(*cluster.via(leader))
            stream.publish(*cluster.via(wrong))
        clock.write_text("+0")
        stream.publish(*cluster.via(wrong))
    stream.check()


def test_a_broker_with_an_expired_certificate_is_refused_by_clients_and_still_replicates(stream):
    leader, home = stream.leader(), stream.cluster.home
    expired, absent = stream.cluster.others(leader)
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=localhost"]
    command += ["-addext", "basicConstraints=CA:FALSE", "-keyout", home / "old.key", "-out", home / "old.pem"]
    subprocess.run(command, check=True, capture_output=True, env=os.environ | faketime.preloaded(FAKETIME="-365d"))
    file = stream.cluster.plan_file(expired)
    plan = json.loads(original := file.read_text())
    with stream.stopped(expired):
        plan["tls"] |= {"certificate": str(home / "old.pem"), "key": str(home / "old.key")}
        file.write_text(json.dumps(plan))
    assert "expired" in refusal(stream.cluster, "pub", stream.name, "refused", *stream.cluster.via(expired))
    with stream.stopped(absent):
        stream.publish(*stream.cluster.via(leader))
    with stream.stopped(expired):
        file.write_text(original)
    stream.check()


def test_a_producer_outlasts_a_frozen_majority_with_no_gap_or_repeat(stream):
    cluster, leader = stream.cluster, stream.leader()
    first, second = cluster.others(leader)
    with cluster.fault("pause", first), cluster.fault("pause", second):
        command = ["felixctl", "pub", stream.name, "frozen", "--idempotent", "--timeout", "180s", *cluster.via(leader)]
        producer = cluster.spawn("frozen", command)
        until(lambda: re.search(rf"^(?=.*stepped down).*/{stream.name}/", cluster.log(leader), re.M), "the deadline")
        assert producer.poll() is None
    assert producer.wait() == 0
    stream.acknowledged.append("frozen")
    stream.check()


@pytest.mark.parametrize("seconds", [4, pytest.param(3600, marks=[pytest.mark.long, pytest.mark.timeout(4200)])])
def test_leaders_go_on_while_the_control_plane_is_away(stream, seconds):
    cluster, leader = stream.cluster, stream.leader()
    cluster.dev.send_signal(signal.SIGSTOP)
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        for broker in cluster.brokers:
            stream.publish(*cluster.via(broker))
        time.sleep(seconds / 20)
    cluster.dev.send_signal(signal.SIGCONT)
    with stream.stopped(leader):
        stream.publish(*cluster.via(cluster.others(leader)[0]))
    stream.check()


def test_a_leader_asks_again_for_a_generation_that_a_restore_took_back(stream):
    cluster, leader = stream.cluster, stream.leader()
    proxy = ForgetfulProxy(cluster.controlplane_url, cluster.cleanup)
    file = cluster.plan_file(leader)
    file.write_text(json.dumps({**json.loads(file.read_text()), "controlplane_url": proxy.url}))
    first, second = cluster.others(leader)
    with stream.stopped(first), stream.stopped(second):
        # Otherwise one of them might be elected.
        until(lambda: count_down(cluster) >= 2, "the followers to be down")
        with stream.stopped(leader):
            pass
        until(lambda: stream.name in json.dumps(proxy.lost), "the leader to ask")
    proxy.forgets = False
    stream.check()
