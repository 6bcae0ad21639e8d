"""Publishing, subscribing and shards, with the published Python package."""

from __future__ import annotations

import threading

import felix

from clients.published.helpers import (
    EVENT_SECONDS,
    MARKS,
    NAMESPACE,
    TENANT,
    also_on_separate_programs,
    client_of,
    events,
    hashed_shard,
    payloads,
    refused,
    sharded,
)
from rig.api import Api
from rig.waiting import until

pytestmark = MARKS


# --- publishing ------------------------------------------------------------------------------------------------


def test_a_client_connects_with_and_without_a_protocol_name_on_one_port(node: Api) -> None:
    stream = node.create_stream()
    for offer, expected in ((False, 0), (True, 1)):
        with client_of(node, offer_alpn=offer) as client:
            assert client.publish(TENANT, NAMESPACE, stream, b"x") == expected


@also_on_separate_programs
def test_an_acknowledged_publish_to_a_durable_stream_gives_dense_offsets_from_zero(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        for ack, first in (("per_message", 0), ("per_batch", 10)):
            offsets = [client.publish(TENANT, NAMESPACE, stream, b"x", ack=ack) for _ in range(10)]
            assert offsets == list(range(first, first + 10)), offsets


def test_a_publish_without_ack_returns_at_once_and_arrives(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client, client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
        sent = [b"%d" % number for number in range(50)]
        assert [client.publish(TENANT, NAMESPACE, stream, one, ack="none") for one in sent] == [None] * 50
        assert payloads(reader, 50) == sent


def test_an_at_least_once_publish_is_acknowledged(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        assert client.publish(TENANT, NAMESPACE, stream, b"x", at_least_once=True) == 0


def test_every_ack_mode_takes_a_key(node: Api) -> None:
    stream = node.create_stream(shards=4)
    with client_of(node) as client, client.subscribe_sharded(TENANT, NAMESPACE, stream, start="earliest") as reader:
        for ack in ("per_message", "per_batch", "none"):
            client.publish(TENANT, NAMESPACE, stream, ack.encode(), key=b"customer-2", ack=ack)
        found = sharded(reader, 3)
        assert [shard for shard, _ in found] == [2, 2, 2], found
        assert sorted(event.payload for _, event in found) == [b"none", b"per_batch", b"per_message"]


def test_payloads_of_any_bytes_and_sizes_come_back_as_they_were(node: Api) -> None:
    stream = node.create_stream()
    sent = [b"", bytes(range(256)), b"\x00" * 70_000, b"\xff" * 1_000_000]
    with client_of(node) as client, client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
        for one in sent:
            client.publish(TENANT, NAMESPACE, stream, one)
        assert payloads(reader, len(sent)) == sent


def test_an_in_memory_stream_delivers_live_and_shows_no_offsets(node: Api) -> None:
    stream = node.create_stream(durable=False)
    with client_of(node) as client, client.subscribe(TENANT, NAMESPACE, stream) as reader:
        assert client.publish(TENANT, NAMESPACE, stream, b"x") is None
        (event,) = events(reader, 1)
        assert (event.payload, event.offset) == (b"x", None)


@also_on_separate_programs
def test_a_stream_is_usable_as_soon_as_its_creation_was_answered(node: Api) -> None:
    with client_of(node) as client:
        for _ in range(20):
            assert client.publish(TENANT, NAMESPACE, node.create_stream(), b"x") == 0


# --- subscribing -----------------------------------------------------------------------------------------------


@also_on_separate_programs
def test_earliest_delivers_all_there_is_and_then_what_comes(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        for number in range(100):
            client.publish(TENANT, NAMESPACE, stream, b"%d" % number)
        with client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
            found = events(reader, 100)
            assert [(one.offset, one.payload) for one in found] == [(n, b"%d" % n) for n in range(100)]
            client.publish(TENANT, NAMESPACE, stream, b"live")
            assert payloads(reader, 1) == [b"live"]


def test_latest_delivers_only_what_comes(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        client.publish(TENANT, NAMESPACE, stream, b"old")
        for start in ("latest", None):
            with client.subscribe(TENANT, NAMESPACE, stream, start=start) as reader:
                offset = client.publish(TENANT, NAMESPACE, stream, b"new")
                (event,) = events(reader, 1)
                assert (event.offset, event.payload) == (offset, b"new")


def test_an_offset_delivers_from_there_and_the_end_is_a_good_offset(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        for number in range(10):
            client.publish(TENANT, NAMESPACE, stream, b"%d" % number)
        with client.subscribe(TENANT, NAMESPACE, stream, start=7) as reader:
            assert [one.offset for one in events(reader, 3)] == [7, 8, 9]
        with client.subscribe(TENANT, NAMESPACE, stream, start=10) as reader:
            client.publish(TENANT, NAMESPACE, stream, b"10")
            assert [one.offset for one in events(reader, 1)] == [10]


def test_an_offset_past_the_end_is_a_cursor_error_that_names_the_end(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        client.publish(TENANT, NAMESPACE, stream, b"x")
        error = refused(
            felix.CursorError, None, lambda: client.subscribe(TENANT, NAMESPACE, stream, start=2)
        )
        assert "1" in str(error), error


def test_an_offset_below_retention_is_a_cursor_error_that_names_the_oldest(node: Api) -> None:
    stream = node.create_stream(retention={"max_age_seconds": None, "max_size_bytes": 1_000_000})
    with client_of(node) as client:

        def too_old() -> felix.CursorError | None:
            for _ in range(4):
                client.publish(TENANT, NAMESPACE, stream, b"z" * 500_000)
            try:
                client.subscribe(TENANT, NAMESPACE, stream, start=0).close()
            except felix.CursorError as error:
                return error
            return None

        error = until(too_old)
        with client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
            (event,) = events(reader, 1)
            assert event.offset > 0 and str(error), error


def test_history_and_live_join_without_a_hole_or_a_repeat_under_publishing(node: Api) -> None:
    stream = node.create_stream()
    total = 4_000
    with client_of(node) as publisher, client_of(node) as client:

        def publish() -> None:
            for number in range(total):
                publisher.publish(TENANT, NAMESPACE, stream, b"%d" % number, ack="none")

        thread = threading.Thread(target=publish)
        thread.start()
        for start in ("earliest", 0):
            with client.subscribe(TENANT, NAMESPACE, stream, start=start) as reader:
                found = events(reader, total)
                assert [one.offset for one in found] == list(range(total))
                assert [one.payload for one in found] == [b"%d" % number for number in range(total)]
        thread.join()


def test_two_subscribers_of_one_stream_see_the_same(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        readers = [client.subscribe(TENANT, NAMESPACE, stream, start="earliest") for _ in range(5)]
        for number in range(20):
            client.publish(TENANT, NAMESPACE, stream, b"%d" % number)
        for reader in readers:
            assert payloads(reader, 20) == [b"%d" % number for number in range(20)]
            reader.close()


@also_on_separate_programs
def test_a_deleted_stream_ends_its_subscriptions(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client, client.subscribe(TENANT, NAMESPACE, stream) as reader:
        node.delete_stream(stream)
        assert reader.next_event(timeout=EVENT_SECONDS) is None
        assert reader.closed


@also_on_separate_programs
def test_a_name_created_again_begins_at_zero(node: Api) -> None:
    stream = node.create_stream()
    with client_of(node) as client:
        assert [client.publish(TENANT, NAMESPACE, stream, b"a") for _ in range(3)] == [0, 1, 2]
        node.delete_stream(stream)
        node.create_stream(name=stream)
        assert client.publish(TENANT, NAMESPACE, stream, b"b") == 0
        with client.subscribe(TENANT, NAMESPACE, stream, start="earliest") as reader:
            assert payloads(reader, 1) == [b"b"]


# --- shards ----------------------------------------------------------------------------------------------------


def test_keys_choose_the_shards_that_the_protocol_says(node: Api) -> None:
    known = {b"a": 0, b"k7": 0, b"order-1": 3, b"customer-0": 0, b"customer-1": 3, b"customer-2": 2, b"": 3}
    keys = [*known, *(b"key-%d" % number for number in range(40))]
    assert {key: hashed_shard(key, 4) for key in known} == known
    stream = node.create_stream(shards=4)
    with client_of(node) as client, client.subscribe_sharded(TENANT, NAMESPACE, stream, start="earliest") as reader:
        assert client.stream_shards(TENANT, NAMESPACE, stream) == 4
        assert reader.shards == 4
        for key in keys:
            client.publish(TENANT, NAMESPACE, stream, b"<" + key, key=key)
        client.publish(TENANT, NAMESPACE, stream, b"no key")
        found = {event.payload: shard for shard, event in sharded(reader, len(keys) + 1)}
        assert found.pop(b"no key") == 0
        assert found == {b"<" + key: hashed_shard(key, 4) for key in keys}


def test_a_key_keeps_its_order(node: Api) -> None:
    stream = node.create_stream(shards=3)
    keys = [b"customer-%d" % number for number in range(6)]
    with client_of(node) as client, client.subscribe_sharded(TENANT, NAMESPACE, stream, start="earliest") as reader:
        for number in range(30):
            for key in keys:
                client.publish(TENANT, NAMESPACE, stream, key + b"/%d" % number, key=key)
        found = [event.payload for _, event in sharded(reader, 30 * len(keys))]
        for key in keys:
            own = [one for one in found if one.startswith(key + b"/")]
            assert own == [key + b"/%d" % number for number in range(30)]


def test_a_sharded_subscription_resumes_after_its_positions(node: Api) -> None:
    stream = node.create_stream(shards=4)
    keys = [b"key-%d" % number for number in range(40)]
    with client_of(node) as client:
        with client.subscribe_sharded(TENANT, NAMESPACE, stream, start="earliest") as reader:
            for key in keys:
                client.publish(TENANT, NAMESPACE, stream, b"first " + key, key=key)
            sharded(reader, len(keys))
            positions = reader.positions()
        for key in keys:
            client.publish(TENANT, NAMESPACE, stream, b"second " + key, key=key)
        with client.subscribe_sharded(TENANT, NAMESPACE, stream, resume=positions) as reader:
            found = sorted(event.payload for _, event in sharded(reader, len(keys)))
            assert found == sorted(b"second " + key for key in keys)
