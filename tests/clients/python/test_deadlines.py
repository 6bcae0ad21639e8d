"""Checks that calls end at their deadlines while the cluster has no majority."""

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait

import felix

# Far above the deadlines of the calls, and below the other limits of the client, of which a commit's 15 s is the shortest.
LATE_SECONDS = 12


def test_every_call_ends_at_its_deadline_when_two_of_three_brokers_are_dead(cluster, monkeypatch):
    for name, value in cluster.environment.items():
        monkeypatch.setenv(name, value)
    stream, cache = cluster.create_stream(), cluster.create_cache(sync="on_commit")
    hasty, patient = felix.connect(request_timeout=2), felix.connect(request_timeout=5 * LATE_SECONDS)

    def write(txn):
        txn.put(cache, "k", "v")
        txn.publish(stream, "x")

    def try_once(client, **options):
        with client.transaction(**options) as txn:
            write(txn)

    patient.transact(write)
    patient.lock("warm", cache=cache).acquire().release()
    patient.queue("jobs", create=True).add(1)
    calls = {
        "transact": lambda: hasty.transact(write),
        "transact that reads": lambda: hasty.transact(lambda txn: txn.get(cache, "k")),
        "transact that adds a job": lambda: hasty.transact(lambda txn: txn.add_job(hasty.queue("jobs"), 1, id="j")),
        "transaction": lambda: try_once(hasty),
        "transact with a timeout": lambda: patient.transact(write, timeout=2),
        "transact that reads, with a timeout": lambda: patient.transact(lambda txn: txn.get(cache, "k"), timeout=2),
        "transaction with a timeout": lambda: try_once(patient, timeout=2),
        "lock with a wait": lambda: patient.lock("k", wait=1, cache=cache).acquire(),
        "first lock with a wait": lambda: patient.lock("k", wait=1).acquire(),
        "lock without a wait": lambda: hasty.lock("k", wait=0, cache=cache).acquire(),
        "commit": lambda: hasty.commit(stream, "order", "paid", {}),
        "put": lambda: hasty.cache(cache).put("k", "v"),
        "poll": lambda: hasty.group(stream, "g").poll(0, wait=1),
        "add a job": lambda: hasty.queue("jobs").add(1, id="k"),
        "result": lambda: patient.queue("jobs").job("k").result(1),
        "create": lambda: hasty.create_stream("new"),
    }
    for broker in cluster.others("dev"):
        cluster.kill(broker)
    pool = ThreadPoolExecutor(len(calls))
    running = {name: pool.submit(call) for name, call in calls.items()}
    pool.shutdown(wait=False)
    wait(running.values(), LATE_SECONDS)
    assert [name for name, call in running.items() if not call.done()] == []
    outcomes = {name: call.exception() for name, call in running.items()}
    assert {name: it for name, it in outcomes.items() if not isinstance(it, felix.FelixError | None)} == {}


async def test_publishes_that_a_dead_shard_never_answers_fail_no_publish_to_a_healthy_one(cluster, monkeypatch):
    for name, value in cluster.environment.items():
        monkeypatch.setenv(name, value)
    dead, healthy = (cluster.create_stream(replication_factor=1) for _ in range(2))
    cluster.make_leader("dev-2", dead)
    cluster.make_leader("dev", healthy)
    async with await felix.connect_async(request_timeout=3) as client:
        await asyncio.gather(client.publish(dead, "x"), client.publish(healthy, "x"))
        with cluster.fault("pause", "dev-2"):
            # These fill the shard's window, and are still resent after they have timed out.
            await asyncio.gather(*[client.publish(dead, "x") for _ in range(64)], return_exceptions=True)
            calls = client.publish(dead, "x"), client.publish(healthy, "x")
            refused, offset = await asyncio.gather(*calls, return_exceptions=True)
    assert isinstance(refused, felix.FelixError) and offset == 1, (refused, offset)
