"""One log, whatever writes or reads it: kcat, felixctl, the published Python client and Kafka's DumpLogSegments."""

from __future__ import annotations

import json
import subprocess

import felix

from adapters.kafka.clients import rows
from rig.kafka import jvm


def kcat(node, *arguments: str, data: bytes = b"") -> bytes:
    command = ["kcat", "-b", node.kafka_bootstrap, "-m", "30", *arguments]
    done = subprocess.run(command, input=data, capture_output=True, timeout=90)
    assert done.returncode == 0, (command, done.stderr)
    return done.stdout


def read_with_kcat(node, topic: str) -> list[dict]:
    lines = kcat(node, "-C", "-t", topic, "-e", "-q", "-o", "beginning", "-J").splitlines()
    return [json.loads(line) for line in lines]


def client_of(node) -> felix.Client:
    return felix.Client(
        node.addresses, tenant_id=node.tenant, token=node.token, server_name=node.server_name, ca_file=node.ca_file
    )


def test_what_kcat_publishes_is_read_by_felixctl_with_key_headers_and_time(shared):
    stream = shared.create_stream()
    topic = shared.topic(stream)
    kcat(shared, "-P", "-t", topic, "-K", ":", "-H", "h=a", "-H", "h=b", data=b"key:value")
    (theirs,) = read_with_kcat(shared, topic)
    line = shared.run("sub", stream, "--from", "earliest", "--count", "1", "-f", "%o|%k|%v|%h|%d\\n")
    assert line == f"{theirs['offset']}|key|value|h=a,h=b|{theirs['ts']}\n", line


def test_what_felixctl_publishes_is_read_by_kcat_with_key_headers_and_time(shared):
    stream = shared.create_stream()
    topic = shared.topic(stream)
    shared.run("pub", stream, "value", "-k", "key", "-H", "h=a", "-H", "g=b")
    line = shared.run("sub", stream, "--from", "earliest", "--count", "1", "-f", "%d\\n")
    (found,) = read_with_kcat(shared, topic)
    assert (found["key"], found["payload"], found["headers"]) == ("key", "value", ["h", "a", "g", "b"]), found
    assert found["ts"] == int(line) and [found["offset"]] == rows.offsets(shared, topic), found


def test_the_published_python_client_reads_what_kcat_compresses_at_the_same_offsets(shared):
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        stream = shared.create_stream()
        topic = shared.topic(stream)
        values = [f"{codec} {number} ".encode() * 20 for number in range(20)]
        kcat(shared, "-P", "-t", topic, "-z", codec, data=b"\n".join(values))
        with client_of(shared) as client:
            with client.subscribe(shared.tenant, shared.namespace, stream, start="earliest") as reader:
                events = [reader.next_event(timeout=30) for _ in values]
            assert [one.payload for one in events] == values, codec
            assert [one.offset for one in events] == rows.offsets(shared, topic), codec


def test_kcat_reads_what_the_published_python_client_publishes_at_the_same_offsets(shared):
    stream = shared.create_stream()
    topic = shared.topic(stream)
    values = [f"value {number}" for number in range(5)]
    with client_of(shared) as client:
        offsets = [client.publish(shared.tenant, shared.namespace, stream, value.encode()) for value in values]
    found = read_with_kcat(shared, topic)
    assert [one["payload"] for one in found] == values
    assert [one["offset"] for one in found] == offsets


def test_kafkas_own_tool_reads_the_segments_that_clients_filled_compressed(shared):
    stream = shared.create_stream()
    topic = shared.topic(stream)
    codecs = ("none", "gzip", "snappy", "lz4", "zstd")
    for codec in codecs:
        values = b"\n".join(f"{codec} {number}".encode() * 30 for number in range(20))
        kcat(shared, "-P", "-t", topic, "-z", codec, data=values)
    # Followers may still be writing, so the longest copy is the complete one.
    copies = [file for broker in shared.brokers.values() for file in broker.segments(stream)]
    log = max(copies, key=lambda file: len(file.read_bytes().rstrip(b"\0")))
    said = jvm.tool(f"{jvm.TOOLS}.DumpLogSegments", "--deep-iteration", "--print-data-log", "--files", str(log))
    lines = said.splitlines()
    batches = [line for line in lines if line.startswith("baseOffset: ")]
    found = [line.split("compresscodec: ")[1].split(" ")[0] for line in batches]
    assert set(found) == set(codecs) and all("isvalid: true" in line for line in batches), said
    payloads = [line.split("payload: ")[1] for line in lines if line.startswith("| offset: ") and "payload: " in line]
    assert payloads == [f"{codec} {number}" * 30 for codec in codecs for number in range(20)], said
