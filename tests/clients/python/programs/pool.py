"""Runs jobs whose handlers terminate forked processes. The worker is on the main thread, so it handles SIGTERM."""

import multiprocessing
import signal
import sys
import time

import felix

forks = multiprocessing.get_context("fork")
exits = []


def handle(job: felix.GroupRecord) -> None:
    # The signal reaches this child before it has run any code.
    child = forks.Process(target=time.sleep, args=(10,))
    child.start()
    child.terminate()
    child.join()
    exits.append(child.exitcode)
    assert child.exitcode == -signal.SIGTERM
    with forks.Pool(2) as pool:
        pool.apply_async(time.sleep, (3600,))


with felix.connect() as client:
    group = client.group(sys.argv[1], "g")
    group.worker(handle).run_until_empty()
    assert (exits, group.dead_letters()) == ([-signal.SIGTERM] * 3, [])
