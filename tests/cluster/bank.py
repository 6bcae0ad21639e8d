"""Runs a bank on transactions while brokers and clients are killed, paused and cut off, and shards move.

A transfer is a job. Native tellers finish it, change two accounts, count it, and publish a debit and a credit, in one
transaction. Kafka programs copy each debit with its offset. The checker then reads every recorded history, also after a
stall.

Usage: bank.py PROGRAMS [--faults N] [--seed N] [--kinds KIND...]. Network faults need root.
"""

import argparse
import contextlib
import itertools
import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import confluent_kafka as kafka
from brokers import NETWORK_FAULTS, PATIENCE_SECONDS, Cluster, pause, until

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "clients"))

import packages  # noqa: E402

CLIENTS = str(Path(__file__).with_name("bank_clients.py"))
KINDS = ["kill", "kill-client", "move", "pause", "partition", "pause-client", "isolate", "block-peers"]
STREAMS = ["debits", "credits", "copies"]
ACCOUNTS = [f"account-{number}" for number in range(40)]
WORKERS = ["teller-1", "teller-2", "copier-1", "copier-2"]
# The most transfers that are ordered and not yet seen. It keeps the tellers busy without a growing queue.
BACKLOG = 40
Row = list[Any]


class Bank:
    def __init__(self, cluster: Cluster, programs: Path, choices: random.Random) -> None:
        self.cluster, self.choices = cluster, choices
        cluster.run("cache", "create", "accounts", "--shards", "4", "--replication", "3")
        for stream in ("transfers", *STREAMS):
            cluster.run("stream", "create", stream, "--shards", "2", "--replication", "3")
        cluster.run("group", "policy", "transfers", "tellers", "--attempts", "10000", "--backoff", "1s", "--backoff-max", "1s")
        wheel = packages.wheel_of_library(programs / "libfelix_python.so", cluster.home)
        shutil.unpack_archive(wheel, cluster.home / "python", "zip")
        cluster.environment["PYTHONPATH"] = str(cluster.home / "python")
        self.runs: list[str] = []
        self.latest: dict[str, str] = {}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        for name in (*WORKERS, "auditor", "kafka-reader"):
            self.start(name)
        self.processes["subscriber"] = cluster.spawn("subscriber", ["sub", "copies", "--from", "earliest"])
        self.transfers: list[Row] = []
        self.closing = threading.Event()
        self.orders = threading.Thread(target=self.order, daemon=True)
        self.orders.start()

    def start(self, name: str) -> None:
        """Each run of a worker writes a history of its own."""
        run = f"{name}.{len(self.runs)}" if name in WORKERS else name
        self.runs.append(run)
        self.latest[name] = run
        arguments = [CLIENTS, name.rstrip("-12"), self.cluster.ready["kafka_bootstrap"], name]
        self.processes[name] = self.cluster.spawn(run, arguments, program=sys.executable)

    def history(self, run: str) -> list[Row]:
        return [json.loads(line) for line in self.cluster.output(run)]

    def outcomes(self) -> list[Row]:
        return [outcome for run in self.runs if run.startswith("copier") for outcome in self.history(run)]

    def order(self) -> None:
        settings = {"bootstrap.servers": self.cluster.ready["kafka_bootstrap"], "log_level": 2}
        producer = kafka.Producer(settings | {"enable.idempotence": True, "topic.metadata.refresh.interval.ms": 2000})
        choices = random.Random(0)
        while not self.closing.wait(0.25):
            for _ in range(min(5, BACKLOG + len(self.cluster.output("auditor")) - len(self.transfers))):
                self.transfers.append([len(self.transfers), *choices.sample(ACCOUNTS, 2), choices.randint(1, 99)])
                producer.produce("transfers", json.dumps(self.transfers[-1]), partition=len(self.transfers) % 2)
        assert producer.flush(PATIENCE_SECONDS) == 0

    def progress(self) -> dict[str, int]:
        """Starts the copiers that have exited. No other client may give up."""
        for name, process in self.processes.items():
            if process.poll() is not None:
                assert name.startswith("copier"), f"{name} gave up"
                if any(outcome == "hung" for outcome, _ in self.history(self.latest[name])):
                    print(f"{time.strftime('%T')} librdkafka hung in {self.latest[name]}", flush=True)
                    for node in self.cluster.nodes.values():
                        probe = [sys.executable, CLIENTS, "probe", node["kafka_address"], name]
                        subprocess.run(probe, env=self.cluster.environment, check=True, timeout=PATIENCE_SECONDS)
                self.start(name)
        return {name: len(self.cluster.output(name)) for name in ("auditor", "subscriber", "kafka-reader")}

    def goes_on(self, readers: list[str]) -> None:
        before = self.progress()
        until(lambda: [name for name in readers if self.progress()[name] < before[name] + 3], "the bank to go on")

    @contextlib.contextmanager
    def fault(self, kind: str) -> Iterator[None]:
        broker, worker = self.choices.choice(list(self.cluster.nodes)), self.choices.choice(WORKERS)
        process = self.processes[worker]
        if kind == "kill-client":
            process.kill()
            process.wait()
            yield
            self.start(worker)
        elif kind == "pause-client":
            if process.poll() is None:
                pause(process)
            yield
            # The other workers take over its jobs and partitions, so it returns as a zombie.
            self.goes_on(["auditor", "subscriber"])
            process.send_signal(signal.SIGCONT)
        elif kind == "move":
            self.move()
            yield
        else:
            with self.cluster.fault(kind, broker):
                yield

    def move(self) -> None:
        shards = [["accounts", "--cache"], ["transfers"], *([stream] for stream in STREAMS)]
        shard = [*self.choices.choice(shards), "--shard", str(self.choices.randrange(2))]
        leader = json.loads(self.cluster.run("shard", "info", *shard, "--json"))["leader"]
        to = self.choices.choice([name for name in self.cluster.nodes if name != leader])

        def is_refused() -> bool:
            """A broker that has just returned is not ready to lead at once."""
            command = [self.cluster.felixctl, "shard", "move", *shard, "--to", to, "--wait", "--timeout", "60s"]
            return subprocess.run(command, env=self.cluster.environment, capture_output=True).returncode != 0

        until(is_refused, f"{shard} to move")

    def close(self) -> None:
        self.closing.set()
        self.orders.join()
        count = len(self.transfers)
        expected = {"auditor": count, "subscriber": 2 * count, "kafka-reader": 4 * count}
        until(lambda: {name: expected[name] - seen for name, seen in self.progress().items() if seen < expected[name]}, "all work")
        until(lambda: [it for it in self.items("group", "ls", "transfers") if it["lag"] or it["dead_letters"]], "the last jobs")

    def items(self, *command: str) -> list[Any]:
        return list(json.loads(self.cluster.run(*command, "--json"))["items"])

    def stop_workers(self) -> None:
        """Their open transactions then time out, so the checker finds a state that no longer changes."""
        for name in WORKERS:
            self.processes[name].kill()

    def save_state(self, label: str) -> None:
        """Writes down what only running brokers can tell."""
        commands = [["shard", "ls"], ["transaction", "ls"], ["group", "ls", "transfers"], ["group", "ls", "debits"]]
        commands += [["transaction", "ls", "--stream", name] for name in STREAMS]
        with open(self.cluster.home / f"{label}.state", "w") as file:
            print(f"transfers: {json.dumps(self.transfers)}", file=file)
            for command in commands:
                print(f"$ felixctl {' '.join(command)}", file=file, flush=True)
                arguments = [self.cluster.felixctl, *command, "--json", "--timeout", "10s"]
                subprocess.run(arguments, env=self.cluster.environment, stdout=file, stderr=file)
            for name, node in self.cluster.nodes.items():
                try:
                    with urllib.request.urlopen(f"{node['admin_url']}/metrics", timeout=10) as page:
                        print(f"metrics of {name}:\n{page.read().decode()}", file=file)
                except OSError as error:
                    print(f"no metrics of {name}: {error}", file=file)


def the_bank_goes_on_after_each_fault(bank: Bank, kinds: list[str], count: int) -> None:
    bank.goes_on(["auditor", "subscriber"])
    for number, kind in zip(range(count), itertools.cycle(kinds), strict=False):
        print(f"{time.strftime('%T')} fault {number + 1}/{count}: {kind}", flush=True)
        with bank.fault(kind):
            # The length of the fault, which ends before, during or after the failover.
            time.sleep(bank.choices.uniform(0.2, 3))
        bank.goes_on(["auditor"])
        assert all(broker.poll() is None for broker in bank.cluster.brokers.values()), "a broker crashed"


def all_work_is_finished(bank: Bank) -> None:
    """Shows that nothing is lost. The other checks also hold for a bank that has stalled."""
    bank.close()


def no_broker_keeps_a_copier_waiting(bank: Bank) -> None:
    assert not [run for outcome, run in bank.outcomes() if outcome == "unanswered"]


def each_transfer_is_stored_once_and_whole(transfers: list[Row], stored: dict[str, list[Row]]) -> None:
    debits, credits = sorted(stored["debits"]), sorted(stored["credits"])
    assert len({debit[0] for debit in debits}) == len(debits), "a debit is repeated"
    assert [debit[:2] for debit in debits] == [credit[:2] for credit in credits], "a transfer is torn"
    for debit, credit in zip(debits, credits, strict=True):
        assert [debit[2], credit[2]] == transfers[debit[0]][1:3], f"transfer {debit[0]} names the wrong accounts"


def each_balance_follows_from_the_one_before(cluster: Cluster, transfers: list[Row], stored: dict[str, list[Row]]) -> None:
    accounts = {account: [0, 0] for account in ACCOUNTS}
    entries = [(entry, sign) for stream, sign in (("debits", -1), ("credits", 1)) for entry in stored[stream]]
    for (number, _, account, *after), sign in sorted(entries, key=lambda it: it[0][4]):
        balance, changes = accounts[account]
        assert after == [balance + sign * transfers[number][3], changes + 1], f"transfer {number} broke {account}"
        accounts[account] = after
    used = {account: entry for account, entry in accounts.items() if entry[1]}
    assert {account: json.loads(cluster.run("cache", "get", "accounts", account)) for account in used} == used
    assert sum(balance for balance, _ in accounts.values()) == 0
    assert int(cluster.run("counter", "get", "accounts", "transfers")) == len(stored["debits"])


def each_debit_is_copied_once_by_a_run_that_committed(bank: Bank, stored: dict[str, list[Row]]) -> None:
    pairs = Counter(map(tuple, stored["copies"]))
    assert not surplus([number for number, _ in pairs], [debit[0] for debit in stored["debits"]]), "a copy is repeated"
    assert set(pairs.values()) == {2}, "a copy is torn"
    runs = {run for _, run in pairs}
    assert not [run for outcome, run in bank.outcomes() if (run in runs) != (outcome == "committed")], "an answer was wrong"


def every_reader_saw_only_what_is_stored_and_once(bank: Bank, stored: dict[str, list[Row]]) -> None:
    everything, audits = [[name, row] for name in STREAMS for row in stored[name]], bank.history("auditor")
    assert not (extra := surplus(bank.history("subscriber"), stored["copies"])), extra
    assert not (extra := surplus(bank.history("kafka-reader"), everything)), extra
    assert not (extra := surplus([debit for debit, _ in audits], stored["debits"])), extra
    assert not [debit for debit, account in audits if account[1] < debit[4]], "a debit was seen before its balance"


def surplus(seen: list[Any], stored: list[Any]) -> Counter[str]:
    return Counter(map(json.dumps, seen)) - Counter(map(json.dumps, stored))


def nothing_is_left_open(bank: Bank) -> None:
    until(lambda: [it for name in STREAMS for it in bank.items("transaction", "ls", "--stream", name)], "the last markers")


def every_stream_can_be_read(cluster: Cluster, stored: dict[str, list[Row]]) -> None:
    for name in STREAMS:
        stored[name] = [json.loads(line) for line in cluster.run("read", name).splitlines()]
        (cluster.home / f"{name}.json").write_text(json.dumps(stored[name]))


def run_checks(bank: Bank, kinds: list[str], faults: int) -> list[bool]:
    """A failed check does not stop the others, so a stall cannot hide damaged data."""
    results: list[bool] = []

    def check(function: Callable[..., None], *arguments: object) -> None:
        try:
            function(*arguments)
            results.append(True)
        except Exception:
            results.append(False)
            print(f"FAILED  {function.__name__}\n{traceback.format_exc()}", flush=True)
            bank.save_state(function.__name__)

    stored: dict[str, list[Row]] = {}
    check(the_bank_goes_on_after_each_fault, bank, kinds, faults)
    check(all_work_is_finished, bank)
    if not all(results):
        bank.stop_workers()
    check(no_broker_keeps_a_copier_waiting, bank)
    check(nothing_is_left_open, bank)
    check(every_stream_can_be_read, bank.cluster, stored)
    check(each_transfer_is_stored_once_and_whole, bank.transfers, stored)
    check(each_balance_follows_from_the_one_before, bank.cluster, bank.transfers, stored)
    check(each_debit_is_copied_once_by_a_run_that_committed, bank, stored)
    check(every_reader_saw_only_what_is_stored_and_once, bank, stored)
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--faults", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    options = parser.parse_args()
    home, programs = Path(tempfile.mkdtemp(prefix="felix-bank-")), options.programs.resolve()
    print(f"seed {options.seed}; after a failure, logs and data stay in {home}", flush=True)
    with contextlib.ExitStack() as cleanup:
        cluster, kinds, choices = Cluster(programs, home, cleanup), options.kinds, random.Random(options.seed)
        if not cluster.private_network:
            print(f"SKIPPED: the faults {NETWORK_FAULTS} need root")
            kinds = [kind for kind in kinds if kind not in NETWORK_FAULTS]
        bank = Bank(cluster, programs, choices)
        results = run_checks(bank, kinds, options.faults)
        hangs = sum(outcome == "hung" for outcome, _ in bank.outcomes())
    if all(results):
        shutil.rmtree(home)
    print(f"{options.faults} faults, {len(bank.transfers)} transfers, {hangs} hangs of librdkafka")
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
