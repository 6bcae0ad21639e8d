"""Locks have one holder at a time, whose token is greater than every earlier one."""

import asyncio
import contextlib
import itertools
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import felix
import pytest

from clients.dev import Dev
from rig.cluster import USUAL, Cluster
from rig.power import cut_power
from rig.waiting import PATIENCE, until

CACHE = "felix-locks"


def connect(cluster: Cluster) -> felix.Connection:
    options = {"ca_file": cluster.ca_file, "server_name": cluster.server_name}
    return felix.connect(cluster.addresses, tenant=cluster.tenant, token=cluster.token, **options)


def test_a_lock_keeps_others_out_and_passes_to_a_waiter_with_a_greater_token(dev: Dev) -> None:
    with felix.connect() as first, felix.connect() as second, ThreadPoolExecutor() as pool:
        with first.lock("report") as held:
            with pytest.raises(felix.LockBusyError) as busy:
                second.lock("report", wait=0).acquire()
            assert busy.value.code == "lock_busy"
            waiter = pool.submit(second.lock("report").acquire)
            with second.lock("another", wait=0):
                assert held.is_held and not waiter.done()
        assert not held.is_held
        assert waiter.result(PATIENCE).token > held.token
        (cache,) = first.list_caches()
        assert (cache.name, cache.durable, cache.sync) == (CACHE, True, "on_commit")
        assert cache.replication == dev.cluster.copies


def test_a_lock_is_renewed_while_its_holder_lives_and_expires_when_it_dies(dev: Dev) -> None:
    program = "import felix; print(felix.connect().lock('k', ttl=3).acquire().token, flush=True); input()"
    holder = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    with holder, felix.connect() as client:
        try:
            assert holder.stdout
            token = int(holder.stdout.readline())
            with pytest.raises(felix.LockBusyError):
                client.lock("k", wait=3.5).acquire()
        finally:
            holder.kill()
        with client.lock("k", wait=PATIENCE) as held:
            assert held.token > token


def test_a_holder_is_told_of_a_loss_and_spares_its_successor(dev: Dev) -> None:
    with felix.connect() as client:
        with pytest.raises(felix.LockLostError), client.lock("k", ttl=3) as held:
            client.cache(CACHE).delete("k")
            successor = client.lock("k").acquire()
            assert held.wait_lost(PATIENCE) and not held.is_held
        successor.release()
        with pytest.raises(felix.LockLostError), client.lock("k"):
            client.cache(CACHE).delete("k")
        with pytest.raises(ZeroDivisionError), client.lock("k"):
            client.cache(CACHE).delete("k")
            raise ZeroDivisionError


def test_closing_a_client_releases_its_locks(dev: Dev) -> None:
    with felix.connect() as client:
        held = client.lock("k", ttl=3600).acquire()
    assert not held.is_held
    with felix.connect() as client, client.lock("k", wait=0) as successor:
        assert successor.token > held.token


async def test_a_cancelled_wait_leaves_the_lock_free(dev: Dev) -> None:
    async with await felix.connect_async() as client:
        for delay in range(40):
            wait = asyncio.create_task(client.lock("k", ttl=3600).acquire())
            await asyncio.wait([wait], timeout=delay / 2000)
            wait.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await (await wait).release()
            async with client.lock("k", wait=PATIENCE) as held:
                assert held.is_held
            await held.wait_lost()


def test_locks_refuse_a_cache_that_could_forget_them_and_bad_arguments(dev: Dev) -> None:
    with felix.connect() as client:
        caches = {
            dev.cluster.create_cache(sync="periodic"): "unsafe_cache",
            dev.cluster.create_cache(durable=False, replication_factor=1): "unsafe_cache",
            "missing": "not_found",
        }
        for cache, code in caches.items():
            with pytest.raises(felix.FelixError) as refused:
                client.lock("k", cache=cache).acquire()
            assert refused.value.code == code
        for argument, lock in {"ttl": client.lock("k", ttl=0), "name": client.lock("")}.items():
            with pytest.raises(ValueError, match=argument):
                lock.acquire()
        with client.lock("k", cache=dev.cluster.create_cache(sync="on_commit")):
            assert CACHE not in [cache.name for cache in client.list_caches()]


def test_a_lock_needs_no_right_to_manage_once_its_cache_exists(dev: Dev) -> None:
    cache = f"cache:dev/{dev.cluster.namespace}/{CACHE}"
    with felix.connect(token=dev.cluster.mint([f"cache.read:{cache}", f"cache.write:{cache}"])) as client:
        with pytest.raises(felix.AuthError):
            client.lock("k").acquire()
        dev.cluster.create_cache(name=CACHE, sync="on_commit")
        with client.lock("k") as held:
            assert held.is_held


@dataclass(order=True)
class Turn:
    """A time during which a contender was certain to hold the lock."""

    start: float
    end: float
    token: int


def contend(cluster: Cluster, turns: list[Turn], stop: threading.Event) -> None:
    with connect(cluster) as client:
        while not stop.is_set():
            with contextlib.suppress(felix.LockLostError), client.lock("k", ttl=3, wait=PATIENCE) as held:
                start = time.monotonic()
                held.wait_lost(0.02)
                end = time.monotonic()
                if held.is_held:
                    turns.append(Turn(start, end, held.token))


@contextlib.contextmanager
def contenders(cluster: Cluster) -> Iterator[list[Turn]]:
    turns: list[Turn] = []
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        running = [pool.submit(contend, cluster, turns, stop) for _ in range(4)]
        try:
            yield turns
        finally:
            stop.set()
            for contender in running:
                contender.result()


def await_turns(turns: list[Turn]) -> None:
    wanted = len(turns) + 8
    until(lambda: len(turns) >= wanted, "more holders")


@pytest.mark.parametrize("faults", ["kill pause kill", pytest.param("kill pause " * 6, marks=pytest.mark.long)])
def test_no_two_hold_a_lock_and_no_token_goes_down_while_each_broker_fails(start: Any, faults: str) -> None:
    cluster = start(3, failure_timeout=USUAL)
    with contenders(cluster) as turns:
        await_turns(turns)
        for fault, broker in zip(faults.split(), itertools.cycle(cluster.brokers)):
            cluster.make_leader(broker, CACHE, "--cache")
            with cluster.fault(fault, broker):
                await_turns(turns)
            cluster.await_shards()
    turns.sort()
    for earlier, later in itertools.pairwise(turns):
        assert earlier.end < later.start and earlier.token < later.token, (earlier, later)


def test_a_holder_without_a_broker_is_told_and_tokens_rise_after_a_power_cut(single: Cluster) -> None:
    with connect(single) as client:
        held = client.lock("k", ttl=2).acquire()
        told: list[bool] = []
        cut_power(single, lambda: told.append(held.wait_lost(PATIENCE)))
        assert told == [True]
        with pytest.raises(felix.LockLostError):
            held.release()
        with client.lock("k", wait=PATIENCE) as successor:
            assert successor.token > held.token
