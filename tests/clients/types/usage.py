"""Never runs. mypy checks that blocking methods return values, and that asynchronous ones return awaitables."""

import asyncio
from datetime import timedelta
from typing import assert_type

import felix


def blocking(client: felix.Connection, old: felix.Client) -> None:
    assert_type(client.publish("orders", "x", key=b"k"), int | None)
    assert_type(next(client.subscribe("orders")), felix.Event)
    assert_type(client.cache("c").watch(), felix.Watch)
    assert_type(next(client.subscribe_pattern("orders.*")), felix.Event)
    assert_type(client.create_stream("orders"), bool)
    assert_type(client.lock("report").acquire().token, int)
    assert_type(old.subscribe("t", "n", "orders"), felix.SubscriptionHandle)
    assert_type(client.transact(lambda txn: txn.get("c", "k")), bytes | None)
    assert_type(client.worker({client.group("orders", "g"): lambda job: job.text()}, weights=[2]), felix.Worker)
    assert_type(client.cache("c").put("k", "v", ttl=timedelta(hours=1), timeout=0.5), int)
    client.schedule("orders").add_many([felix.Delayed(timedelta(hours=1), "x")])
    emails = client.queue("emails")
    assert_type(emails.add_many([1, felix.NewJob(2, expires=60)]), list[felix.JobHandle])
    assert_type(emails.jobs("done").jobs[0].id, str)
    assert_type(emails.transactional_worker(lambda txn, job: txn.cancel(emails.job(job.id)), timeout=5), felix.Worker)
    assert_type(client.worker({emails: felix.transactional(lambda txn, job: job.id)}), felix.Worker)
    client.publish("orders", 7)  # type: ignore[arg-type]
    felix.connect(tennant="dev")  # type: ignore[call-arg]


async def asynchronous(client: felix.AsyncConnection, old: felix.AsyncClient) -> None:
    assert_type(await asyncio.create_task(client.cache("c").get("k")), bytes | None)
    async for event in await client.subscribe("orders"):
        assert_type(event, felix.Event)
    assert_type(await old.group_poll("t", "n", "orders", 0, "g"), list[felix.GroupRecord])
    assert_type(await client.transact(lambda txn: txn.get("c", "k")), bytes | None)
    assert_type(await client.queue("emails").add_many([1]), list[felix.AsyncJobHandle])
    client.group("orders", "g").worker(print)  # type: ignore[arg-type]
