"""Writes to a cache, its counters and streams through our client, which repeats the calls that a fault interrupts."""

import itertools
import json
import sys
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

from clients import packages
from cluster.campaign.load import check_history
from cluster.campaign.workload import Workload
from rig.waiting import PATIENCE, until

CLIENTS = Path(__file__).with_name("retries_clients.py")
CACHE, STREAM, QUEUE = "retried", "retried-records", "retried-sales"
USERS = 16


class Retries(Workload):
    def start(self) -> None:
        for kind, name in (("cache", CACHE), ("stream", STREAM), ("stream", QUEUE), ("cache", f"{QUEUE}.jobs")):
            self.cluster.run(kind, "create", name, "--shards", "3", "--replication", "3", "--sync", "on_commit")
        variables = packages.unpack_python(self.cluster.home / "retries-python")
        self.process = self.cluster.spawn("retries", [sys.executable, CLIENTS, CACHE, STREAM, QUEUE], variables)
        self.notes: dict[str, list[Any]] = defaultdict(list)
        self.lines_read = 0

    def noted(self, kind: str) -> list[Any]:
        lines = self.cluster.output("retries")
        for noted_kind, value in map(json.loads, lines[self.lines_read :]):
            self.notes[noted_kind].append(value)
        self.lines_read = len(lines)
        return self.notes[kind]

    def progress(self) -> dict[str, int]:
        assert self.process.poll() is None, self.cluster.log("retries")
        steps = Counter(self.noted("step"))
        return {f"retries-{user}": steps[user] for user in range(USERS)}

    def before_fault(self) -> None:
        self.process.stdin.write(b"next round\n")

    def outlasting(self, kind: str) -> list[str]:
        return list(self.progress())

    def finish(self) -> None:
        self.process.stdin.close()
        assert self.process.wait(PATIENCE) == 0, self.cluster.log("retries")

    # Checks, for use after `finish`

    def errors(self) -> list[Any]:
        return self.noted("error") + self.noted("uncounted")

    def check_rate_limiter(self) -> None:
        """Each request got a count of its own. Only a request that failed may have left a gap."""
        counts = defaultdict(list)
        for key, count in self.noted("counted"):
            counts[key].append(count)
        failures = Counter(key for key, _ in self.noted("uncounted"))
        assert counts, "no request was counted"
        for key, seen in counts.items():
            total = int(self.cluster.run("counter", "get", CACHE, key))
            assert len(set(seen)) == len(seen), f"two requests got the same count of {key}"
            assert max(seen) <= total <= len(seen) + failures[key], f"{key} is at {total} after {len(seen)} requests"

    def stored(self, stream: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.cluster.read(stream, "--json")]

    def check_publishes(self) -> None:
        by_key = defaultdict(list)
        for record in self.stored(STREAM):
            by_key[record["key"]].append(tuple(map(int, record["value"].split())))
        acknowledged = set(map(tuple, self.noted("published")))
        for key, records in by_key.items():
            assert len(set(records)) == len(records), f"a record of {key} is stored twice"
            known = [record for record in records if record in acknowledged]
            assert known == sorted(known), f"the records of {key} are out of order"
        assert acknowledged and acknowledged <= set(itertools.chain(*by_key.values())), "a record is lost"

    def check_sales(self) -> None:
        """There is one job for each item that left the stock, and the stock never fell below 0."""
        sold, stock = (int(self.cluster.run("counter", "get", CACHE, key)) for key in ("sold", "stock"))
        until(lambda: len(self.stored(QUEUE)) >= sold, "the delayed jobs to be appended")
        jobs = [json.loads(record["value"]) for record in self.stored(QUEUE)]
        assert len(jobs) == len(set(jobs)) == sold and set(self.noted("sold")) <= set(jobs)
        assert self.noted("sold out") and set(self.noted("sold out")).isdisjoint(jobs)
        assert stock >= 0 and min(self.noted("stock")) >= 1

    def check_lock(self) -> None:
        turns = sorted(self.noted("turn"))
        assert len(turns) > 1, "the lock never changed hands"
        for (_, end, token), (start, _, next_token) in itertools.pairwise(turns):
            assert end < start, f"the tokens {token} and {next_token} were held at once"
            assert token < next_token, f"the token went from {token} to {next_token}"

    def check_linearizability(self, checker: Path) -> None:
        history = self.noted("operation")
        (self.cluster.home / "retries-history.json").write_text(json.dumps(history))
        verdict = check_history(checker, history)
        assert verdict.returncode == 0, verdict.stdout
        assert {operation["kind"] for operation in history} == {"get", "put", "delete", "swap", "add"}

        # A conditional put that was applied, and whose repeat then found its own value.
        now = time.monotonic_ns()
        swap = {
            "key": "planted",
            "kind": "swap",
            "argument": 1,
            "expected": 0,
            "result": 0,
            "start": now,
            "end": now + 1,
        }
        assert check_history(checker, [swap]).returncode == 1, "the checker missed a planted wrong answer"

        def is_accepted(*calls: tuple[str, int, int | None]) -> bool:
            """Judges calls of one client that all overlap."""
            shared = {"key": "planted", "client": 1, "start": now, "end": now + 1}
            planted = [
                shared | {"order": order, "kind": kind, "argument": argument, "result": result}
                for order, (kind, argument, result) in enumerate(calls, 1)
            ]
            return check_history(checker, planted).returncode == 0

        assert any(operation.get("client") for operation in history), "no calls overlapped"
        assert is_accepted(("put", 1, None), ("put", 2, 0), ("get", 0, 2))
        assert not is_accepted(("put", 1, 0), ("put", 2, 0), ("get", 0, 1)), "the checker missed two swapped puts"
        assert not is_accepted(("put", 1, None), ("get", 0, 0), ("get", 0, 1)), "the checker missed a late put"
