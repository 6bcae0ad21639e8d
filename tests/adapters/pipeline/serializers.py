"""confluent-kafka's Avro, Protobuf and JSON serializers behind one interface."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Sequence

from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.confluent.type import decimal_pb2
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import timestamp_pb2, wrappers_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from google.type import date_pb2
from grpc_tools import protoc

from adapters.pipeline.instances import NAMES
from rig.processes import scratch

# The text of each compiled Protobuf file, by the descriptor that the serializer registers for it.
PROTO_TEXTS: dict[str, str] = {}


class Codec:
    """Writes and reads one schema. The first write registers it under `subject`."""

    kind: str
    file: str
    serialize: Callable
    deserialize: Callable

    def __init__(self, url: str, text: str, subject: str) -> None:
        self.client, self.text = SchemaRegistryClient({"url": url}), text
        self.subject = subject or f"subject{next(NAMES)}"
        self.settings = {"subject.name.strategy": lambda *_: self.subject}

    def write(self, value: object) -> bytes:
        return self.serialize(value, SerializationContext("topic", "value"))

    def read(self, data: bytes) -> object:
        return self.deserialize(data, SerializationContext("topic", "value"))

    def assert_holds(self, data: bytes, value: object, expected_id: int = 0) -> None:
        """Asserts that a consumer reads the same from `data` as from what the serializer writes for `value`."""
        written = self.write(value)
        assert schema_id(data) == (expected_id or schema_id(written)), (data, written)
        assert self.read(data) == self.read(written), (self.read(data), self.read(written))


class Avro(Codec):
    kind, file = "AVRO", "schema.avsc"

    def __init__(self, url: str, schema: object, subject: str = "", references: Sequence[SchemaReference] = ()) -> None:
        super().__init__(url, json.dumps(schema), subject)
        self.serialize = AvroSerializer(self.client, Schema(self.text, self.kind, [*references]), conf=self.settings)
        self.deserialize = AvroDeserializer(self.client, conf=self.settings)


class Json(Codec):
    kind, file = "JSON", "schema.json"

    def __init__(self, url: str, schema: dict, subject: str = "", references: Sequence[SchemaReference] = ()) -> None:
        super().__init__(url, json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", **schema}), subject)
        self.serialize = JSONSerializer(Schema(self.text, self.kind, [*references]), self.client, conf=self.settings)
        self.deserialize = JSONDeserializer(None, schema_registry_client=self.client, conf=self.settings)


class Protobuf(Codec):
    kind, file = "PROTOBUF", "schema.proto"

    def __init__(self, url: str, body: str, subject: str = "", message: str = "Order", **imports: str) -> None:
        """`body` and `imports` are the definitions of files in the package `shop`."""
        bodies = {"schema": body, **imports}
        files = {f"{name}.proto": f'syntax = "proto3";\npackage shop;\n{text}\n' for name, text in bodies.items()}
        super().__init__(url, files[self.file], subject)
        message_class = GetMessageClass(compile_protos(files).FindMessageTypeByName(f"shop.{message}"))
        serializer = ProtobufSerializer(message_class, self.client, self.settings)
        self.serialize = lambda value, context: serializer(message_class(**value), context)
        self.deserialize = ProtobufDeserializer(message_class, self.settings)

    def assert_holds(self, data: bytes, value: object, expected_id: int = 0) -> None:
        message_indexes = self.write({})[5:]
        assert data[5:].startswith(message_indexes), (data, message_indexes)
        super().assert_holds(data, value, expected_id)


def record(name: str, /, **types: object) -> dict:
    """The Avro schema of a record."""
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in types.items()]}


def schema_id(data: bytes) -> int:
    assert data[0] == 0, data
    return int.from_bytes(data[1:5])


def compile_protos(files: dict[str, str]) -> DescriptorPool:
    """Each call has its own pool, so versions of one message can exist side by side."""
    known, pool = FileDescriptorSet(), DescriptorPool()
    for module in (timestamp_pb2, wrappers_pb2, date_pb2, decimal_pb2):
        module.DESCRIPTOR.CopyToProto(known.file.add())
    with scratch() as directory:
        (directory / "in").write_bytes(known.SerializeToString())
        for name, text in files.items():
            (directory / name).write_text(text)
        sets = [f"--descriptor_set_in={directory}/in", f"--descriptor_set_out={directory}/out", "--include_imports"]
        assert protoc.main(["protoc", f"-I{directory}", *sets, *files]) == 0
        for file in FileDescriptorSet.FromString((directory / "out").read_bytes()).file:
            pool.Add(file)
    for name, text in files.items():
        PROTO_TEXTS[base64.b64encode(pool.FindFileByName(name).serialized_pb).decode()] = text
    return pool
