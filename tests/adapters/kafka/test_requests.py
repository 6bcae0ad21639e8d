"""Speaks to the Kafka listener byte by byte: what no client sends, and what clients stumbled over elsewhere."""

from __future__ import annotations

import pathlib
import socket
import struct

import pytest

from adapters.kafka.clients.rows import fresh
from rig.kafka.wire import (
    API_VERSIONS,
    CONSUMER_GROUP_HEARTBEAT,
    FETCH,
    FIND_COORDINATOR,
    INIT_PRODUCER_ID,
    JOIN_GROUP,
    LIST_OFFSETS,
    METADATA,
    PRODUCE,
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    Wire,
    array,
    batch_of,
    blob,
    crc32c,
    fetch,
    fetched,
    first_offset,
    produce,
    produced,
    record,
    text,
    varint,
)

MOST = 2**31 - 1


@pytest.fixture(
    params=[pytest.param("shared", marks=pytest.mark.quick), "shared_single"], ids=["three-brokers", "one-broker"]
)
def node(request):
    return request.getfixturevalue(request.param)


def lives(node) -> None:
    with Wire(node) as wire:
        assert wire.ask(API_VERSIONS, 0, b"")[:2] == b"\0\0"


def memory(node) -> int:
    """Resident bytes of the node."""
    for line in pathlib.Path(f"/proc/{node.brokers[node.entry].process.pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise AssertionError("no VmRSS")


def closes(node, data: bytes) -> None:
    """What is sent ends the connection and costs the node nothing."""
    before = memory(node)
    with Wire(node) as wire:
        wire.send_bytes(data)
        assert wire.is_closed(), "the connection is open"
    assert memory(node) - before < 64 * 2**20
    lives(node)


def test_an_unknown_version_of_api_versions_is_answered_in_version_0_with_the_list(node):
    with Wire(node) as wire:
        answer = wire.ask(API_VERSIONS, 9, b"\x01\x02", flexible=True)
        error, count = struct.unpack(">hi", answer[:6])
        ranges = {key: (low, high) for key, low, high in struct.iter_unpack(">hhh", answer[6:])}
        assert error == 35 and count == len(ranges)
        assert ranges[API_VERSIONS] == (0, 4)
        wire.ask(API_VERSIONS, 3, b"\x02a\x021\0", flexible=True)


def test_what_clients_derive_abilities_from_is_announced(node):
    with Wire(node) as wire:
        answer = wire.ask(API_VERSIONS, 0, b"")
    ranges = {key: (low, high) for key, low, high in struct.iter_unpack(">hhh", answer[6:])}
    assert ranges[PRODUCE][0] == 0 and ranges[PRODUCE][1] >= 7
    assert ranges[FETCH][1] >= 12 and FIND_COORDINATOR in ranges
    assert ranges[11][0] == 0 and ranges[SASL_HANDSHAKE][0] == 0
    assert not {71, 72, 88} & ranges.keys()


def test_a_topic_is_found_by_its_id_with_a_null_name_and_with_an_empty_one(node):
    topic = node.create_topic()
    name = bytes([len(topic) + 1]) + topic.encode()
    with Wire(node) as wire:
        answer = wire.ask(METADATA, 12, b"\x02" + bytes(16) + name + b"\0" + b"\0\0\0", flexible=True)
        place = answer.index(name) + len(name)
        topic_id = answer[place : place + 16]
        for absent in (b"\0", b"\x01"):
            answer = wire.ask(METADATA, 12, b"\x02" + topic_id + absent + b"\0" + b"\0\0\0", flexible=True)
            assert b"\0\0" + name + topic_id in answer, answer


def test_a_request_of_20_bytes_that_announces_two_billion_topics_costs_nothing(node):
    body = struct.pack(">hhi", METADATA, 1, 1) + text("r") + struct.pack(">i", MOST)
    closes(node, struct.pack(">i", len(body)) + body)


def test_a_compact_request_that_announces_two_billion_topics_costs_nothing(node):
    body = struct.pack(">hhi", METADATA, 9, 1) + text("r") + b"\0" + b"\xff\xff\xff\xff\x07"
    closes(node, struct.pack(">i", len(body)) + body)


def test_a_request_of_66_bytes_that_announces_two_billion_records_is_refused_and_costs_nothing(node):
    topic = node.create_topic()
    before = memory(node)
    with Wire(node) as wire:
        answer = wire.ask(PRODUCE, 7, produce(topic, batch_of(MOST)))
        error, _ = produced(answer, topic)
        assert error in (2, 87), error
    assert memory(node) - before < 64 * 2**20
    lives(node)


def test_frames_that_are_too_short_or_too_long_end_the_connection(node):
    for data in (
        struct.pack(">i", 2) + b"\0\x12",
        struct.pack(">i", 0),
        struct.pack(">i", -1),
        struct.pack(">i", MOST),
        b"\x16\x03\x01\x02\0\x01\0",
        b"GET / HTTP/1.1\r\n\r\n",
    ):
        closes(node, data)


def test_garbage_in_every_request_is_refused_and_the_node_lives(node):
    with Wire(node) as wire:
        answer = wire.ask(API_VERSIONS, 0, b"")
    ranges = list(struct.iter_unpack(">hhh", answer[6:]))
    for key, low, high in ranges:
        for version in range(low, high + 1):
            for body in (b"\xff" * 40, b"\x7f" * 40, b"\0\0\0\x7f" * 10):
                with Wire(node) as wire:
                    wire.send(key, version, body, flexible=True)
                    wire.socket.shutdown(socket.SHUT_WR)
                    while wire.socket.recv(65536):
                        pass
    lives(node)


def test_a_thousand_requests_at_once_are_answered_in_their_order(node):
    with Wire(node) as wire:
        body = array(text("orders"))
        sent = [wire.send(*((API_VERSIONS, 0, b"") if one % 3 else (METADATA, 1, body))) for one in range(1000)]
        assert [wire.receive()[0] for _ in sent] == sent


def test_a_request_that_comes_byte_by_byte_is_answered(node):
    with Wire(node) as wire:
        data = struct.pack(">ihhi", 10 + 5, API_VERSIONS, 0, 77) + text("robot")
        for one in data:
            wire.send_bytes(bytes([one]))
        assert wire.receive()[0] == 77


def test_produce_before_version_3_is_refused_in_its_own_shape(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        for version in (0, 1, 2):
            answer = wire.ask(PRODUCE, version, produce(topic, batch_of(1, record(b"a")), version))
            assert produced(answer, topic)[0] == 35


def test_a_batch_is_taken_once_and_read_back_as_it_was(node):
    topic = node.create_topic()
    batch = batch_of(2, record(b"one") + record(b"two", 1))
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        assert produced(wire.ask(PRODUCE, 7, produce(topic, batch)), topic) == (0, first)
        assert produced(wire.ask(PRODUCE, 7, produce(topic, batch)), topic) == (0, first + 2)
        records = fetched(wire.ask(FETCH, 11, fetch(topic, first)), topic)[2]
        assert records[:8] == struct.pack(">q", first) and records[16:21] == batch[16:21]
        assert records[21 : len(batch)] == batch[21:]
        # From inside the first batch the whole of it comes.
        records = fetched(wire.ask(FETCH, 11, fetch(topic, first + 1)), topic)[2]
        assert records[:8] == struct.pack(">q", first)


def test_an_empty_fetch_is_answered_with_empty_records_and_never_null(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        assert fetched(wire.ask(FETCH, 11, fetch(topic, first, wait=50)), topic) == (0, first, b"")
        assert fetched(wire.ask(FETCH, 11, fetch(topic, 7)), topic)[0] == 1
        assert fetched(wire.ask(FETCH, 11, fetch("no-such-topic", 0)), "no-such-topic")[0] == 3


def test_a_topic_that_was_just_missing_is_usable_as_soon_as_it_is_created(node):
    with Wire(node) as wire:
        for stream in (f"late-{number}" for number in range(20)):
            topic = node.topic(stream)
            assert fetched(wire.ask(FETCH, 11, fetch(topic, 0)), topic)[0] == 3
            node.create_stream(name=stream)
            assert fetched(wire.ask(FETCH, 11, fetch(topic, 0)), topic)[0] == 0


def test_a_fetch_of_nothing_is_answered(node):
    with Wire(node) as wire:
        assert wire.ask(FETCH, 11, fetch("", 0, wait=20))[-4:] == b"\0\0\0\0"


def test_a_fetch_gives_at_least_one_whole_batch(node):
    topic = node.create_topic()
    batch = batch_of(1, record(b"x" * 10_000))
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        wire.ask(PRODUCE, 7, produce(topic, batch))
        assert len(fetched(wire.ask(FETCH, 11, fetch(topic, first, most=100)), topic)[2]) == len(batch)


def test_a_fetch_waits_for_records_and_is_answered_when_they_come(node):
    topic = node.create_topic()
    with Wire(node) as reader, Wire(node) as writer:
        first = first_offset(reader, topic)
        sent = reader.send(FETCH, 11, fetch(topic, first, wait=20_000))
        writer.ask(PRODUCE, 7, produce(topic, batch_of(1, record(b"a"))))
        correlation, answer = reader.receive()
        error, high, records = fetched(answer, topic)
        assert correlation == sent and (error, high) == (0, first + 1) and records, (error, high, records)


def test_a_repeated_batch_of_an_idempotent_producer_has_its_first_offset(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        answer = wire.ask(INIT_PRODUCER_ID, 1, text(None) + struct.pack(">i", 0))
        error, producer, epoch = struct.unpack(">hqh", answer[4:16])
        assert error == 0
        batches = [batch_of(1, record(b"x"), producer=(producer, epoch, number)) for number in range(8)]
        for number in range(5):
            assert produced(wire.ask(PRODUCE, 7, produce(topic, batches[number])), topic) == (0, first + number)
        for number in range(5):
            assert produced(wire.ask(PRODUCE, 7, produce(topic, batches[number])), topic) == (0, first + number)
        assert produced(wire.ask(PRODUCE, 7, produce(topic, batches[6])), topic)[0] == 45
        assert produced(wire.ask(PRODUCE, 7, produce(topic, batches[5])), topic) == (0, first + 5)
        old = batch_of(1, record(b"x"), producer=(producer, epoch - 1, 9)) if epoch else None
        assert old is None or produced(wire.ask(PRODUCE, 7, produce(topic, old)), topic)[0] == 47


def test_an_unknown_producer_may_begin_anywhere(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        answer = wire.ask(INIT_PRODUCER_ID, 1, text(None) + struct.pack(">i", 0))
        producer, epoch = struct.unpack(">qh", answer[6:16])
        late = batch_of(1, record(b"x"), producer=(producer, epoch, 4711))
        assert produced(wire.ask(PRODUCE, 7, produce(topic, late)), topic) == (0, first)


def test_damaged_and_old_batches_are_refused_by_code(node):
    topic = node.create_topic()
    good = batch_of(1, record(b"a"))
    damaged = good[:-1] + bytes([good[-1] ^ 1])
    control = batch_of(1, record(b"a"), attributes=1 << 5)
    internal = batch_of(1, record(b"a"), attributes=1 << 8)
    transactional = batch_of(1, record(b"a"), attributes=1 << 4)
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        for batch, codes in (
            (damaged, (2,)),
            (good + good, (87,)),
            (b"", (87,)),
            (batch_of(1, record(b"a"), magic=1), (87,)),
            (control, (87,)),
            (internal, (87,)),
            (transactional, (53,)),
            (batch_of(2, record(b"a")), (2, 87)),
        ):
            error, _ = produced(wire.ask(PRODUCE, 7, produce(topic, batch)), topic)
            assert error in codes, (error, codes)
        assert fetched(wire.ask(FETCH, 11, fetch(topic, first)), topic) == (0, first, b"")


def test_a_topic_that_is_named_20000_times_is_answered_once(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        once = wire.ask(METADATA, 1, array(text(topic)))
        assert wire.ask(METADATA, 1, array(*[text(topic)] * 20_000)) == once


def test_a_fetch_of_what_is_not_there_begins_no_session(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        for name, has_session in ((topic, True), ("no-such-topic", False)):
            answer = wire.ask(FETCH, 11, fetch(name, 0, session=0))
            error, session = struct.unpack(">hi", answer[4:10])
            assert error == 0 and (session != 0) == has_session, (name, error, session)


def test_fetches_behind_one_that_waits_are_answered_in_their_order(node):
    quiet, topic = node.create_topic(), node.create_topic()
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        wire.ask(PRODUCE, 7, produce(topic, batch_of(1, record(b"a"))))
        sent = [wire.send(FETCH, 11, fetch(quiet, first_offset(wire, quiet), wait=500))]
        sent += [wire.send(FETCH, 11, fetch(topic, first)) for _ in range(70)]
        received = [wire.receive() for _ in sent]
    assert [correlation for correlation, _ in received] == sent
    assert all(fetched(answer, topic)[2] for _, answer in received[1:])


def test_a_member_of_the_first_version_of_the_consumer_protocol_gets_its_id(node):
    topic = node.create_topic()
    compact = lambda value: bytes([len(value) + 1]) + value.encode()  # noqa: E731
    body = compact(fresh("group")) + compact("") + struct.pack(">i", 0) + b"\0\0" + struct.pack(">i", 60_000)
    body += b"\x02" + compact(topic) + b"\0" + b"\x01" + b"\0"
    with Wire(node) as wire:
        answer = wire.ask(CONSUMER_GROUP_HEARTBEAT, 0, body, flexible=True)
    # Behind the tags of the header and the throttle time: error, message, id.
    assert answer[5:8] == b"\0\0\0" and answer[8] == 23, answer


def test_acks_0_is_not_answered_and_an_error_ends_the_connection(node):
    topic = node.create_topic()
    with Wire(node) as wire:
        first = first_offset(wire, topic)
        wire.send(PRODUCE, 7, produce(topic, batch_of(1, record(b"a")), acks=0))
        wire.ask(API_VERSIONS, 0, b"")
        assert fetched(wire.ask(FETCH, 11, fetch(topic, first, wait=20_000)), topic)[2]
        wire.send(PRODUCE, 7, produce("no-such-topic", batch_of(1, record(b"a")), acks=0))
        assert wire.is_closed()
    with Wire(node) as wire:
        assert produced(wire.ask(PRODUCE, 7, produce(topic, batch_of(1, record(b"a")), acks=2)), topic)[0] == 21


def test_the_record_of_a_time_is_found_inside_its_batch_whatever_the_order_of_times(node):
    topic = node.create_topic()

    def timed(*times: int) -> bytes:
        base = times[0]
        records = b""
        for offset, at in enumerate(times):
            body = b"\0" + varint(at - base) + varint(offset) + varint(-1) + varint(1) + b"v" + varint(0)
            records += varint(len(body)) + body
        count = len(times)
        covered = struct.pack(">hiqqqhii", 0, count - 1, base, max(times), -1, -1, -1, count) + records
        head = struct.pack(">iBI", 0, 2, crc32c(covered))
        return struct.pack(">qi", 0, len(head) + len(covered)) + head + covered

    with Wire(node) as wire:
        first = first_offset(wire, topic)
        for batch in (timed(100, 300, 200), timed(50, 60), timed(250, 400)):
            error, _ = produced(wire.ask(PRODUCE, 7, produce(topic, batch)), topic)
            assert error == 0, error

        def at(time: int) -> tuple[int, int, int]:
            body = struct.pack(">ib", -1, 0) + array(text(topic) + array(struct.pack(">iq", 0, time)))
            answer = wire.ask(LIST_OFFSETS, 2, body)
            where = 4 + 4 + 2 + len(topic) + 4 + 4
            return struct.unpack(">hqq", answer[where : where + 18])

        assert at(-1) == (0, -1, first + 7) and at(-2) == (0, -1, 0)
        assert at(0) == (0, 100, first)
        assert at(101) == (0, 300, first + 1)
        assert at(300) == (0, 300, first + 1)
        assert at(301) == (0, 400, first + 6)
        assert at(401) == (0, -1, -1)


def test_an_unknown_mechanism_is_refused_with_the_list(node):
    with Wire(node) as wire:
        answer = wire.ask(SASL_HANDSHAKE, 1, text("GSSAPI"))
        assert struct.unpack(">h", answer[:2]) == (33,)
        assert b"PLAIN" in answer and b"OAUTHBEARER" in answer
        assert wire.is_closed()


def test_a_login_with_the_tenant_and_a_token_has_a_life(node):
    with Wire(node) as wire:
        assert wire.ask(SASL_HANDSHAKE, 1, text("PLAIN"))[:2] == b"\0\0"
        answer = wire.ask(SASL_AUTHENTICATE, 1, blob(f"\0{node.tenant}\0{node.token}".encode()))
        error = struct.unpack(">h", answer[:2])[0]
        (life,) = struct.unpack(">q", answer[-8:])
        assert error == 0 and life > 0, (error, life, answer)
        wire.ask(METADATA, 1, array(text("orders")))


def test_a_join_with_more_than_100_protocols_is_refused(node):
    for count, error in ((100, 0), (101, 42)):
        protocols = array(*(text(f"p{number}") + blob(b"") for number in range(count)))
        join = text(fresh("group")) + struct.pack(">i", 30_000) + text("") + text("other") + protocols
        with Wire(node) as wire:
            assert struct.unpack(">h", wire.ask(JOIN_GROUP, 0, join)[:2]) == (error,)


def test_after_a_version_0_handshake_the_login_is_a_bare_frame(node):
    with Wire(node) as good, Wire(node) as bad:
        for wire, token in ((good, node.token), (bad, "nonsense")):
            assert wire.ask(SASL_HANDSHAKE, 0, text("PLAIN"))[:2] == b"\0\0"
            wire.send_bytes(blob(f"\0{node.tenant}\0{token}".encode()))
        assert good.exactly(4) == blob(b"")
        assert b"orders" in good.ask(METADATA, 0, array())
        assert bad.is_closed()


def test_a_wrong_token_is_refused_in_words_and_ends_the_connection(node):
    with Wire(node) as wire:
        wire.ask(SASL_HANDSHAKE, 1, text("PLAIN"))
        answer = wire.ask(SASL_AUTHENTICATE, 1, blob(f"\0{node.tenant}\0{node.token}x".encode()))
        assert struct.unpack(">h", answer[:2]) == (58,)
        assert wire.is_closed()


def test_a_refused_bearer_hears_it_in_the_words_of_the_mechanism_first(node):
    with Wire(node) as wire:
        wire.ask(SASL_HANDSHAKE, 1, text("OAUTHBEARER"))
        answer = wire.ask(SASL_AUTHENTICATE, 1, blob(b"n,,\x01auth=Bearer nonsense\x01\x01"))
        assert answer[:2] == b"\0\0" and b"invalid_token" in answer
        answer = wire.ask(SASL_AUTHENTICATE, 1, blob(b"\x01"))
        assert struct.unpack(">h", answer[:2]) == (58,)
        assert wire.is_closed()


def test_a_bearer_token_logs_in_and_the_answer_is_empty(node):
    with Wire(node) as wire:
        wire.ask(SASL_HANDSHAKE, 1, text("OAUTHBEARER"))
        answer = wire.ask(SASL_AUTHENTICATE, 1, blob(f"n,,\x01auth=Bearer {node.token}\x01\x01".encode()))
        error, message, length = struct.unpack(">hhi", answer[:8])
        assert (error, message, length) == (0, -1, 0)
