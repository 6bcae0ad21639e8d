"""Runs one load of `tests/bench/clients` and prints its operations per second. The plan comes on standard input."""

import asyncio
import contextlib
import itertools
import json
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import felix

PLAN = json.load(sys.stdin)
STREAM, COUNT, PAYLOAD, IN_FLIGHT = PLAN["stream"], PLAN["count"], bytes(128), 1000
# Loads that wait for each answer are shorter.
FEW = max(COUNT // 50, 1)
JOB, THREADS = {"to": "ann"}, 16
AT = PLAN["tenant"], PLAN["namespace"], STREAM
OLD = {"tenant_id": PLAN["tenant"], "token": PLAN["token"], "ca_file": PLAN["ca_file"]}


@contextlib.contextmanager
def timed(count):
    began = time.perf_counter()
    yield
    print(count / (time.perf_counter() - began))


async def pipeline(start, count=COUNT):
    """`start` sends a record and returns the future of its answer."""
    answers = [None] * IN_FLIGHT
    for index in range(count + IN_FLIGHT):
        if (oldest := answers[index % IN_FLIGHT]) is not None:
            await oldest
        answers[index % IN_FLIGHT] = await start() if index < count else None


def starter(publish, *arguments):
    async def start():
        return publish(*arguments, PAYLOAD)

    return start


async def drain(items):
    left = COUNT
    async for _ in items:
        if not (left := left - 1):
            return


async def publish():
    async with await felix.connect_async() as client:
        with timed(COUNT):
            await pipeline(starter(client.publish, STREAM))


async def receive():
    async with await felix.connect_async() as client:
        await pipeline(starter(client.publish, STREAM))
        with timed(COUNT):
            await drain(await client.subscribe(STREAM, start="earliest"))


@contextlib.asynccontextmanager
async def jetstream():
    import nats

    async with await nats.connect(PLAN["nats"], tls=ssl.create_default_context(cafile=PLAN["nats_ca"])) as client:
        streams = client.jetstream()
        await streams.add_stream(name=STREAM, subjects=[STREAM])
        yield streams


async def nats_publish():
    async with jetstream() as streams:
        with timed(COUNT):
            await pipeline(lambda: streams.publish_async(STREAM, PAYLOAD))


async def nats_receive():
    async with jetstream() as streams:
        await pipeline(lambda: streams.publish_async(STREAM, PAYLOAD))
        with timed(COUNT):
            await drain((await streams.subscribe(STREAM, ordered_consumer=True)).messages)


async def workers(count):
    """Each worker has a connection of its own and runs one job at a time."""
    jobs, finished = count * min(max(FEW // 100, 5), 50), asyncio.Queue()

    async def handle(job):
        await asyncio.sleep(0.1)
        finished.put_nowait(job)

    clients = [await felix.connect_async() for _ in range(count)]
    await asyncio.gather(*(clients[0].publish(STREAM, "", key=str(job % 32)) for job in range(jobs)))
    running = [client.group(STREAM, "g").worker(handle) for client in clients]
    with timed(jobs):
        stopped = asyncio.gather(*(worker.run() for worker in running))
        for _ in range(jobs):
            await finished.get()
    for worker in running:
        worker.stop()
    await stopped


def one_worker():
    return workers(1)


def eight_workers():
    return workers(8)


async def queue():
    """Like Celery's load: a blocking client adds jobs from threads, and a worker with threads keeps their results."""
    with felix.connect() as adder, felix.connect() as runner:
        left, jobs = itertools.count(FEW - 1, -1), adder.queue(STREAM, create=True)

        def handle(job):
            if not next(left):
                worker.stop()
            return job.json()

        worker = runner.queue(STREAM, create=True).worker(handle, concurrency=THREADS)
        with timed(FEW), ThreadPoolExecutor(THREADS) as adders:
            added = adders.map(jobs.add, [JOB] * FEW)
            worker.run()
            list(added)


async def celery():
    from celery import Celery, signals
    from celery.contrib.testing.worker import start_worker

    url = f"redis://127.0.0.1:{PLAN['redis']}"
    app, finished = Celery(STREAM, broker=url, backend=url), threading.Semaphore(0)
    # Like Felix, it acknowledges a job after running it. Without a limit on prefetching, it never waits for its next poll.
    app.conf.update(task_default_queue=STREAM, task_acks_late=True, worker_prefetch_multiplier=0)
    app.conf.update(worker_redirect_stdouts=False, broker_pool_limit=THREADS)

    @app.task(name="echo")
    def echo(data):
        return data

    signals.task_postrun.connect(lambda **_: finished.release(), weak=False)
    with (
        start_worker(app, pool="threads", concurrency=THREADS, perform_ping_check=False, loglevel="ERROR"),
        timed(FEW),
        ThreadPoolExecutor(THREADS) as adders,
    ):
        list(adders.map(lambda job: echo.delay(job).id, [JOB] * FEW))
        for _ in range(FEW):
            finished.acquire()


async def transaction():
    """Publishes a record, puts a key and adds to a counter, one transaction at a time."""
    with felix.connect() as client, timed(FEW):
        for number in range(FEW):
            with client.transaction() as txn:
                txn.publish(STREAM, PAYLOAD)
                txn.put(PLAN["cache"], f"order-{number}", PAYLOAD)
                txn.add(PLAN["cache"], "orders")


async def multi():
    import redis

    with redis.Redis(port=PLAN["redis"]) as client, timed(FEW):
        for number in range(FEW):
            with client.pipeline() as txn:
                txn.xadd(STREAM, {"order": PAYLOAD}).set(f"order-{number}", PAYLOAD).incr("orders").execute()


async def old_publish():
    with felix.Client(PLAN["brokers"], **OLD) as client, timed(FEW):
        for _ in range(FEW):
            client.publish(*AT, PAYLOAD)


async def old_publish_unacked():
    with felix.Client(PLAN["brokers"], **OLD) as client, timed(COUNT):
        for _ in range(COUNT - 1):
            client.publish(*AT, PAYLOAD, ack="none")
        client.publish(*AT, PAYLOAD)


async def fill(count):
    client = await felix.AsyncClient.connect(PLAN["brokers"], **OLD)
    await pipeline(starter(client.publish, *AT), count)


async def old_publish_pipelined():
    client = await felix.AsyncClient.connect(PLAN["brokers"], **OLD)
    with timed(COUNT):
        await pipeline(starter(client.publish, *AT))


async def old_receive():
    await fill(COUNT)
    with felix.Client(PLAN["brokers"], **OLD) as client, timed(COUNT):
        for event in client.subscribe(*AT, start="earliest"):
            if event.offset == COUNT - 1:
                break


async def old_cache_get():
    at = *AT[:2], PLAN["cache"], "k"
    with felix.Client(PLAN["brokers"], **OLD) as client:
        client.cache_put(*at, PAYLOAD)
        with timed(FEW):
            for _ in range(FEW):
                client.cache_get(*at)


async def old_poll_and_ack():
    await fill(FEW)
    with felix.Client(PLAN["brokers"], **OLD) as client, timed(FEW):
        while records := client.group_poll(*AT, 0, "g", wait=0):
            for record in records:
                client.group_ack(*AT, 0, "g", record.offset)


asyncio.run(globals()[sys.argv[1]]())
