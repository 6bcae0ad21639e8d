"""Moves, changes of settings and SIGTERMs fail no request of an idempotent producer, and keep its order."""

import collections
import contextlib
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka as kafka
import pytest

from adapters.kafka.clients import java
from adapters.kafka.clients.remote import Driver
from rig.cluster import USUAL
from rig.waiting import PATIENCE, until

STREAM, SHARDS = "ledger", 3
SETTINGS = {
    "--retention-age": ["30d", "default"],
    "--retention-size": ["10GiB", "default"],
    "--sync": ["on_commit", "periodic", "none"],
    "--replication": ["3", "4"],
    "--consistency": ["leader", "quorum"],
    "--timestamps": ["create", "append"],
    "--max-record-size": ["512KiB", "1MiB"],
}


class Producers:
    """Each client sends the values CLIENT/LANE/0, CLIENT/LANE/1 and so on. A lane stays in one shard."""

    def __init__(self, cluster):
        self.rounds, self.failures, self.stopping = 0, [], threading.Event()
        bootstrap = cluster.kafka_bootstrap
        self.librdkafka = kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 2})
        # The Java producer is idempotent by default.
        self.java = cluster.cleanup.enter_context(contextlib.closing(Driver(java.Client.PROGRAM)))
        self.java.ask("open", at={"bootstrap": bootstrap}, sender="one")
        command = ["pub", STREAM, "--idempotent", "--timeout", f"{PATIENCE}s"]
        self.native = [
            cluster.spawn(f"pub-{lane}", ["felixctl", *command, "--key", f"key-{lane}"]) for lane in range(SHARDS)
        ]

    def delivered(self, error, _):
        if error:
            self.failures.append(f"librdkafka: {error}")

    def run(self):
        while not self.stopping.wait(0.01):
            for lane, native in enumerate(self.native):
                self.librdkafka.produce(
                    STREAM, f"librdkafka/{lane}/{self.rounds}", partition=lane, on_delivery=self.delivered
                )
                native.stdin.write(f"native/{lane}/{self.rounds}\n".encode())
            self.librdkafka.poll(0)
            records = [{"partition": lane, "value": f"java/{lane}/{self.rounds}"} for lane in range(SHARDS)]
            assert self.java.ask("enqueue", sender="one", topic=STREAM, records=records) == self.failures == []
            self.rounds += 1
        assert self.librdkafka.flush(PATIENCE) == 0
        assert self.java.ask("flush", sender="one") == self.failures == []
        for native in self.native:
            native.communicate(timeout=PATIENCE)
            assert native.returncode == 0


def move(cluster, choices):
    shard = [STREAM, "--shard", str(choices.randrange(SHARDS))]

    def is_settled():
        info = cluster.json("shard", "info", *shard)
        return not info["joining"] and len(info["replicas"]) == info["wanted"]

    until(is_settled, "an earlier change of the copies to end")
    cluster.make_leader(choices.choice(list(cluster.brokers)), *shard)


def change_setting(cluster, choices):
    flag = choices.choice(list(SETTINGS))
    cluster.run("stream", "set", STREAM, flag, choices.choice(SETTINGS[flag]), "--yes")


def restart(cluster, choices):
    name = choices.choice(list(cluster.brokers))
    cluster.run("broker", "can-stop", name, "--wait")
    cluster.stop(name)
    assert cluster.brokers[name].process.returncode == 0
    cluster.start(name)


def check(cluster, changes, choices):
    cluster.run("stream", "create", STREAM, "--shards", str(SHARDS), "--replication", "3")
    producers = Producers(cluster)
    with ThreadPoolExecutor() as pool:
        producing = pool.submit(producers.run)
        try:
            for change in changes:
                if not producing.done():
                    change(cluster, choices)
        finally:
            producers.stopping.set()
        producing.result()
    lanes = collections.defaultdict(list)
    for value in cluster.read(STREAM):
        lane, _, number = value.rpartition("/")
        lanes[lane].append(int(number))
    assert len(lanes) == 3 * SHARDS
    assert [lane for lane, numbers in lanes.items() if numbers != list(range(producers.rounds))] == []
    print(
        f"{dict(collections.Counter(it.__name__ for it in changes))}: {len(lanes) * producers.rounds} records, in order"
    )


def test_a_few_planned_changes_fail_no_request(start):
    check(start(4), [move, change_setting, restart] * 2 + [move], random.Random(1))


@pytest.mark.parametrize("copies", ["1", "3"])
def test_a_change_of_the_sync_mode_fails_no_plain_publish(shared, copies):
    shared.run("stream", "create", STREAM, "--replication", copies)
    publisher = shared.spawn("sync-pub", ["felixctl", "pub", STREAM, "--timeout", f"{PATIENCE}s"])
    sent = []
    for mode in SETTINGS["--sync"] * 4:
        change = shared.spawn("set", ["felixctl", "stream", "set", STREAM, "--sync", mode])
        while change.poll() is None and publisher.poll() is None:
            sent.append(str(len(sent)))
            publisher.stdin.write(f"{sent[-1]}\n".encode())
        assert publisher.poll() is None, shared.log("sync-pub")
        assert change.returncode == 0
    publisher.communicate(timeout=PATIENCE)
    assert publisher.returncode == 0, shared.log("sync-pub")
    assert shared.read(STREAM) == sent


@pytest.mark.long
@pytest.mark.timeout(4 * 3600)
def test_a_thousand_planned_changes_on_a_busy_machine_fail_no_request(start):
    cluster, choices = start(4, failure_timeout=USUAL), random.Random(int(os.environ.get("FELIX_SEED", 1)))
    for core in range(os.cpu_count()):
        cluster.spawn(f"busy-{core}", ["sha256sum", "/dev/zero"])
    steps = int(os.environ.get("FELIX_STEPS", 1000))
    check(cluster, choices.choices([move, change_setting, restart], weights=[6, 3, 1], k=steps), choices)
