"""Checks that one client's overlapping calls on a key keep their order, and that readers follow added shards."""

import asyncio

import felix

from clients.dev import ONE_COPY
from rig.waiting import PATIENCE, until

CALLS = 200


async def test_calls_that_are_not_awaited_one_by_one_take_effect_in_order(dev):
    name, stream = dev.cache(), dev.stream()
    numbers = range(1, CALLS + 1)
    async with await felix.connect_async() as client:
        cache, counter = client.cache(name), client.counter(name)
        for key in "abcde":
            assert await asyncio.gather(*[counter.add(key) for _ in numbers]) == list(numbers)
            versions = await asyncio.gather(*[cache.put(key, str(number)) for number in numbers])
            assert versions == sorted(versions)
            offsets = await asyncio.gather(*[client.publish(stream, "x", key=key) for _ in numbers])
            assert offsets == sorted(offsets)


async def test_jobs_that_are_not_awaited_keep_their_order_through_a_failover(cluster, monkeypatch):
    monkeypatch.setenv("HOME", cluster.environment["HOME"])
    async with await felix.connect_async() as adder:
        queue = adder.queue("jobs", create=True)
        await queue.add(-1, key="k")
        killing, adds = asyncio.create_task(asyncio.to_thread(cluster.kill, cluster.leader("jobs"))), []
        # Go on until the new leader has answered an add that was made after the kill.
        late = None
        while not (late and late.done()):
            number = len(adds)
            adds.append(asyncio.create_task(queue.add(number, key="k", id=f"id-{number}" if number % 2 else None)))
            late = late or (adds[-1] if killing.done() else None)
            await asyncio.wait(adds[-1:], timeout=0.02)
        assert all(job.added for job in await asyncio.gather(*adds))
    ran = []
    with felix.connect() as client:
        client.queue("jobs").worker(lambda job: ran.append(job.json())).run_until_empty()
    assert ran == list(range(-1, len(adds)))


async def test_conditional_publishes_keep_their_place_among_the_others(dev):
    stream = dev.stream(shards=1, **ONE_COPY)
    async with await felix.connect_async() as client:
        calls = [
            client.publish_batch(stream, ["x"], at_offset=offset if offset % 3 else None) for offset in range(CALLS)
        ]
        assert await asyncio.gather(*calls) == list(range(CALLS))


async def test_a_read_sees_the_writes_before_it_and_none_after_it(dev):
    async with await felix.connect_async() as client:
        cache = client.cache(dev.cache())
        calls = [(cache.put("k", str(n)), cache.get("k"), cache.delete("k"), cache.get("k")) for n in range(10)]
        for number, (_, *answers) in enumerate([await asyncio.gather(*four) for four in calls]):
            assert answers == [b"%d" % number, b"%d" % number, None]


async def test_running_and_resumed_subscribers_read_an_added_shard_from_its_start(dev):
    cluster, stream = dev.cluster, dev.stream(shards=1)
    cluster.publish(stream, ["old"])
    starts = {"sub-from": ["--from", "earliest"], "sub-last": ["--last", "1"]}
    for name, start in starts.items():
        cluster.spawn(name, ["felixctl", "sub", stream, *start])
        until(lambda name=name: cluster.output(name), "the first record")
    async with await felix.connect_async() as client, await client.subscribe(stream) as running:
        position = running.position
        cluster.request("PATCH", f"{cluster.path()}/streams/{stream}", {"grow_shards_to": 2})
        async with asyncio.timeout(PATIENCE):
            while await client.shards(stream) < 2:
                pass
            await client.publish(stream, "new", shard=1)
            assert (await anext(running)).text() == "new"
            async with await client.subscribe(stream, position=position) as resumed:
                assert (await anext(resumed)).text() == "new"
    for name in starts:
        until(lambda name=name: cluster.output(name) == ["old", "new"], "the added shard's record")
