"""The part of load.py that uses the published Python client. It prints what it was told, one JSON list to a line.

It is a program, because the threads of that client stay in the network in which a process first used it.
Usage: published_clients.py READY_FILE STREAM CACHE. Each line of input begins a round, and the end stops the writers.
"""

import itertools
import json
import os
import sys
import threading
import time
from functools import partial
from pathlib import Path

import felix

from rig.waiting import until

READY_FILE, STREAM, CACHE = sys.argv[1:]
READY = json.loads(Path(READY_FILE).read_text())
SCOPE = READY["tenant"], READY["namespace"]
PRINTING, STOPPING = threading.Lock(), threading.Event()
# Each round has its own keys, which keeps the search for a linearization short.
ROUNDS = []


def note(*fields):
    with PRINTING:
        print(json.dumps(fields), flush=True)


def ticks():
    return itertools.takewhile(lambda _: not STOPPING.wait(0.2), itertools.count(1))


def patiently(connect):
    """On a busy machine, the 41 logins of the published client's first connection can exceed its limit of 10 s."""

    def attempt():
        try:
            return [connect()]
        except felix.ConnectionError:
            return None

    return until(attempt, "a connection")[0]


def connect(first):
    brokers = READY["brokers"][first:] + READY["brokers"][:first]
    credentials = {key: READY[key] for key in ("token", "server_name", "ca_file")}
    return patiently(lambda: felix.Client(brokers, tenant_id=READY["tenant"], **credentials))


def publish():
    client = connect(0)
    for number in ticks():
        try:
            client.publish(*SCOPE, STREAM, f"python-{number}".encode())
            note("acknowledged", f"python-{number}")
        except felix.FelixError as error:
            note("error", f"publish: {error}")


def subscribe():
    subscription = patiently(partial(connect(1).subscribe, *SCOPE, STREAM, start="earliest"))
    while True:
        if event := subscription.next_event(timeout=1):
            note("seen", event.payload.decode())
        assert not subscription.closed, "the subscription ended"


def use_keys(index):
    """Writes only after a successful read, because each write of unknown outcome widens the search."""
    client = connect(index)
    for number in ticks():
        value = number * 10 + index
        if number % 2:
            key = f"cache-{len(ROUNDS)}"
            get, kind, write = client.cache_get, "put", partial(client.cache_put, value=str(value).encode())
        else:
            key = f"counter-{len(ROUNDS)}"
            get, kind, write = client.counter_get, "add", partial(client.counter_add, delta=value)
        if record("get", key, 0, get) and record(kind, key, value, write):
            note("wrote", f"keys-{index}")


def record(kind, key, argument, call):
    start, result = time.monotonic_ns(), None
    try:
        result = int(call(*SCOPE, CACHE, key) or 0)
    except felix.FelixError as error:
        note("error", f"{kind}: {error}")
    if result is not None or kind != "get":
        times = {"start": start, "end": time.monotonic_ns()}
        note("operation", {"key": key, "kind": kind, "argument": argument, "result": result} | times)
    return result is not None


def give_up(failure):
    threading.__excepthook__(failure)
    os._exit(1)


threading.excepthook = give_up
writers = [threading.Thread(target=work) for work in (publish, *(partial(use_keys, index) for index in range(3)))]
for thread in (*writers, threading.Thread(target=subscribe)):
    thread.start()
for line in sys.stdin:
    ROUNDS.append(line)
STOPPING.set()
for thread in writers:
    thread.join()
note("finished", None)
