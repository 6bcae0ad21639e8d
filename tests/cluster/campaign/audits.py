"""Judges the errors, rejections and results of transactions: each must rest on a state that existed."""

import json
import sys
from collections import Counter
from pathlib import Path

from clients import packages
from cluster.campaign.workload import Workload
from rig.waiting import PATIENCE

CLIENTS = Path(__file__).with_name("audits_clients.py")
CACHE, STREAM = "audited", "audits"
# What each kind of outcome must report, because no other state ever exists.
TRUTHS = {"result": 100, "error": 100, "rejection": 100, "sale": "bought"}


class Audits(Workload):
    def start(self) -> None:
        for kind, name, shards in ("cache", CACHE, "3"), ("stream", STREAM, "1"):
            self.cluster.run(kind, "create", name, "--shards", shards, "--replication", "3", "--sync", "on_commit")
        variables = packages.unpack_python(self.cluster.home / "audits-python")
        self.process = self.cluster.spawn("audits", [sys.executable, CLIENTS, CACHE, STREAM], variables)

    def outcomes(self) -> list[list]:
        return [json.loads(line) for line in self.cluster.output("audits")]

    def progress(self) -> dict[str, int]:
        assert self.process.poll() is None, self.cluster.log("audits")
        return {"audits": len(self.outcomes())}

    def finish(self) -> None:
        self.process.stdin.close()
        assert self.process.wait(PATIENCE) == 0, self.cluster.log("audits")

    def check(self) -> None:
        outcomes = self.outcomes()
        assert not [(kind, seen) for kind, seen in outcomes if seen != TRUTHS.get(kind, seen)]
        counts = Counter(kind for kind, _ in outcomes)
        assert all(counts[kind] for kind in (*TRUTHS, "torn")), f"a kind of outcome never occurred: {counts}"
