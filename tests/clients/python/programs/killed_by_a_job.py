"""Serves a queue with eight threads, and dies of the job "killer" before any job that began beside it ends."""

import os
import sys
import time

import felix


def handle(job):
    if job.json() == "killer":
        os._exit(9)
    # Time itself is the condition: the jobs of one claim must overlap.
    time.sleep(0.1)


with felix.connect() as client:
    client.queue(sys.argv[1]).worker(handle, concurrency=8, name="restarted").run_until_empty()
