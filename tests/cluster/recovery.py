"""Breaks the disk, the clock or the control plane under a cluster, one fault per test. Nothing acknowledged may be lost.

Usage: recovery.py PROGRAMS [--only WORD] [--outage SECONDS]
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from pathlib import Path

from brokers import Cluster, until
from forgetful import ForgetfulProxy

sys.path.append(str(Path(__file__).parents[1] / "conformance"))

import faketime


class Stream:
    """A stream with three copies, and what was acknowledged on it."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.name, self.acknowledged = cluster, name, []
        cluster.run("stream", "create", name, "--sync", "on_commit")
        self.publish()
        self.check()

    def leader(self) -> str:
        return json.loads(self.cluster.run("shard", "info", self.name, "--json"))["leader"]

    def others(self, broker: str) -> list[str]:
        return [name for name in self.cluster.nodes if name != broker]

    def via(self, broker: str) -> list[str]:
        return ["--forward", "--brokers", self.cluster.nodes[broker]["address"]]

    def publish(self, *options: str) -> None:
        # Larger than a page, so that every record needs room on the disk.
        value = f"record-{len(self.acknowledged)}-".ljust(9000, "x")
        self.cluster.run("pub", self.name, value, "--idempotent", *options)
        self.acknowledged.append(value)

    def check(self) -> None:
        until(lambda: len(set(self.cluster.replicas(self.name))) > 1, "the replicas to be equal")
        assert self.cluster.run("read", self.name, "--from", "earliest").split() == self.acknowledged

    @contextlib.contextmanager
    def stopped(self, broker: str) -> Iterator[Path]:
        """Kills a broker, gives its data directory, and starts it again."""
        with self.cluster.fault("kill", broker):
            yield Path(self.cluster.nodes[broker]["data_dir"])

    def survives_without_its_leaders_disk(self, injection: str) -> None:
        leader, log = self.leader(), self.cluster.home / f"{self.name}.strace"
        command = ["strace", "-f", "-o", os.devnull, "-e", f"inject={injection}"]
        with open(log, "w") as errors:
            tracer = subprocess.Popen([*command, "-p", str(self.cluster.brokers[leader].pid)], stderr=errors)
        try:
            until(lambda: not log.read_text(), "strace to attach")
            assert "attached" in log.read_text(), log.read_text()
            self.publish(*self.via(self.others(leader)[0]))
            assert self.leader() != leader
        finally:
            tracer.kill()
            tracer.wait()


def test_a_leader_with_a_full_disk_is_replaced_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("pwrite64,pwritev,pwritev2,fallocate:error=ENOSPC")


def test_a_leader_with_a_failing_disk_is_replaced_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("pread64,pwrite64,pwritev,pwritev2,fsync,fdatasync:error=EIO")


def test_a_leader_whose_flush_fails_acknowledges_nothing_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("fsync,fdatasync:error=EIO")


def test_a_leader_with_a_slow_disk_is_replaced_and_catches_up_without_a_restart(stream):
    stream.survives_without_its_leaders_disk("fsync,fdatasync:delay_enter=600s")


def test_a_disk_restored_from_a_backup_cannot_outvote_an_acknowledged_record(stream):
    leader, backup = stream.leader(), stream.cluster.home / "backup"
    restored, behind = stream.others(leader)
    with stream.stopped(restored) as directory:
        subprocess.run(["cp", "-a", directory, backup], check=True)
    with contextlib.ExitStack() as leader_down:
        with stream.stopped(behind):
            stream.publish(*stream.via(leader))
            leader_down.enter_context(stream.stopped(leader))
            with stream.stopped(restored):
                shutil.rmtree(directory)
                backup.rename(directory)
        # These two are a majority, and neither has the last record.
        refusal = fails(stream, "read", stream.name, "--from", "earliest", *stream.via(behind))
        assert "felixctl doctor" in refusal, refusal


def test_a_broker_that_lost_its_identity_joins_as_a_new_member(stream):
    with stream.stopped(stream.leader()) as directory:
        (directory / "replication/identity.pem").unlink()


def test_a_broker_refuses_the_disk_of_another(stream):
    cluster, (first, second) = stream.cluster, stream.others(stream.leader())
    with stream.stopped(first) as own, stream.stopped(second) as other:
        own.rename(cluster.home / "aside")
        other.rename(own)
        assert cluster.spawn("swapped", cluster.nodes[first]["command"][1:]).wait(60) != 0
        assert second in (cluster.home / "swapped.log").read_text()
        own.rename(other)
        (cluster.home / "aside").rename(own)


def test_a_damaged_replica_is_repaired_from_its_peers(stream):
    stream.publish()
    with stream.stopped(stream.leader()) as directory:
        (segment,) = directory.glob(f"streams/*/*/{stream.name}@*/0/data/[0-9]*.log")
        segment.write_bytes(segment.read_bytes().replace(b"record-0", b"damaged!"))


def test_a_follower_that_returns_on_another_port_catches_up(stream):
    follower = stream.others(stream.leader())[0]
    with stream.stopped(follower):
        file = Path(stream.cluster.nodes[follower]["command"][-1])
        plan = json.loads(file.read_text())
        plan["ports"]["peer"] = "127.0.0.1:0"
        file.write_text(json.dumps(plan))


def test_a_broker_whose_clock_is_an_hour_off_still_counts_for_a_majority(stream):
    cluster, leader = stream.cluster, stream.leader()
    (wrong, absent), clock, usual = stream.others(leader), cluster.home / "clock", cluster.environment
    clock.write_text("+0")
    with stream.stopped(wrong):
        cluster.environment = usual | faketime.clock_in(clock)
    cluster.environment = usual
    with stream.stopped(absent):
        for offset in ("+3600", "-3600"):
            clock.write_text(offset)
            stream.publish(*stream.via(leader))
        assert "clock" in fails(stream, "pub", stream.name, "refused", *stream.via(wrong))
        clock.write_text("+0")
        stream.publish(*stream.via(wrong))


def test_a_broker_with_an_expired_certificate_is_refused_by_clients_and_still_replicates(stream):
    leader, home = stream.leader(), stream.cluster.home
    expired, absent = stream.others(leader)
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=localhost"]
    command += ["-addext", "basicConstraints=CA:FALSE", "-keyout", home / "old.key", "-out", home / "old.pem"]
    subprocess.run(command, check=True, capture_output=True, env=os.environ | faketime.preloaded(FAKETIME="-365d"))
    file = Path(stream.cluster.nodes[expired]["command"][-1])
    plan = json.loads(original := file.read_text())
    with stream.stopped(expired):
        plan["tls"] |= {"certificate": str(home / "old.pem"), "key": str(home / "old.key")}
        file.write_text(json.dumps(plan))
    assert "expired" in fails(stream, "pub", stream.name, "refused", *stream.via(expired))
    with stream.stopped(absent):
        stream.publish(*stream.via(leader))
    with stream.stopped(expired):
        file.write_text(original)


def test_a_producer_outlasts_a_frozen_majority_with_no_gap_or_repeat(stream):
    cluster, leader = stream.cluster, stream.leader()
    first, second = stream.others(leader)
    with cluster.fault("pause", first), cluster.fault("pause", second):
        arguments = ["pub", stream.name, "frozen", "--idempotent", "--timeout", "180s", *stream.via(leader)]
        producer = cluster.spawn("frozen", arguments)
        log = cluster.home / f"{leader}.log"
        until(
            lambda: not any("stepped down" in line and f"/{stream.name}/" in line for line in log.open()),
            "the deadline",
        )
        assert producer.poll() is None
    assert producer.wait() == 0
    stream.acknowledged.append("frozen")


def test_leaders_go_on_while_the_control_plane_is_away(stream):
    cluster, leader = stream.cluster, stream.leader()
    cluster.dev.send_signal(signal.SIGSTOP)
    ends = time.monotonic() + OPTIONS.outage
    while time.monotonic() < ends:
        for broker in cluster.nodes:
            stream.publish(*stream.via(broker))
        time.sleep(OPTIONS.outage / 20)
    cluster.dev.send_signal(signal.SIGCONT)
    with stream.stopped(leader):
        stream.publish(*stream.via(stream.others(leader)[0]))


def test_a_leader_asks_again_for_a_generation_that_a_restore_took_back(stream):
    cluster, leader = stream.cluster, stream.leader()
    proxy = ForgetfulProxy(cluster.ready["controlplane_url"], cluster.cleanup)
    file = Path(cluster.nodes[leader]["command"][-1])
    file.write_text(json.dumps({**json.loads(file.read_text()), "controlplane_url": proxy.url}))
    first, second = stream.others(leader)
    with stream.stopped(first), stream.stopped(second):
        # Otherwise one of them might be elected.
        until(lambda: cluster.run("broker", "ls", "--json").count('"down"') < 2, "the followers to be down")
        with stream.stopped(leader):
            pass
        until(lambda: stream.name not in json.dumps(proxy.lost), "the leader to ask")
    proxy.forgets = False


def fails(stream: Stream, *arguments: str) -> str:
    """The error message of a command that must fail."""
    command = [stream.cluster.felixctl, *arguments]
    done = subprocess.run(command, env=stream.cluster.environment, capture_output=True, text=True, check=False)
    assert done.returncode != 0, f"{arguments} succeeded"
    return done.stderr


def run(test) -> bool:
    home, began = Path(tempfile.mkdtemp(prefix="felix-recovery-")), time.monotonic()
    try:
        with contextlib.ExitStack() as cleanup:
            stream = Stream(Cluster(OPTIONS.programs.resolve(), home, cleanup), "events")
            test(stream)
            stream.publish()
            stream.check()
    except Exception:
        print(f"FAILED  {test.__name__}; logs are in {home}\n{traceback.format_exc().replace('x' * 100, '')}")
        return False
    shutil.rmtree(home)
    print(f"ok      {test.__name__} ({time.monotonic() - began:.0f} s)")
    return True


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--only", default="")
    parser.add_argument("--outage", type=float, default=4, help="how long the control plane is away")
    OPTIONS = parser.parse_args()
    if os.geteuid() != 0:
        print("SKIPPED: injecting faults into running brokers needs root")
        sys.exit(77)
    passed = [run(test) for name, test in list(globals().items()) if name.startswith("test_") and OPTIONS.only in name]
    print(f"{passed.count(True)} passed, {passed.count(False)} failed")
    sys.exit(not all(passed))
