"""Refusals and identities, with both clients of the published Python package."""

from __future__ import annotations

import asyncio
import base64
import json
from functools import partial

import felix

from clients.published.helpers import (
    EVENT_SECONDS,
    MARKS,
    NAMESPACE,
    TENANT,
    also_on_separate_programs,
    async_client_of,
    client_of,
    hashed_shard,
    payloads,
    refused,
)
from rig.api import Api
from rig.waiting import until

pytestmark = MARKS


# --- refusals --------------------------------------------------------------------------------------------------


@also_on_separate_programs
def test_an_unknown_stream_or_namespace_is_not_found(node: Api) -> None:
    with client_of(node) as client:
        for namespace, stream in ((NAMESPACE, "no-such-stream"), ("no-such-namespace", "orders")):
            refused(felix.NotFoundError, "not_found", partial(client.publish, TENANT, namespace, stream, b"x"))
            refused(felix.NotFoundError, "not_found", partial(client.subscribe, TENANT, namespace, stream))
        assert isinstance(client.publish(TENANT, NAMESPACE, "orders", b"still alive"), int)


def test_a_name_outside_the_grammar_is_refused_and_answers_only_itself(node: Api) -> None:
    with client_of(node) as client:
        for name in ("..", "a/b", "", "x" * 200, "a\x00b", "*"):
            try:
                client.publish(TENANT, NAMESPACE, name, b"x")
            except felix.FelixError as error:
                assert error.code in ("not_found", "invalid_request"), (name, error.code)
            else:
                raise AssertionError(f"{name!r} was published to")
        assert isinstance(client.publish(TENANT, NAMESPACE, "orders", b"still alive"), int)


def test_another_tenant_in_a_request_is_forbidden(node: Api) -> None:
    with client_of(node) as client:
        refused(felix.AuthError, "forbidden", lambda: client.publish("other", NAMESPACE, "orders", b"x"))
        # Everything but a publish is refused by the client itself, without a code.
        refused(felix.FelixError, None, lambda: client.subscribe("other", NAMESPACE, "orders"))


@also_on_separate_programs
def test_a_token_without_the_permission_is_forbidden_and_may_still_do_what_it_may(node: Api) -> None:
    stream, other = node.create_stream(), node.create_stream()
    token = node.mint([f"stream.publish:stream:{TENANT}/{NAMESPACE}/{stream}"])
    with client_of(node, token) as client:
        refused(felix.AuthError, "forbidden", lambda: client.publish(TENANT, NAMESPACE, other, b"x"))
        refused(felix.AuthError, "forbidden", lambda: client.subscribe(TENANT, NAMESPACE, stream))
        assert client.publish(TENANT, NAMESPACE, stream, b"x") == 0
    token = node.mint([f"stream.subscribe:stream:{TENANT}/{NAMESPACE}/*"])
    with client_of(node, token) as client:
        refused(felix.AuthError, "forbidden", lambda: client.publish(TENANT, NAMESPACE, stream, b"x"))
        with client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
            assert payloads(reader, 1) == [b"x"]


@also_on_separate_programs
def test_a_forged_token_is_refused(node: Api) -> None:
    head, body, signature = node.token.split(".")
    claims = json.loads(base64.urlsafe_b64decode(body + "=="))

    def part(value: dict) -> str:
        return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")

    forged = {
        "not a token": "nonsense",
        "no signature": f"{head}.{body}.",
        "alg none": f"{part({'alg': 'none', 'typ': 'JWT'})}.{body}.",
        "alg HS256": f"{part({'alg': 'HS256', 'typ': 'JWT'})}.{body}.{signature}",
        "longer life": f"{head}.{part({**claims, 'exp': claims['exp'] + 1})}.{signature}",
        "other tenant inside": f"{head}.{part({**claims, 'tid': 'other'})}.{signature}",
    }
    for what, token in forged.items():
        try:
            refused(felix.AuthError, "unauthenticated", lambda token=token: client_of(node, token))
        except AssertionError as error:
            raise AssertionError(f"{what}: {error}") from error


def test_a_token_of_another_tenant_is_refused(node: Api) -> None:
    node.create_tenant("second")
    refused(felix.AuthError, None, lambda: client_of(node, node.mint([], tenant="second")))
    refused(felix.AuthError, None, lambda: client_of(node, tenant="second"))


def test_a_token_for_the_control_plane_is_refused_by_the_broker(node: Api) -> None:
    refused(felix.AuthError, "unauthenticated", lambda: client_of(node, node.controlplane_token))


def test_an_expired_token_is_refused(node: Api) -> None:
    token = node.mint([f"stream.publish:stream:{TENANT}/{NAMESPACE}/*"], seconds=1)

    def expired() -> felix.AuthError | None:
        try:
            with client_of(node, token):
                return None
        except felix.AuthError as error:
            return error

    assert until(expired).code == "unauthenticated"


def test_a_provider_is_asked_again_after_a_refused_token(node: Api) -> None:
    tokens = iter(["nonsense", node.token])
    client = felix.Client(
        node.addresses,
        tenant_id=TENANT,
        token_provider=lambda: next(tokens, node.token),
        server_name=node.server_name,
        ca_file=node.ca_file,
    )
    with client:
        assert isinstance(client.publish(TENANT, NAMESPACE, "orders", b"x"), int)


def test_a_payload_over_the_limit_is_refused_and_nothing_is_written(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        refused(felix.FelixError, "limit_exceeded", lambda: client.publish(TENANT, NAMESPACE, stream, b"x" * 1_100_000))
        assert client.publish(TENANT, NAMESPACE, stream, b"fits") == 0


def test_a_tenant_over_its_rate_is_overloaded_and_told_when_to_come_back(start) -> None:
    node = start(1, variables={"FELIX_TENANT_PUBLISH_QUOTAS": "dev:0:20"})
    with client_of(node) as client:

        def overloaded() -> felix.OverloadedError | None:
            try:
                for _ in range(100):
                    client.publish(TENANT, NAMESPACE, "orders", b"x")
            except felix.OverloadedError as error:
                return error
            return None

        error = until(overloaded)
        assert (error.code, error.retry) == ("overloaded", "retry_after"), (error.code, error.retry)
        assert error.detail["reason"] == "tenant_quota" and error.detail["retry_after_ms"] > 0, error.detail
        until(lambda: isinstance(publish_or_none(client), int), "the client to recover by itself")


def publish_or_none(client: felix.Client) -> int | None:
    try:
        return client.publish(TENANT, NAMESPACE, "orders", b"x")
    except felix.OverloadedError:
        return None


# --- identities and the asynchronous client --------------------------------------------------------------------


@also_on_separate_programs
def test_a_second_tenant_shares_the_connection(node: Api) -> None:
    node.create_tenant("second")
    stream = node.create_stream(tenant="second")
    with client_of(node) as client:
        second = client.with_identity("second", node.mint([], tenant="second"))
        assert second.publish("second", NAMESPACE, stream, b"theirs") == 0
        assert isinstance(client.publish(TENANT, NAMESPACE, "orders", b"ours"), int)
        refused(felix.AuthError, "forbidden", lambda: client.publish("second", NAMESPACE, stream, b"x"))
        refused(felix.AuthError, "forbidden", lambda: second.publish(TENANT, NAMESPACE, "orders", b"x"))
        with second.subscribe("second", NAMESPACE, stream, start="earliest") as reader:
            assert payloads(reader, 1) == [b"theirs"]


def test_the_broker_is_among_the_endpoints(node: Api) -> None:
    with client_of(node) as client:
        assert set(node.addresses) & set(client.endpoints()), client.endpoints()


@also_on_separate_programs
def test_the_asynchronous_client_publishes_subscribes_and_is_refused_alike(node: Api) -> None:
    asyncio.run(asynchronous(node))


async def asynchronous(node: Api) -> None:
    node.create_tenant("second")
    stream, wide = node.create_stream(), node.create_stream(shards=4)
    async with await async_client_of(node) as client:
        publish = client.publish
        assert await publish(TENANT, NAMESPACE, stream, b"0") == 0
        assert await publish(TENANT, NAMESPACE, stream, b"1", ack="per_batch") == 1
        assert await publish(TENANT, NAMESPACE, stream, b"2", ack="none", key=b"k") is None
        assert await publish(TENANT, NAMESPACE, stream, b"3", at_least_once=True) == 3
        many = await asyncio.gather(*(publish(TENANT, NAMESPACE, stream, b"more") for _ in range(100)))
        assert sorted(many) == list(range(4, 104))

        async with await client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
            found = [await reader.next_event(timeout=EVENT_SECONDS) for _ in range(4)]
            assert [(one.offset, one.payload) for one in found] == [(n, b"%d" % n) for n in range(4)]
        async with await client.subscribe(TENANT, NAMESPACE, stream, start=102) as reader:
            offsets = []
            async for event in reader:
                offsets.append(event.offset)
                if len(offsets) == 2:
                    break
            assert offsets == [102, 103]
        async with await client.subscribe(TENANT, NAMESPACE, stream) as reader:
            await publish(TENANT, NAMESPACE, stream, b"new")
            assert (await reader.next_event(timeout=EVENT_SECONDS)).payload == b"new"

        async with await client.subscribe_sharded(TENANT, NAMESPACE, wide, start="earliest") as reader:
            for number in range(12):
                await publish(TENANT, NAMESPACE, wide, b"%d" % number, key=b"customer-%d" % number)
            records = [await reader.next_event(timeout=EVENT_SECONDS) for _ in range(12)]
            for one in records:
                assert one.shard == hashed_shard(b"customer-" + one.event.payload, 4)

        assert await client.stream_shards(TENANT, NAMESPACE, wide) == 4
        assert set(node.addresses) & set(await client.endpoints())
        second = await client.with_identity("second", node.mint([], tenant="second"))
        await refused_async(felix.AuthError, "forbidden", second.publish(TENANT, NAMESPACE, stream, b"x"))

        async with await client.subscribe_sharded(TENANT, NAMESPACE, wide) as reader:
            node.delete_stream(wide)
            ended = {(await deleted(reader)).shard for _ in range(4)}
            assert ended == {0, 1, 2, 3}, ended

        await refused_async(felix.NotFoundError, "not_found", publish(TENANT, NAMESPACE, "no-such-stream", b"x"))
        await refused_async(felix.AuthError, "forbidden", publish("other", NAMESPACE, stream, b"x"))
        await refused_async(felix.CursorError, None, client.subscribe(TENANT, NAMESPACE, stream, start=1_000))
        await refused_async(felix.FelixError, "limit_exceeded", publish(TENANT, NAMESPACE, stream, b"x" * 1_100_000))
    await refused_async(felix.AuthError, "unauthenticated", async_client_of(node, "nonsense"))


async def deleted(reader) -> felix.StreamDeleted:
    while not isinstance(event := await reader.next_event(timeout=EVENT_SECONDS), felix.StreamDeleted):
        assert event is not None, "the reader ended before every shard had"
    return event


async def refused_async(kind: type[felix.FelixError], code: str | None, action) -> None:
    try:
        outcome = await action
    except felix.FelixError as error:
        assert type(error) is kind, f"{type(error).__name__}({error}) is not {kind.__name__}"
        assert code is None or error.code == code, f"code {error.code!r} is not {code!r}: {error}"
        return
    raise AssertionError(f"not refused, but answered {outcome!r}")
