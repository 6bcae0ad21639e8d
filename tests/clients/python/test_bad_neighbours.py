"""Checks that a job neither fails nor waits because of other jobs."""

import json
import subprocess
import sys
import threading
from pathlib import Path

import felix
import pytest

from rig.waiting import PATIENCE


@pytest.mark.parametrize("shards", [1, 3])
def test_only_the_job_that_kills_its_worker_becomes_a_dead_letter(dev, shards):
    name = dev.stream(shards=shards, spread_keyless=True)
    with felix.connect() as client:
        queue = client.queue(name, create=True)
        jobs = [queue.add("killer" if number == 3 else number) for number in range(12)]
        worker = [sys.executable, Path(__file__).with_name("programs") / "killed_by_a_job.py", name]
        statuses = [subprocess.run(worker, timeout=PATIENCE).returncode for _ in range(6)]
        assert statuses == [9] * 5 + [0]
        assert [job.status().state for job in jobs] == ["done"] * 3 + ["dead"] + ["done"] * 8


def test_other_keys_run_in_order_behind_a_busy_key_and_through_a_failover(cluster, monkeypatch):
    """The busy key fills the room for waiting jobs, so the second job of each other key is read from the backlog."""
    for name, value in cluster.environment.items():
        monkeypatch.setenv(name, value)
    stream = cluster.create_stream()
    others = [(f"key-{key}", turn) for key in range(50) for turn in ("first", "second")]
    records = [json.dumps({"key": key, "value": value}) for key, value in [("busy", "waits")] * 11_000 + others]
    cluster.publish(stream, records, "--ndjson")
    seen, has_read_all, has_failed_over, has_run_all = {}, threading.Event(), threading.Event(), threading.Event()

    def handle(job):
        key, value = job.key.decode(), job.payload.decode()
        if key == "busy":
            has_run_all.wait()
            return
        if key == "key-49":
            has_read_all.set()
            has_failed_over.wait()
        turns = seen.setdefault(key, [])
        # A job that ended during the failover may run again.
        if value not in turns[-1:]:
            turns.append(value)
        if sum(map(len, list(seen.values()))) == len(others):
            has_run_all.set()

    with felix.connect() as client:
        worker = client.group(stream, "g").worker(handle, concurrency=32)
        running = threading.Thread(target=worker.run)
        running.start()
        try:
            assert has_read_all.wait(PATIENCE)
            with cluster.fault("kill", cluster.leader(stream)):
                has_failed_over.set()
                assert has_run_all.wait(PATIENCE)
        finally:
            worker.stop()
            has_failed_over.set()
            has_run_all.set()
            running.join()
    assert seen == {key: ["first", "second"] for key, _ in others}
