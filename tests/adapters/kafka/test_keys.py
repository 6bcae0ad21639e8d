"""Native and Kafka clients put a key in the same partition of a new stream."""

import json

import felix
import pytest
from kafka.partitioner.default import murmur2

from adapters.kafka.test_interop import client_of, kcat

SHARDS = 4
KEYS = [f"customer-{number}" for number in range(40)]
# Where Kafka's Java client puts each key.
PARTITIONS = {key: (murmur2(key.encode()) & 0x7FFF_FFFF) % SHARDS for key in KEYS}


def shards_of(cluster, stream):
    """The pairs of a key and a shard that holds it."""
    records = map(json.loads, cluster.run("read", stream, "--json").splitlines())
    return {(one["key"], one["shard"]) for one in records}


@pytest.mark.parametrize("way", ["felixctl", "room"])
def test_a_key_has_one_partition_whichever_client_writes_it(shared, way):
    stream = "room-one-edits"
    if way == "room":
        file = shared.home / f"{shared.namespace}.json"
        file.write_text(json.dumps({"prefix": "room-", "streams": [{"stream": "edits", "shards": SHARDS}]}))
        shared.run("namespace", "template", "set", "rooms", "--file", file)
        shared.run("namespace", "template", "open", "rooms", "one")
    else:
        shared.run("stream", "create", stream, "--shards", SHARDS)
    shared.run("pub", stream, "--ndjson", stdin="\n".join(json.dumps({"key": key, "value": "native"}) for key in KEYS))
    lines = "\n".join(f"{key}:kafka" for key in KEYS).encode()
    kcat(shared, "-P", "-t", shared.topic(stream), "-K:", "-Xpartitioner=murmur2_random", data=lines)
    assert shards_of(shared, stream) == set(PARTITIONS.items())


def test_the_upstream_api_defaults_to_modulo_and_such_a_stream_can_be_created_again(shared):
    stream = shared.create_stream(shards=SHARDS)
    assert shared.json("stream", "create", stream, "--shards", SHARDS)["routing"] == "modulo"


@pytest.mark.parametrize("shards", [1, SHARDS])
def test_the_upstream_client_publishes_subscribes_and_consumes_with_murmur2(shared, shards):
    at = (shared.tenant, shared.namespace, shared.create_stream(shards=shards, routing="murmur2"))
    expected = {key: partition % shards for key, partition in PARTITIONS.items()}
    with client_of(shared) as client, client.subscribe_sharded(*at, start="earliest") as reader:
        for key in KEYS:
            client.publish(*at, key.encode(), key=key.encode())
        records = [reader.next_event(timeout=30) for _ in KEYS]
        assert all(isinstance(one, felix.ShardRecord) for one in records), records
        assert {one.event.payload.decode(): one.shard for one in records} == expected
        consumed = {}
        for shard in range(shards):
            for job in client.group_poll(*at, shard, "workers", max_records=len(KEYS), wait=30.0):
                consumed[job.payload.decode()] = shard
                client.group_ack(*at, shard, "workers", job.offset)
        assert consumed == expected
        for key in KEYS[:8]:
            changes = [felix.CommitOp.publish(at[2], b"paid"), felix.CommitOp.put(at[2], "state", b"paid")]
            client.commit(*at[:2], key.encode(), changes)
            assert client.state_get(*at, key.encode(), "state").value == b"paid"
