"""Avro, Protobuf and JSON in the schema registry's framing, against confluent-kafka's serializers and a real broker.

The registry is a mock. In the long cases it is Apicurio Registry, except in tests that take it down or give it a login.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import pytest
from confluent_kafka import Message
from confluent_kafka.schema_registry import Schema, SchemaReference

from adapters.pipeline import registry
from adapters.pipeline.instances import NAMES, Instance, Kafka, Pipeline, await_commit, guide_blocks, kafka_of
from adapters.pipeline.serializers import PROTO_TEXTS, Avro, Codec, Json, Protobuf, record, schema_id
from adapters.pipeline.servers import on
from rig.cluster import Cluster
from rig.waiting import until

AS_SOURCE = {"as_source": True}
ORDER = {"id": 2**63 - 1, "card": "4111111111111111"}
MASK, MASKED = {"card": "mask(value.card, 4)"}, {"card": "************1111"}
REAL = pytest.param("apicurio", marks=[pytest.mark.long, pytest.mark.xdist_group("apicurio")])


@dataclass
class Servers:
    node: Cluster
    kafka: Kafka
    url: str


@pytest.fixture
def mock() -> Iterator[registry.Mock]:
    with registry.mock(PROTO_TEXTS) as running:
        yield running


@pytest.fixture(scope="module")
def apicurio() -> Iterator[registry.Apicurio]:
    with registry.apicurio() as running:
        yield running


@pytest.fixture(params=["mock", REAL])
def servers(request, server) -> Servers:
    return Servers(server, kafka_of(server), request.getfixturevalue(request.param).url)


class Flow(Pipeline):
    """A pipeline from a new topic, with a new topic for each destination and one for the dead letters."""

    def __init__(self, servers: Servers, *destinations: dict, decode: Sequence[str] = ("value",)) -> None:
        self.kafka, self.produced = servers.kafka, 0
        self.source, self.dead, *self.copies = (self.kafka.topic(1) for _ in range(len(destinations) + 2))
        super().__init__(
            kafka={"main": {"brokers": self.kafka.bootstrap}},
            registries={"main": {"url": servers.url}},
            source={"topic": self.source, **({"decode": decode} if decode else {})},
            destinations=[{"topic": copy, **steps} for copy, steps in zip(self.copies, destinations, strict=True)],
            dead_letters={"topic": self.dead},
            retry={"attempts": 2, "backoff": "10ms", "backoff_max": "200ms"},
        )

    def produce(self, *records: bytes | str | dict | None) -> None:
        """Each is a whole record or only its value."""
        self.kafka.produce(self.source, [one if isinstance(one, dict) else {"value": one} for one in records])
        self.produced += len(records)

    def finish(self, *failures: str) -> list[list[Message]]:
        """Waits for the last record, compares the dead letters' codes, and returns each destination's records."""
        until(lambda: self.kafka.passed(self.name, self.source) == [self.produced], "the commit")
        letters = [dict(letter.headers()) for letter in self.kafka.read(self.dead)]
        codes = sorted(letter["x-felix-error-kind"].decode() for letter in letters)
        assert codes == sorted(failures), [(codes, letter["x-felix-error-message"]) for letter in letters]
        return [self.kafka.read(copy) for copy in self.copies]

    def run(self, *records: bytes | str | dict | None, failures: Sequence[str] = ()) -> list[list[bytes]]:
        """Returns each destination's values."""
        self.produce(*records)
        self.start()
        return [values(copy) for copy in self.finish(*failures)]


def values(records: list[Message]) -> list[bytes]:
    return [record.value() for record in records]


def encode(**schema: object) -> dict:
    return {"encode": {"value": schema}}


def exact(text: str | bytes) -> object:
    """Parses JSON so that 12.30 differs from 12.3."""
    return json.loads(text, parse_float=lambda digits: Decimal(digits).as_tuple())


def assert_fields(found: bytes, expected: str) -> None:
    found, expected = exact(found), exact(expected)
    wrong = [name for name in found | expected if found.get(name, ...) != expected.get(name, ...)]
    assert not wrong, {name: (found.get(name, ...), expected.get(name, ...)) for name in wrong}


def logical(base: str, name: str, **more: object) -> dict:
    return {"type": base, "logicalType": name, **more}


def orders(url: str, *more: str, like: Sequence[Codec] = ()) -> list[Codec]:
    """The schema of `ORDER` in each format, with `more` text fields. `like` makes them new versions of those."""
    texts, subjects = ("card", *more), [codec.subject for codec in like] or [""] * 3
    properties = {"id": {"type": "integer"}} | {name: {"type": "string"} for name in texts}
    closed = {"type": "object", "properties": properties, "required": [*properties], "additionalProperties": False}
    fields = " ".join(f"string {name} = {number};" for number, name in enumerate(texts, 2))
    return [
        Avro(url, record("shop.Order", id="long", **dict.fromkeys(texts, "string")), subjects[0]),
        Protobuf(url, f"message Order {{ int64 id = 1; {fields} }}", subjects[1]),
        Json(url, closed, subjects[2]),
    ]


def test_one_topic_can_mix_formats_and_versions_and_each_record_keeps_its_schema(servers: Servers) -> None:
    old = orders(servers.url)
    rows = [(codec, ORDER) for codec in old]
    rows += [(codec, ORDER | {"note": "né"}) for codec in orders(servers.url, "note", like=old)] + rows
    written = [codec.write(value) for codec, value in rows]
    with Flow(servers, {}, encode(**AS_SOURCE), {"set": MASK, **encode(**AS_SOURCE)}) as flow:
        decoded, unchanged, masked = flow.run(*written)
    assert [json.loads(value) for value in decoded] == [value for _, value in rows]
    assert unchanged == written
    for (codec, value), data in zip(rows, masked, strict=True):
        codec.assert_holds(data, value | MASKED)


def test_each_destination_gets_the_fields_that_it_reads_and_no_others(servers: Servers) -> None:
    order = ORDER | {"note": "né", "unread": "text"}
    written = orders(servers.url, "note", "unread")[0].write(order)
    only_id, noted = {"select": {"id": "value.id"}}, {"filter": "has(value.note)", "select": {"c": "value['card']"}}
    with Flow(servers, only_id, noted) as flow:
        copies = flow.run(written, written[:-1] + b"\xff", failures=["invalid_data"] * 2)
    assert [[json.loads(value) for value in copy] for copy in copies] == [[{"id": ORDER["id"]}], [{"c": ORDER["card"]}]]
    with Flow(servers, only_id, {"select": {"fields": "value.size()"}}) as flow:
        assert json.loads(flow.run(written)[1][0]) == {"fields": len(order)}
    with Flow(servers, only_id | encode(**AS_SOURCE)) as flow:
        assert flow.run(written, failures=["schema_mismatch"]) == [[]]


def test_a_schema_is_chosen_by_subject_version_or_id(servers: Servers) -> None:
    old, noted, expected = orders(servers.url), ORDER | {"note": "new"}, []
    for first, second in zip(old, orders(servers.url, "note", like=old), strict=True):
        first_id, _ = schema_id(first.write(ORDER)), second.write(noted)
        expected += [
            ({"set": {"note": "'new'"}, **encode(subject=first.subject)}, second, noted),
            (encode(subject=first.subject, version=1), first, ORDER),
            (encode(id=first_id), first, ORDER),
        ]
    with Flow(servers, *(destination for destination, _, _ in expected), decode=()) as flow:
        for (data,), (_, codec, value) in zip(flow.run(json.dumps(ORDER)), expected, strict=True):
            codec.assert_holds(data, value)


def with_files(servers: Servers, codecs: list[Codec], **more: object) -> Flow:
    flow = Flow(servers, *(encode(subject=codec.subject, file=codec.file, **more) for codec in codecs), decode=())
    for codec in codecs:
        (flow.directory / codec.file).write_text(codec.text)
    return flow


def test_register_adds_a_schema_file_to_its_subject(servers: Servers) -> None:
    codecs, order = orders(servers.url, "registered"), ORDER | {"registered": "yes"}
    with with_files(servers, codecs, register=True) as flow:
        for (data,), codec in zip(flow.run(json.dumps(order)), codecs, strict=True):
            added = codec.client.get_latest_version(codec.subject)
            assert (added.version, added.schema.schema_type) == (1, codec.kind)
            codec.assert_holds(data, order, added.schema_id)


def test_a_dry_run_of_a_replay_registers_no_schema(server, mock: registry.Mock) -> None:
    codecs = orders(mock.url)
    with with_files(Servers(server, kafka_of(server), mock.url), codecs, register=True) as flow:
        assert "registers no schema" in flow.command("dlq", "replay", "--all", "--dry-run", code=1)
        assert not mock.subjects


def test_without_register_the_subject_must_have_the_schema_file(servers: Servers) -> None:
    codecs = orders(servers.url)
    with with_files(servers, codecs) as flow:
        assert codecs[0].subject in flow.command("run", code=1)
        ids = [codec.client.register_schema(codec.subject, Schema(codec.text, codec.kind)) for codec in codecs]
        for newer in orders(servers.url, "note", like=codecs):
            newer.write(ORDER | {"note": ""})
        for (data,), codec, expected_id in zip(flow.run(json.dumps(ORDER)), codecs, ids, strict=True):
            codec.assert_holds(data, ORDER, expected_id)


def test_schema_files_can_replace_the_registry(servers: Servers) -> None:
    codecs = orders(servers.url)
    written = [codec.write(ORDER) for codec in codecs]
    files = {schema_id(data): codec.file for data, codec in zip(written, codecs, strict=True)}
    with Flow(servers, {"set": MASK, **encode(**AS_SOURCE)}) as flow:
        flow.edit(registries={"main": {"files": files}})
        for codec in codecs:
            (flow.directory / codec.file).write_text(codec.text)
        for data, codec in zip(*flow.run(*written), codecs, strict=True):
            codec.assert_holds(data, ORDER | MASKED)


def test_keys_are_decoded_and_encoded_and_tombstones_stay(servers: Servers) -> None:
    codecs, text = orders(servers.url), 'a "quoted" 1'
    keys = [codec.write(ORDER) for codec in codecs]
    keys += [Avro(servers.url, {"type": "string"}).write(text), Json(servers.url, {"type": "string"}).write(text), None]
    contents = [codecs[0].write(ORDER), None] * 3
    both = {"encode": {"key": AS_SOURCE, "value": AS_SOURCE}}
    with Flow(servers, {}, both, decode=("key", "value")) as flow:
        flow.produce(*({"key": key, "value": value} for key, value in zip(keys, contents, strict=True)))
        flow.start()
        decoded, encoded = flow.finish()
    assert [json.loads(one.key()) for one in decoded[:3]] == [ORDER] * 3
    assert [one.key() for one in decoded[3:]] == [text.encode(), text.encode(), None]
    assert [value and json.loads(value) for value in values(decoded)] == [ORDER, None] * 3
    assert ([one.key() for one in encoded], values(encoded)) == (keys, contents)


def test_a_computed_key_is_encoded(servers: Servers) -> None:
    # The card looks like a number, and must stay text.
    keys = [(codec, "value", ORDER) for codec in orders(servers.url)]
    keys += [(kind(servers.url, {"type": "string"}), "value.card", ORDER["card"]) for kind in (Avro, Json)]
    steps = [{"key": key, "encode": {"key": {"id": schema_id(codec.write(value))}}} for codec, key, value in keys]
    with Flow(servers, *steps, decode=()) as flow:
        flow.produce(json.dumps(ORDER))
        flow.start()
        for (found,), (codec, _, value) in zip(flow.finish(), keys, strict=True):
            codec.assert_holds(found.key(), value)


def assert_exact_both_ways(servers: Servers, codec: Codec, rows: list[tuple[dict, str]]) -> list[bytes]:
    """Each row has a value, with a text field `card`, and its JSON. Returns what the pipeline encodes from the JSON."""
    with Flow(servers, {}, {"set": MASK, **encode(**AS_SOURCE)}) as flow:
        decoded, masked = flow.run(*(codec.write(value) for value, _ in rows))
    with Flow(servers, encode(subject=codec.subject), decode=()) as flow:
        (encoded,) = flow.run(*(text for _, text in rows))
    for index, (value, text) in enumerate(rows):
        assert_fields(decoded[index], text)
        codec.assert_holds(masked[index], value | MASKED)
        codec.assert_holds(encoded[index], value)
    return encoded


def row(**fields: tuple[object, str]) -> tuple[dict, str]:
    fields["card"] = (ORDER["card"], json.dumps(ORDER["card"]))
    members = ",".join(f'"{name}":{text}' for name, (_, text) in fields.items())
    return {name: value for name, (value, _) in fields.items()}, f"{{{members}}}"


def number(text: str, kind: type = Decimal) -> tuple[object, str]:
    return kind(text), text


def test_avro_values_have_their_documented_json_and_stay_exact(servers: Servers) -> None:
    moment, nines = datetime(2026, 1, 31, 9, 30, tzinfo=UTC), "9" * 28 + "." + "9" * 10
    wide, uuid = {"precision": 38, "scale": 10}, "123e4567-e89b-12d3-a456-426614174000"
    fields = {
        "highest": ("long", number(str(2**63 - 1), int)),
        "lowest": ("long", number(str(-(2**63)), int)),
        "single": ("float", number("0.1", float)),
        "double": ("double", number("0.30000000000000004", float)),
        "infinite": ("double", (float("-inf"), '"-Infinity"')),
        "text": ("string", ('"\\\n\0é😀', r'"\"\\\n\u0000é😀"')),
        "blob": ("bytes", (b"\xfb\xff", '"+/8="')),
        "pair": ({"type": "fixed", "name": "Pair", "size": 2}, (b"\0\xff", '"AP8="')),
        "price": (logical("bytes", "decimal", precision=9, scale=2), number("12.30")),
        "cent": (logical("bytes", "decimal", precision=9, scale=2), number("-0.01")),
        "tiny": (logical("bytes", "decimal", **wide), number("0.0000000001")),
        "wide": (logical("bytes", "decimal", **wide), number(nines)),
        "negative": (logical("bytes", "decimal", **wide), number(f"-{nines}")),
        "whole": (logical("bytes", "decimal", precision=38, scale=0), number("9" * 38)),
        "fixed_wide": (logical("fixed", "decimal", **wide, size=16) | {"name": "Wide"}, number(f"-{nines}")),
        "fixed_small": ("Wide", number("-1.2800000000")),
        "day": (logical("int", "date"), (date(1969, 12, 31), '"1969-12-31"')),
        "time_ms": (logical("int", "time-millis"), (time(9, 30), '"09:30:00.000"')),
        "time_us": (logical("long", "time-micros"), (time(23, 59, 59, 999_999), '"23:59:59.999999"')),
        "at_ms": (logical("long", "timestamp-millis"), (moment, '"2026-01-31T09:30:00.000Z"')),
        "at_us": (logical("long", "timestamp-micros"), (-1, '"1969-12-31T23:59:59.999999Z"')),
        "local": (logical("long", "local-timestamp-millis"), (1, '"1970-01-01T00:00:00.001"')),
        "uuid": (logical("string", "uuid"), (UUID(uuid), f'"{uuid}"')),
        "state": ({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, ("PAID", '"PAID"')),
        "absent": (["null", "long"], (None, "null")),
        "present": (["null", logical("bytes", "decimal", **wide)], number(nines)),
        "list": ({"type": "array", "items": "long"}, ([2**53 + 1], "[9007199254740993]")),
        "map": ({"type": "map", "values": "boolean"}, ({"a": True}, '{"a":true}')),
    }
    schema = record("shop.Values", card="string", **{name: kind for name, (kind, _) in fields.items()})
    values_row = row(**{name: forms for name, (_, forms) in fields.items()})
    assert_exact_both_ways(servers, Avro(servers.url, schema), [values_row])


def test_an_avro_union_keeps_its_branch(servers: Servers) -> None:
    union = ["null", "int", "long", "string", "bytes", record("shop.Card", n="long"), record("shop.Cash", n="long")]
    codec = Avro(servers.url, record("shop.Payment", card="string", by=union))
    branches = [(None, "null"), (("bytes", b"abc"), '{"bytes":"YWJj"}')]
    for name, value in {"int": 5, "long": 5, "string": "YWJj", "shop.Card": {"n": 1}, "shop.Cash": {"n": 1}}.items():
        branches.append(((name, value), json.dumps({name: value})))
    rows = [row(by=branch) for branch in branches]
    # The deserializer hides the branch, but the bytes show it.
    assert assert_exact_both_ways(servers, codec, rows) == [codec.write(value) for value, _ in rows]


def test_avro_takes_the_other_documented_forms_and_refuses_a_value_that_would_change(servers: Servers) -> None:
    price, at = logical("bytes", "decimal", precision=4, scale=2), logical("long", "timestamp-millis")
    by = ["int", "long", record("shop.A", n="long"), record("shop.B", n="long")]
    schema = record("shop.Forms", price=price, at=at, by=by, note=["null", "string"])
    schema["fields"].append({"name": "count", "type": "int", "default": 7})
    codec, given = Avro(servers.url, schema), {"price": "1.5", "at": 1000, "by": 2**40}
    expected = codec.write(given | {"price": Decimal("1.50"), "note": None, "count": 7})
    changes = [{"price": 1.005}, {"price": 100}, {"at": "1970-01-01T00:00:00.0001Z"}, {"by": 2**63}, {"by": {"n": 1}}]
    changes += [{"count": 2**31}, {"count": 1.5}, {"unknown": 1}]
    records = [given, {"at": 1, "by": 1}, *(given | change for change in changes)]
    with Flow(servers, encode(subject=codec.subject), decode=()) as flow:
        assert flow.run(*map(json.dumps, records), failures=["schema_mismatch"] * (len(records) - 1)) == [[expected]]


def test_protobuf_values_have_their_documented_json_and_stay_exact(servers: Servers) -> None:
    body = """
        import "confluent/type/decimal.proto"; import "google/type/date.proto";
        import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
        enum State { NEW = 0; PAID = 1; }
        message Order {
          string card = 1; int64 lowest = 2; uint64 highest = 3; sfixed64 snake_case = 4; double double = 5;
          bytes blob = 6; State state = 7; int32 zero = 8; repeated sint64 list = 9; map<int64, string> names = 10;
          google.protobuf.Timestamp at = 11; google.protobuf.UInt64Value wrapped = 12; google.type.Date day = 13;
          confluent.type.Decimal price = 14; optional int32 set = 15; optional int32 unset = 16;
          oneof by { string name = 17; int32 code = 18; }
        }"""
    values_row = row(
        lowest=number(str(-(2**63)), int),
        highest=number(str(2**64 - 1), int),
        snake_case=number(str(2**63 - 1), int),
        double=number("0.30000000000000004", float),
        blob=(b"\xfb\xff", '"+/8="'),
        state=("PAID", '"PAID"'),
        zero=(0, "0"),
        list=([-(2**53) - 1], "[-9007199254740993]"),
        names=({2**53 + 1: "a"}, '{"9007199254740993":"a"}'),
        at=({"seconds": -1, "nanos": 999_999_999}, '"1969-12-31T23:59:59.999999999Z"'),
        wrapped=({"value": 2**64 - 1}, str(2**64 - 1)),
        day=({"year": 2026, "month": 1, "day": 31}, '{"year":2026,"month":1,"day":31}'),
        price=({"value": b"\xfb\xff", "precision": 4, "scale": 2}, '{"value":"+/8=","precision":4,"scale":2}'),
        set=(0, "0"),
        code=(0, "0"),
    )
    assert_exact_both_ways(servers, Protobuf(servers.url, body), [values_row])


def test_json_numbers_stay_exact(servers: Servers) -> None:
    integers = {name: {"type": "integer"} for name in ("lowest", "wide")}
    values_row = row(lowest=number(str(-(2**63)), int), wide=number("9" * 38, int), double=number("0.1", float))
    assert_exact_both_ways(servers, Json(servers.url, {"type": "object", "properties": integers}), [values_row])


def test_a_value_that_does_not_fit_fails_in_every_format(servers: Servers) -> None:
    misfits = [{"set": change, **encode(**AS_SOURCE)} for change in ({"extra": "1"}, {"id": "'one'"}, {"id": "1.5"})]
    with Flow(servers, *misfits) as flow:
        written = [codec.write(ORDER) for codec in orders(servers.url)]
        assert flow.run(*written, failures=["schema_mismatch"] * 9) == [[], [], []]


def test_damaged_records_become_dead_letters_with_their_bytes(servers: Servers) -> None:
    written = [codec.write(ORDER) for codec in orders(servers.url)]
    # In Protobuf, the extra bytes are a field that the schema lacks.
    damaged = [b'{"id":1}', b"\0\0", *(data[:-1] for data in written), *(data + b"\x78\x01" for data in written)]
    with Flow(servers, {}) as flow:
        (decoded,) = flow.run(*damaged, written[0], failures=["not_framed"] * 2 + ["invalid_data"] * 6)
        assert sorted(values(servers.kafka.read(flow.dead))) == sorted(damaged)
    assert [json.loads(value) for value in decoded] == [ORDER]


def reference(name: str, codec: Codec, example: object) -> list[SchemaReference]:
    codec.write(example)
    return [SchemaReference(name, codec.subject, 1)]


def priced_protobuf(url: str) -> Protobuf:
    return Protobuf(
        url,
        'import "money.proto"; message Order { string card = 1; Money total = 2; }',
        money='import "currency.proto"; message Money { int64 cents = 1; Currency currency = 2; }',
        currency="message Currency { string code = 1; }",
    )


PRICED = {"card": ORDER["card"], "total": {"cents": 5, "currency": {"code": "EUR"}}}


def test_references_are_followed_through_several_subjects(servers: Servers) -> None:
    url, total = servers.url, PRICED["total"]
    currency = reference("shop.Currency", Avro(url, record("shop.Currency", code="string")), total["currency"])
    money = Avro(url, record("shop.Money", cents="long", currency="shop.Currency"), references=currency)
    priced = record("shop.Priced", card="string", total="shop.Money")
    json_money = reference("money.json", Json(url, {"type": "object", "required": ["cents"]}), total)
    codecs = [
        Avro(url, priced, references=reference("shop.Money", money, total)),
        priced_protobuf(url),
        Json(url, {"type": "object", "properties": {"total": {"$ref": "money.json"}}}, references=json_money),
    ]
    steps = [{}, {"set": MASK, **encode(**AS_SOURCE)}, {"set": {"total": "{'euros': 1}"}, **encode(**AS_SOURCE)}]
    with Flow(servers, *steps) as flow:
        decoded, masked, _ = flow.run(*(codec.write(PRICED) for codec in codecs), failures=["schema_mismatch"] * 3)
    assert [json.loads(value) for value in decoded] == [PRICED] * 3
    for data, codec in zip(masked, codecs, strict=True):
        codec.assert_holds(data, PRICED | MASKED)


def test_a_registry_may_return_protobuf_schemas_as_descriptors(servers: Servers) -> None:
    with registry.mock() as mock, Flow(servers, {"set": MASK, **encode(**AS_SOURCE)}) as flow:
        flow.edit(registries={"main": {"url": mock.url}})
        codec = priced_protobuf(mock.url)
        ((data,),) = flow.run(codec.write(PRICED))
        codec.assert_holds(data, PRICED | MASKED)


def test_message_indexes_name_later_and_nested_protobuf_messages(servers: Servers) -> None:
    body = """
        message First { int32 other = 1; }
        message Second {
          int64 id = 3; string card = 4;
          message Unused {}
          message Inner { string card = 1; int64 id = 2; }
        }"""
    names = ("Second", "Second.Inner")
    codecs = [Protobuf(servers.url, body, message=name) for name in names]
    written = [codec.write(ORDER) for codec in codecs]
    chosen = [encode(subject=codecs[0].subject, message=f"shop.{name}") for name in names]
    with Flow(servers, {"set": MASK, **encode(**AS_SOURCE)}, *chosen) as flow:
        masked, *converted = flow.run(*written)
    for codec, data, (first, second) in zip(codecs, masked, converted, strict=True):
        codec.assert_holds(data, ORDER | MASKED)
        codec.assert_holds(first, ORDER)
        codec.assert_holds(second, ORDER)


@on("cluster")
def test_the_guide_masks_avro_orders(servers: Servers) -> None:
    total = logical("bytes", "decimal", precision=9, scale=2)
    codec = Avro(servers.url, record("shop.Order", id="long", card="string", total=total))
    order, file = ORDER | {"total": Decimal("12.30")}, guide_blocks("Avro, Protobuf and JSON Schema")["yaml"]
    if not servers.kafka.partitions("orders"):
        servers.kafka.topic(name="orders")
    servers.kafka.produce("orders", [{"value": codec.write(order)}])
    with Pipeline() as pipeline:
        file = file.replace("127.0.0.1:9092", servers.kafka.bootstrap).replace("http://127.0.0.1:8081", servers.url)
        pipeline.file.write_text(file + "admin: {listen: '127.0.0.1:0'}")
        pipeline.command("check", "--deny-warnings")
        instance = pipeline.start()
        until(lambda: instance.metric("records_delivered_total") == 2, "both deliveries")
        instance.stop()
        assert '{"id":9223372036854775807,"total":12.30}' in instance.home.output(instance.name)
    (data,) = values(servers.kafka.read("masked-orders"))
    codec.assert_holds(data, order | MASKED)


@on("cluster")
def test_the_guide_takes_an_avro_change_stream_into_a_cache_with_its_deletes(servers: Servers) -> None:
    node, big, prefix = servers.node, 2**53 + 1, "shop.public.customers"
    balance = logical("bytes", "decimal", precision=9, scale=2) | {"connect.version": 1}
    born = {"type": "int", "connect.name": "io.debezium.time.Date"}
    customer = record(f"{prefix}.Value", id="long", balance=["null", balance], born=born)
    envelope = record(f"{prefix}.Envelope", before=["null", customer], after=["null", "Value"], op="string")
    keys, events = Avro(servers.url, record(f"{prefix}.Key", id="long")), Avro(servers.url, envelope)

    def change(row_id: int, op: str, amount: str = "1.00") -> dict:
        state = {"id": row_id, "balance": Decimal(amount), "born": 7}
        event = {"before": state if op in "ud" else None, "after": None if op == "d" else state, "op": op}
        return {"key": keys.write({"id": row_id}), "value": events.write(event)}

    changes = [change(row_id, "r") for row_id in (1, 2, big - 1, big)]
    changes += [change(1, "u", "12.30"), change(2, "d"), change(big - 1, "d"), change(big - 1, "d") | {"value": None}]
    servers.kafka.produce(servers.kafka.topic(name=prefix), changes)
    node.run("cache", "create", "customers")
    file = guide_blocks("Change streams")["yaml"].replace("127.0.0.1:9092", servers.kafka.bootstrap)
    file = file.replace(".payload", "").replace("source:\n", "source:\n  decode: [key, value]\n")
    file += f"registries: {{main: {{url: '{servers.url}'}}}}\n"
    with Pipeline(node) as pipeline:
        pipeline.file.write_text(file + "admin: {listen: '127.0.0.1:0'}")
        pipeline.start()
        await_commit(pipeline, len(changes))
    assert sorted(node.run("cache", "ls-keys", "customers", "-o", "name").split()) == ["1", str(big)]
    assert_fields(node.run("cache", "get", "customers", "1"), '{"id":1,"balance":12.30,"born":7}')


def ahead_of_the_registry(url: str) -> tuple[Avro, bytes]:
    """A schema that is not registered yet, and `ORDER` with the id that it will get."""
    last, coming = (Avro(url, record(f"shop.Order{next(NAMES)}", id="long", card="string")) for _ in range(2))
    data = last.write(ORDER)
    return coming, (schema_id(data) + 1).to_bytes(5) + data[5:]


def test_an_unknown_id_is_never_skipped_and_its_letter_replays_once_the_schema_exists(servers: Servers) -> None:
    codec, data = ahead_of_the_registry(servers.url)
    with Flow(servers, {"on_error": "skip", "set": MASK, **encode(**AS_SOURCE)}) as flow:
        assert flow.run(data, failures=["unknown_schema"]) == [[]]
        assert "unknown_schema" in flow.command("dlq", "replay", "--all", code=1)
        assert codec.write(ORDER) == data
        flow.command("dlq", "replay", "--all")
        (replayed,) = values(servers.kafka.read(flow.copies[0]))
    codec.assert_holds(replayed, ORDER | MASKED)


def await_block(instance: Instance, code: str) -> None:
    until(lambda: code in json.dumps(instance.blocked()) and instance.metric("lane_blocked") == 1, code)


def test_a_partition_halted_by_an_unknown_id_goes_on_once_the_schema_exists(servers: Servers) -> None:
    known = orders(servers.url)[0].write(ORDER)
    codec, data = ahead_of_the_registry(servers.url)
    with Flow(servers, {"on_error": "halt", **encode(**AS_SOURCE)}) as flow:
        flow.produce(known, data, known)
        await_block(flow.start(), "unknown_schema")
        assert servers.kafka.passed(flow.name, flow.source)[0] <= 1
        assert codec.write(ORDER) == data
        assert values(*flow.finish()) == [known, data, known]


def test_skipping_an_unknown_id_leaves_other_destinations_their_dead_letters(servers: Servers) -> None:
    known = orders(servers.url)[0].write(ORDER)
    with Flow(servers, {"on_error": "halt", **encode(**AS_SOURCE)}, encode(**AS_SOURCE)) as flow:
        flow.produce(ahead_of_the_registry(servers.url)[1], known)
        instance = flow.start()
        await_block(instance, "unknown_schema")
        flow.command("skip", more=(servers.kafka.place(flow.source, 0, 0), "--admin", instance.admin))
        assert [values(copy) for copy in flow.finish("unknown_schema")] == [[known], [known]]


def test_a_replay_writes_nothing_while_the_registry_cannot_show_newer_records(servers: Servers) -> None:
    with registry.mock() as mock, Flow(servers, {}) as flow:
        old, new = Avro(mock.url, record("Old", id="long")), Avro(mock.url, record("New", id="long", note="string"))
        first, second = old.write({"id": 1}), new.write({"id": 1, "note": "newer"})
        steps = {"topic": servers.kafka.topic(1, **{"cleanup.policy": "compact"}), "key": "value.id"}
        flow.edit(registries={"main": {"url": mock.url, "on_outage": "fail"}}, destinations=[steps | {"value": "value.note"}])
        flow.run(first, second, failures=["no_such_key"])
        flow.edit(destinations=[steps])
        mock.failing_ids.add(schema_id(second))
        assert "registry_unavailable" in flow.command("dlq", "replay", "--all", code=1)
        assert values(servers.kafka.read(steps["topic"])) == [b'"newer"']


def test_a_registry_with_tls_needs_the_right_certificates(servers: Servers) -> None:
    with registry.mock() as mock, Flow(servers, encode(**AS_SOURCE)) as flow:
        data = orders(mock.url)[0].write(ORDER)
        mock.require_tls(flow.directory)
        tls = {"ca_file": "cert.pem", "cert_file": "cert.pem", "key_file": "key.pem"}
        for keys in (["ca_file"], ["cert_file", "key_file"]):
            flow.edit(registries={"main": {"url": mock.url, "tls": {key: tls[key] for key in keys}}})
            assert "registry_unavailable" in flow.command("check", "--connect", code=1)
        flow.edit(registries={"main": {"url": mock.url, "tls": tls}})
        flow.command("check", "--connect")
        assert flow.run(data) == [[data]]


def test_the_guides_forms_for_protobuf_deletes_and_events_without_a_key_work(servers: Servers) -> None:
    codec = Protobuf(servers.url, "message Event { Row after = 1; string op = 2; } message Row { int64 id = 1; }", message="Event")
    steps = {"filter": "key != null", "value": "value.?after.orValue(null)", "null_value": "tombstone"}
    created, deleted = codec.write({"op": "c", "after": {"id": ORDER["id"]}}), codec.write({"op": "d"})
    with Flow(servers, steps) as flow:
        found = flow.run({"key": "k", "value": created}, {"key": "k", "value": deleted}, codec.write({"op": "t"}))
    assert found == [[b'{"id":%d}' % ORDER["id"], None]]


def test_a_registry_outage_is_waited_out(servers: Servers) -> None:
    with registry.mock(PROTO_TEXTS) as mock, Flow(servers, encode(**AS_SOURCE)) as flow:
        flow.edit(registries={"main": {"url": mock.url}})
        written = [codec.write(ORDER | {"id": n}) for codec in orders(mock.url) for n in range(20)]
        mock.is_down = True
        flow.produce(*written)
        instance = flow.start()
        await_block(instance, "registry_unavailable")
        until(lambda: instance.metric("retries_total") > 3, "more retries than `retry.attempts`")
        assert servers.kafka.passed(flow.name, flow.source) == [0]
        mock.is_down = False
        assert values(*flow.finish()) == written
        until(lambda: instance.metric("lane_blocked") == 0, "the end of the block")


def test_on_outage_fail_makes_dead_letters_of_records_whose_schema_is_not_cached(servers: Servers) -> None:
    with registry.mock(PROTO_TEXTS) as mock, Flow(servers, {"on_error": "skip", **encode(**AS_SOURCE)}) as flow:
        flow.edit(registries={"main": {"url": mock.url, "on_outage": "fail"}})
        cached, *others = (codec.write(ORDER) for codec in orders(mock.url))
        flow.run(cached)
        mock.is_down = True
        flow.produce(*others, cached)
        assert values(*flow.finish(*["registry_unavailable"] * 2)) == [cached, cached]
        mock.is_down = False
        flow.command("dlq", "replay", "--all")
        assert sorted(values(servers.kafka.read(flow.copies[0]))) == sorted([cached, cached, *others])


def test_a_wrong_password_blocks_until_its_file_is_corrected_and_is_never_shown(servers: Servers) -> None:
    with registry.mock() as mock, Flow(servers, {}) as flow:
        flow.edit(registries={"main": {"url": mock.url, "username": "ada", "password_file": "password"}})
        flow.produce(orders(mock.url)[0].write(ORDER))
        mock.require_password("ada", "right-secret")
        (flow.directory / "password").write_text("wrong-secret\n")
        shown = flow.command("check", "--connect", code=1)
        instance = flow.start()
        await_block(instance, "registry_unavailable")
        shown += instance.get("status") + flow.command("status")
        (flow.directory / "password").write_text("right-secret\n")
        assert [json.loads(value) for value in values(*flow.finish())] == [ORDER]
        shown += instance.log()
    for password in ("wrong-secret", "right-secret"):
        assert password not in shown and base64.b64encode(f"ada:{password}".encode()).decode() not in shown


def test_a_token_file_logs_in(servers: Servers) -> None:
    with registry.mock() as mock, Flow(servers, encode(**AS_SOURCE)) as flow:
        flow.edit(registries={"main": {"url": mock.url, "token_file": "token"}})
        data, mock.authorization = orders(mock.url)[0].write(ORDER), "Bearer secret"
        (flow.directory / "token").write_text("secret\n")
        assert flow.run(data) == [[data]]


def test_effectively_once_converts_avro_to_protobuf_on_three_brokers_across_a_kill(servers: Servers) -> None:
    avro, protobuf, _ = orders(servers.url)
    protobuf.write(ORDER)
    records = [{"key": str(n), "value": avro.write(ORDER | {"id": n})} for n in range(300)]
    kafka = servers.kafka
    source, copy = kafka.topic(), kafka.topic()
    file = {
        "delivery": "effectively_once",
        "registries": {"main": {"url": servers.url}},
        "source": {"stream": source, "decode": ["value"], "session_timeout": "6s"},
        "destinations": [{"stream": copy, "set": MASK, **encode(subject=protobuf.subject)}],
    }
    with Pipeline(servers.node, commit_interval="1h", **file) as pipeline:
        kafka.produce(source, records[:150])
        first = pipeline.start()
        until(lambda: first.metric("records_delivered_total") > 0, "the first records")
        first.kill()
        kafka.produce(source, records[150:])
        pipeline.edit(commit_interval="200ms")
        pipeline.start()
        until(lambda: len(kafka.read(copy)) >= len(records), "every record")
    found = sorted(kafka.read(copy), key=lambda one: int(one.key()))
    assert len(found) == len(records)
    for n, data in enumerate(values(found)):
        protobuf.assert_holds(data, {"id": n} | MASKED)
