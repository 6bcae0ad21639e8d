"""The helpers that the tests of the published Python package share."""

from __future__ import annotations

from collections.abc import Callable

import felix
import pytest

from rig.api import Api

TENANT, NAMESPACE = "dev", "default"
EVENT_SECONDS = 20.0
# The group keeps the tests in one process, so that their servers start once.
MARKS = [pytest.mark.quick, pytest.mark.xdist_group("published")]
# For a test that depends on where the control plane is.
also_on_separate_programs = pytest.mark.parametrize("node", ["dev_node", "separate_programs"], indirect=True)


def client_of(node: Api, token: str | None = None, tenant: str = TENANT, **options) -> felix.Client:
    return felix.Client(
        node.addresses,
        tenant_id=tenant,
        token=token or node.token,
        server_name=node.server_name,
        ca_file=node.ca_file,
        **options,
    )


async def async_client_of(node: Api, token: str | None = None, tenant: str = TENANT) -> felix.AsyncClient:
    return await felix.AsyncClient.connect(
        node.addresses,
        tenant_id=tenant,
        token=token or node.token,
        server_name=node.server_name,
        ca_file=node.ca_file,
    )


def refused(kind: type[felix.FelixError], code: str | None, action: Callable[[], object]) -> felix.FelixError:
    """The action must raise exactly this class, with this code when one is given."""
    try:
        outcome = action()
    except felix.FelixError as error:
        assert type(error) is kind, f"{type(error).__name__}({error}) is not {kind.__name__}"
        assert code is None or error.code == code, f"code {error.code!r} is not {code!r}: {error}"
        return error
    raise AssertionError(f"not refused, but answered {outcome!r}")


def events(subscription, count: int) -> list[felix.Event]:
    found = []
    for _ in range(count):
        event = subscription.next_event(timeout=EVENT_SECONDS)
        assert event is not None, f"ended after {len(found)} of {count} events"
        found.append(event)
    return found


def payloads(subscription, count: int) -> list[bytes]:
    return [event.payload for event in events(subscription, count)]


def hashed_shard(key: bytes, shards: int) -> int:
    """The protocol's key hash with modulo routing, written down a second time."""
    word = 0xFFFF_FFFF_FFFF_FFFF
    value = 0xCBF2_9CE4_8422_2325
    for byte in key:
        value = (value ^ byte) * 0x0000_0100_0000_01B3 & word
    for shift, factor in ((30, 0xBF58_476D_1CE4_E5B9), (27, 0x94D0_49BB_1331_11EB)):
        value = (value ^ value >> shift) * factor & word
    return (value ^ value >> 31) % shards


def sharded(reader, count: int) -> list[tuple[int, felix.Event]]:
    found = []
    while len(found) < count:
        one = reader.next_event(timeout=EVENT_SECONDS)
        assert isinstance(one, felix.ShardRecord), f"{one!r} after {len(found)} of {count}"
        found.append((one.shard, one.event))
    return found
