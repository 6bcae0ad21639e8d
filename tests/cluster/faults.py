"""Kills, pauses and cuts off the brokers of a loaded cluster, and checks that clients saw one history.

Usage: faults.py PROGRAMS [--faults N] [--seed N] [--kinds KIND...] [--rate N]. Network faults need root.
"""

import argparse
import contextlib
import json
import random
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from brokers import NETWORK_FAULTS, Cluster, until
from load import CACHE, OUR_CLIENTS, STREAM, Load

KINDS = ["kill", "pause", "isolate", "terminate", "block-peers", "partition"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path)
    parser.add_argument("--faults", type=int, default=3)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--rate", type=float, default=5, help="writes a second of each client")
    options = parser.parse_args()
    home = Path(tempfile.mkdtemp(prefix="felix-faults-"))
    print(f"seed {options.seed}; after a failure, logs and data stay in {home}", flush=True)
    checker = home / "linearizable"
    subprocess.run(["go", "build", "-o", checker, "."], cwd=Path(__file__).parent / "linearizable", check=True)
    with contextlib.ExitStack() as cleanup:
        cluster = Cluster(options.programs.resolve(), home, cleanup)
        for kind, name in (("stream", STREAM), ("cache", CACHE)):
            cluster.run(kind, "create", name, "--replication", "3", "--consistency", "quorum")
        load = Load(cluster, options.rate)
        cleanup.callback(lambda: print("most frequent client errors:", *load.errors.most_common(8), sep="\n  "))
        every_client_goes_on(load)
        inject(cluster, load, options.faults, options.kinds, random.Random(options.seed))
        load.stopping.set()
        until(lambda: [writer.name for writer in load.writers if writer.is_alive()], "the writers to finish")
        log = cluster.run("read", STREAM, "--from", "earliest").splitlines()
        acknowledged_records_are_stored_once_and_in_order(load, log)
        every_reader_saw_the_log(load, log)
        replicas_hold_the_same_bytes(cluster)
        caches_and_counters_are_linearizable(load.history, checker)
        load.stopped.set()
        until(lambda: [reader.name for reader in load.readers if reader.is_alive()], "the readers to finish")
    shutil.rmtree(home)
    print(f"{options.faults} faults, {len(log)} records, {len(load.history)} cache and counter operations")
    print("5 passed, 0 failed")


def inject(cluster: Cluster, load: Load, count: int, kinds: list[str], choices: random.Random) -> None:
    if not cluster.private_network:
        print(f"SKIPPED: the faults {NETWORK_FAULTS} need root")
        kinds = [kind for kind in kinds if kind not in NETWORK_FAULTS]
    for number in range(count):
        kind = kinds[number % len(kinds)]
        # The stream's leader comes first. After that it is the leader of the stream or the cache, or any broker.
        if shard := [STREAM] if number < len(kinds) else choices.choice(([STREAM], [CACHE, "--cache"], None)):
            name = json.loads(cluster.run("shard", "info", *shard, "--json"))["leader"]
        else:
            name = choices.choice(list(cluster.nodes))
        print(f"{time.strftime('%T')} fault {number + 1}/{count}: {kind} {name}", flush=True)
        with cluster.fault(kind, name):
            time.sleep(choices.uniform(0.2, 3))
            # Every other fault ends in the middle of the failover. The rest show that two brokers are enough.
            if number < len(kinds) or choices.random() < 0.5:
                every_client_goes_on(load, None if kind == "kill" else OUR_CLIENTS)
        every_client_goes_on(load)
        assert all(broker.poll() is None for broker in cluster.brokers.values()), "a broker crashed"
        load.round += 1


def every_client_goes_on(load: Load, only: list[str] | None = None) -> None:
    before, began = load.progress(), time.monotonic()
    stalled: list[str] = []

    def waiting() -> list[str]:
        now = load.progress()
        left = [name for name in only or now if now[name] < before[name] + 3]
        stalled[:] = left or stalled
        return left

    until(waiting, "clients to go on")
    if (waited := time.monotonic() - began) > 5:
        print(f"         waited {waited:.0f} s for {', '.join(stalled)}", flush=True)


def acknowledged_records_are_stored_once_and_in_order(load: Load, log: list[str]) -> None:
    for writer, values in load.acknowledged.items():
        acknowledged = set(values)
        assert_equal([value for value in log if value in acknowledged], values, f"the stored records of {writer}")


def every_reader_saw_the_log(load: Load, log: list[str]) -> None:
    def behind() -> dict[str, int]:
        return {name: len(left) for name, values in load.seen().items() if (left := set(log) - set(values))}

    until(behind, "readers to catch up")
    seen = load.seen()
    for name in ("python-sub", "felixctl-sub", "browser-sub"):
        assert_equal(seen[name], log, name)
    # Groups deliver at least once, and a work queue redelivers out of order.
    assert_equal(list(dict.fromkeys(seen["kafka-group"])), log, "kafka-group")
    assert_equal(sorted(set(seen["felixctl-group"])), sorted(log), "felixctl-group")


def replicas_hold_the_same_bytes(cluster: Cluster) -> None:
    assert any(cluster.replicas(STREAM)), "no segments were found"
    until(lambda: len(set(cluster.replicas(STREAM))) > 1, "the replicas to be equal")


def caches_and_counters_are_linearizable(history: list[dict], checker: Path) -> None:
    def check(operations: list[dict]) -> subprocess.CompletedProcess:
        return subprocess.run([checker], input=json.dumps(operations), text=True, capture_output=True, check=False)

    checker.with_name("history.json").write_text(json.dumps(history))
    verdict = check(history)
    assert verdict.returncode == 0, verdict.stdout
    now = time.monotonic_ns()
    stale_read = {"key": "cache-0", "kind": "get", "result": 0, "start": now, "end": now + 1}
    assert check([*history, stale_read]).returncode == 1, "the checker missed a planted stale read"


def assert_equal(found: list[str], expected: list[str], what: str) -> None:
    for index, pair in enumerate(zip([*found, "the end"], [*expected, "the end"], strict=True)):
        assert pair[0] == pair[1], f"{what}: record {index} is {pair[0]}, expected {pair[1]}"


if __name__ == "__main__":
    main()
