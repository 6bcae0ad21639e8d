"""The program of audits.py. It prints the outcome of each transaction as a JSON list, until its input ends.

Usage: audits_clients.py CACHE STREAM

An entry and a counter always sum to 100. An audit reads both, and reports their sum as a result, an error or a job's
rejection. In a sale, two copies of one request buy the only item, so neither can find it sold out.
"""

import contextlib
import itertools
import json
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import felix

CACHE, STREAM = sys.argv[1:]
PRINTING, STOPPING = threading.Lock(), threading.Event()


def note(kind: str, seen: object) -> None:
    with PRINTING:
        print(json.dumps([kind, seen]), flush=True)


def transfer(txn: felix.Transaction) -> None:
    """Moves all the money to the other side, so the counter keeps returning to an earlier sum."""
    balance = int(txn.get(CACHE, "entry") or 100)
    txn.put(CACHE, "entry", str(100 - balance))
    txn.add(CACHE, "counter", 2 * balance - 100)


def audit(txn: felix.Transaction, *, is_disturbed: bool) -> int:
    total = txn.counter(CACHE, "counter")
    if is_disturbed:
        client.transact(transfer)
    total += int(txn.get(CACHE, "entry") or 100)
    if total != 100:
        note("torn", total)
    return total


def report(kind: str) -> None:
    runs = itertools.count()

    def body(txn: felix.Transaction) -> int:
        total = audit(txn, is_disturbed=next(runs) == 0)
        if kind == "error":
            raise ArithmeticError(total)
        return total

    try:
        note(kind, client.transact(body))
    except ArithmeticError as error:
        note(kind, error.args[0])


def reject(txn: felix.Transaction, job: felix.GroupRecord) -> None:
    is_first = job.offset not in started
    started.add(job.offset)
    raise felix.Reject(str(audit(txn, is_disturbed=is_first)))


def note_rejection(failure: felix.FailedAttempt) -> None:
    if isinstance(failure.error, felix.Reject):
        note("rejection", int(str(failure.error)))


def buy(item: str, runs: Iterator[int], txn: felix.Transaction) -> None:
    """In the first run, the request's twin commits between the read and the commit."""
    if txn.get(CACHE, f"request-{item}"):
        return
    if next(runs) == 0:
        client.transact(partial(buy, item, runs))
    txn.put(CACHE, f"request-{item}", "charged")
    txn.add(CACHE, f"stock-{item}", -1, min=0)


def sell(item: str) -> None:
    client.counter(CACHE).add(f"stock-{item}")
    try:
        client.transact(partial(buy, item, itertools.count()))
        note("sale", "bought")
    except felix.OutOfBoundsError:
        note("sale", "sold out")


def drive() -> None:
    for number in itertools.count():
        steps = partial(report, "result"), partial(report, "error"), partial(client.publish, STREAM, "audit")
        for step in (*steps, partial(sell, str(number))):
            if STOPPING.wait(0.3):
                return
            # A failure of Felix says nothing about the state.
            with contextlib.suppress(felix.FelixError):
                step()


started: set[int] = set()
with felix.connect() as client, ThreadPoolExecutor() as pool:
    worker = client.group(STREAM, "auditors").transactional_worker(reject, on_failure=note_rejection)
    work = [pool.submit(worker.run), pool.submit(drive)]
    sys.stdin.read()
    STOPPING.set()
    worker.stop()
    for future in work:
        future.result()
