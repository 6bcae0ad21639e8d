"""A job is finished, and a transaction commits, only if the application's function ran."""

import asyncio
import contextlib
import functools
import types
from concurrent.futures import ThreadPoolExecutor

import felix
import pytest

from rig.waiting import PATIENCE, until


def generator(*_):
    yield


async def async_generator(*_):
    yield


async def coroutine(*_):
    pass


class Yields:
    def __call__(self, *_):
        yield

    async def method(self, *_):
        yield


YIELDING = [
    generator,
    async_generator,
    functools.partial(generator, 1),
    Yields().method,
    functools.partial(Yields().method, 1),
    Yields(),
    functools.partial(Yields(), 1),
]
# Only their results show that these have not run.
HIDDEN = [generator, async_generator, contextlib.contextmanager(generator), coroutine]
WORKERS = ["worker", "transactional_worker"]


def takers(client, stream, cache):
    """Every call that takes a function."""
    group = client.group(stream, "g")
    return [
        group.worker,
        group.transactional_worker,
        client.transact,
        lambda function: client.subscribe(stream, on_notice=function),
        lambda function: client.cache(cache).watch(on_notice=function),
    ]


def test_a_function_that_yields_is_refused_at_once(dev):
    with felix.connect() as client:
        for take in takers(client, dev.stream(), dev.cache()):
            for function in YIELDING:
                with pytest.raises(TypeError, match="must not yield.*remove the yield"):
                    take(function)


async def test_the_async_client_refuses_a_function_that_yields_at_once(dev):
    async with await felix.connect_async() as client:
        for take in takers(client, dev.stream(), dev.cache()):
            for function in YIELDING:
                with pytest.raises(TypeError, match="must not yield.*remove the yield"):
                    if asyncio.iscoroutine(call := take(function)):
                        await call


def run_hidden(*arguments):
    """Each job names the function that it gets. The one after them runs a generator to its end."""
    number = arguments[-1].json()
    return HIDDEN[number]() if number < len(HIDDEN) else list(generator())


async def run_hidden_after_an_await(*arguments):
    await asyncio.sleep(0)
    return run_hidden(*arguments)


def publish_jobs(dev):
    stream = dev.stream(shards=1)
    with felix.connect() as client:
        group = client.group(stream, "g")
        group.set_retry_policy(attempts=1)
        client.publish_batch(stream, [str(number) for number in range(len(HIDDEN) + 1)])
    return stream


def check_that_only_the_last_job_was_acknowledged(dev, stream):
    until(lambda: dev.is_finished(stream, "g"), "every job to be settled")
    with felix.connect() as client:
        letters = client.group(stream, "g").dead_letters()
    assert sorted(int(letter.payload) for letter in letters) == list(range(len(HIDDEN)))
    assert all(letter.reason.startswith("TypeError: ") and " returned a" in letter.reason for letter in letters)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", WORKERS)
def test_a_job_fails_if_its_handler_returns_code_that_has_not_run(dev, kind):
    stream = publish_jobs(dev)
    with felix.connect() as client, ThreadPoolExecutor() as pool:
        worker = getattr(client.group(stream, "g"), kind)(run_hidden)
        running = pool.submit(worker.run)
        try:
            check_that_only_the_last_job_was_acknowledged(dev, stream)
        finally:
            worker.stop()
        running.result()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", WORKERS)
async def test_a_job_fails_if_its_async_handler_returns_code_that_has_not_run(dev, kind):
    stream = publish_jobs(dev)
    async with await felix.connect_async() as client:
        worker = getattr(client.group(stream, "g"), kind)(run_hidden_after_an_await)
        running = asyncio.create_task(worker.run())
        try:
            await asyncio.to_thread(check_that_only_the_last_job_was_acknowledged, dev, stream)
        finally:
            worker.stop()
            await asyncio.wait_for(running, PATIENCE)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_a_transaction_does_not_commit_if_its_function_returns_code_that_has_not_run(dev):
    cache = dev.cache()

    def body(function, txn):
        txn.put(cache, "k", "half")
        return function()

    async def async_body(function, txn):
        await txn.get(cache, "k")
        return body(function, txn)

    with felix.connect() as blocking:
        async with await felix.connect_async() as client:
            for function in HIDDEN:
                with pytest.raises(TypeError, match="returned a"):
                    blocking.transact(functools.partial(body, function))
                with pytest.raises(TypeError, match="returned a"):
                    await client.transact(functools.partial(async_body, function))
            with pytest.raises(TypeError, match="returned a generator"):
                await client.transact(functools.partial(body, generator))
        assert blocking.cache(cache).get("k") is None


async def test_a_generator_that_its_decorator_runs_is_accepted(dev):
    cache = dev.cache()

    def steps(txn):
        yield
        txn.add(cache, "runs")

    @functools.wraps(steps)
    def drained(txn):
        return list(steps(txn))

    @types.coroutine
    def awaitable(txn):
        yield from steps(txn)

    with felix.connect() as blocking:
        blocking.transact(drained)
        async with await felix.connect_async() as client:
            await client.transact(awaitable)
        assert blocking.counter(cache).get("runs") == 2
