"""Runs every workload on one cluster, and one schedule of faults over them."""

import contextlib
import random
import time

from cluster.campaign.audits import Audits
from cluster.campaign.bank import SHARDED, Bank
from cluster.campaign.bootstrap import OneBootstrapBroker
from cluster.campaign.load import CACHE, STREAM, Load
from cluster.campaign.pipeline import EffectivelyOnce
from cluster.campaign.retries import Retries
from cluster.campaign.workload import go_on
from rig.cluster import NETWORK_FAULTS
from rig.waiting import until

WORKLOADS = {"load": Load, "bank": Bank, "pipeline": EffectivelyOnce, "bootstrap": OneBootstrapBroker, "retries": Retries, "audits": Audits}
BROKER_FAULTS = ["kill", "pause", "isolate", "stop", "block-peers", "partition"]
KINDS = [*BROKER_FAULTS, "kill-client", "pause-client", "move"]


class Campaign:
    """A failure is kept for the test that reports it. The checks still run, so a stall cannot hide damaged data."""

    def __init__(self, cluster, seed):
        self.cluster, self.home, self.seed, self.choices = cluster, cluster.home, seed, random.Random(seed)
        self.workloads = {name: workload(cluster) for name, workload in WORKLOADS.items()}
        self.failures = {}

    def __getitem__(self, name):
        return self.workloads[name]

    def run(self, rounds):
        for workload in self.workloads.values():
            workload.start()
        with self.step("faults"):
            go_on(self.workloads.values())
            self.inject_all(rounds)
        for workload in self.workloads.values():
            workload.stopping.set()
        for name, workload in self.workloads.items():
            with self.step(name):
                workload.finish()

    @contextlib.contextmanager
    def step(self, name):
        try:
            yield
        except Exception as error:
            error.add_note(f"FELIX_TEST_SEED={self.seed}")
            error.add_note(f"most frequent client errors: {self['load'].errors.most_common(8)}")
            self.failures[name] = error
            self["bank"].save_state(name)

    def check_step(self, name):
        if name in self.failures:
            raise self.failures[name]

    def inject_all(self, rounds):
        kinds = [kind for kind in KINDS if self.cluster.private_network or kind not in NETWORK_FAULTS]
        # The first round hits the stream's leader, and shows for each kind that two brokers are enough.
        self.inject("kill-bootstrap")
        for kind in kinds:
            self.inject(kind, [STREAM], outlasted=True)
        self.inject("kill", [CACHE, "--cache"])
        self.inject("kill")
        # Later, every other fault ends in the middle of the failover.
        for kind in kinds * (rounds - 1):
            shard = self.choices.choice(([STREAM], [CACHE, "--cache"], None))
            self.inject(kind, shard, outlasted=self.choices.random() < 0.5)

    def inject(self, kind, shard=None, outlasted=False):
        """A broker's fault hits the leader of `shard`, or any. If `outlasted`, it lasts until clients have gone on."""
        workloads = self.workloads.values()
        for workload in workloads:
            workload.before_fault()
        with self.fault(kind, shard):
            # The least length of the fault, which may end before, during or after the failover.
            time.sleep(self.choices.uniform(0.2, 3))
            if outlasted and kind in BROKER_FAULTS:
                outlasting = {workload: names for workload in workloads if (names := workload.outlasting(kind))}
                go_on(outlasting, sum(outlasting.values(), []))
            if outlasted and kind == "kill":
                for workload in workloads:
                    workload.catch_up()
        go_on(workloads)
        assert all(broker.process.poll() is None for broker in self.cluster.brokers.values()), "a broker crashed"

    def fault(self, kind, shard):
        if kind in BROKER_FAULTS:
            name = self.leader(shard) if shard else self.choices.choice(list(self.cluster.brokers))
            print(f"{time.strftime('%T')} {kind} {name}", flush=True)
            return self.cluster.fault(kind, name)
        print(f"{time.strftime('%T')} {kind}", flush=True)
        faults = {kind: fault for workload in self.workloads.values() for kind, fault in workload.faults.items()}
        return self.move() if kind == "move" else faults[kind](self.choices)

    @contextlib.contextmanager
    def move(self):
        """Moves a shard of the bank, and the stream of the four clients."""
        for shard in [*self.choices.choice(SHARDED), "--shard", self.choices.randrange(2)], [STREAM]:
            self.move_to(self.choices.choice(self.cluster.others(self.leader(shard))), shard)
        yield

    def move_to(self, name, shard):
        def has_moved():
            """A broker that has just returned is not ready to lead at once."""
            done = self.cluster.attempt("shard", "move", *shard, "--to", name, "--wait", timeout="60s")
            return done.returncode == 0 or "already_leader" in done.stderr

        until(has_moved, f"{shard} to move")

    def leader(self, shard):
        return self.cluster.json("shard", "info", *shard)["leader"]
