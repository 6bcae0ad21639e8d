"""Each setting of a stream or a cache is obeyed or refused in every interface, unless it changes no result.

The interfaces list their own settings, so a new one fails here until it has a row.
"""

import functools
import operator
import re
from dataclasses import dataclass

import pytest

from rig.api import Refused, stream_of
from rig.processes import ROOT
from rig.settings import assert_test_exists

pytestmark = pytest.mark.quick


@dataclass
class Field:
    """A field of the HTTP API. It has either a `test` of its effect, or a `reason` why it changes no result."""

    test: str = ""
    reason: str = ""


NAME = Field(reason="it is a name")
COPIES = Field("cluster/test_quorum.py::test_every_request_that_waits_in_vain_for_a_majority_gets_quorum_timeout")
FIELDS = {
    "cache": NAME,
    "cleanup": Field("e2e/tests/compaction.rs::compaction_keeps_each_keys_newest_record_at_its_offset_across_kills"),
    "consistency": Field(reason="Felix exceeds `Leader`: at either level, a write waits for a majority"),
    "delivery": Field(reason="upstream's API requires it; `AtMostOnce` is refused for a stream that can have groups"),
    "display_name": NAME,
    "durable": Field("e2e/tests/failover.rs::an_in_memory_stream_restarts_empty_on_another_broker"),
    "grow_shards_to": Field(
        "adapters/kafka/test_topics.py::test_added_partitions_take_records_and_old_ones_keep_theirs"
    ),
    "history": Field("cluster/test_history.py::test_a_new_replica_copies_only_the_local_part"),
    "kafka_configs": Field("adapters/kafka/test_every_setting.py"),
    "kind": Field(reason="every stream can be read as a stream and as a queue"),
    "local_retention": Field(
        "cluster/test_history.py::test_the_local_size_limit_frees_the_disk_long_before_the_local_age"
    ),
    "max_record_bytes": Field(
        "e2e/tests/publishing.rs::a_payload_over_the_limit_is_refused_and_nothing_of_its_batch_is_written"
    ),
    "memory_bytes": Field("e2e/tests/caches.rs::an_in_memory_cache_evicts_at_its_limit_and_watchers_see_the_evictions"),
    "overflow": Field("e2e/tests/slow_reader.rs::an_in_memory_stream_with_drop_old_reports_how_many_records_were_lost"),
    "queue": Field("cluster/test_queue_retention.py::test_finished_jobs_leave_every_disk_after_keep"),
    "region": Field(reason="any other than the cluster's own is refused"),
    "replication_factor": COPIES,
    "retention": Field("e2e/tests/retention.rs::lowered_bounds_free_the_disk_whatever_the_timestamps_and_commits"),
    "retention_covers_commits": Field("../broker/core/engine/tests/groups/retained.rs"),
    "routing": Field("adapters/kafka/test_keys.py"),
    "shards": Field("clients/published/test_streams.py::test_keys_choose_the_shards_that_the_protocol_says"),
    "spread_keyless": Field(
        "e2e/tests/spreading.rs::records_without_a_key_use_every_shard_once_the_stream_spreads_them"
    ),
    "stream": NAME,
    "sync": Field("cluster/test_power.py"),
    "timestamps": Field("e2e/tests/raw.rs::a_stream_may_give_records_the_time_of_their_append"),
}

IN_MEMORY = "--durable=false"
# Each flag of felixctl: its value, and the field and value that the record then has. The value is not the default.
FLAGS = {
    "cleanup": ("compact", "cleanup", "compact"),
    "consistency": ("quorum", "consistency", "Quorum"),
    "delivery": ("at-most-once", "delivery", "AtMostOnce"),
    "display-name": ("Shown", "display_name", "Shown"),
    "durable": ("false", "durable", False),
    "max-record-size": ("2KiB", "max_record_bytes", 2048),
    "memory-size": ("1MiB", "memory_bytes", 2**20),
    "overflow": ("block", "overflow", "block"),
    "region": ("local", "region", "local"),
    "replication": ("2", "replication_factor", 2),
    "retention-age": ("1h", "retention.max_age_seconds", 3600),
    "retention-size": ("1MiB", "retention.max_size_bytes", 2**20),
    "routing": ("jump_hash", "routing", "jump_hash"),
    "shards": ("2", "shards", 2),
    "spread-keyless": ("true", "spread_keyless", True),
    "sync": ("none", "sync", "none"),
    "timestamps": ("append", "timestamps", "append"),
}
ONLY_IN_MEMORY = {"delivery", "memory-size"}
# These need a history store or a release's data. The tests of their fields use them.
FLAGS_TESTED_ELSEWHERE = {"history", "local-retention", "local-retention-size", "retention-covers-commits"}
# Where the client packages and the console declare their settings: a file, the declarations, and a name in one.
DECLARATIONS = [
    ("clients/rust/src/catalogue/settings.rs", r"(?s).*", r"pub fn (\w+)\(self, "),
    ("clients/python/felix/_catalogue.py", r"(?s)def create_\w+\(.*?->", r"(\w+): .* = None"),
    ("clients/node/lib/catalogue.ts", r"(?s)interface \w*Settings .*?\n}", r"readonly (\w+)\?"),
    ("gateway/console/src/types.ts", r"(?s)type \w+SettingsChange = .*?\n}", r"(\w+)\?:"),
]
# The field behind each name that differs from it.
ALIASES = {
    "compact": "cleanup",
    "max_record_size": "max_record_bytes",
    "replication": "replication_factor",
    **dict.fromkeys(["retention_age", "retention_bytes", "retention_ms", "retention_size"], "retention"),
}
QUEUE = {"queue": {"group": "workers", "keep_ms": 1000, "removes_finished": True}}
# Brokers would not obey the last setting of each.
CONTRADICTIONS = [
    ("stream", {"durable": False}, {"replication_factor": 2}),
    ("stream", {"durable": False}, {"sync": "on_commit"}),
    ("stream", {"durable": False}, {"cleanup": "compact"}),
    ("stream", {"durable": False}, QUEUE),
    ("stream", QUEUE, {"cleanup": "compact"}),
    ("stream", {}, {"region": "eu-west"}),
    ("stream", {}, {"delivery": "AtMostOnce"}),
    ("stream", {"durable": False, "delivery": "AtMostOnce"}, {"durable": True}),
    ("cache", {"durable": False}, {"replication_factor": 2}),
    ("cache", {"durable": False}, {"sync": "on_commit"}),
    ("cache", {}, {"memory_bytes": 2**20}),
]


def test_every_field_of_the_http_api_has_a_test_of_its_effect_or_a_reason(shared):
    schemas = shared.request("GET", "/v1/openapi.json")["components"]["schemas"]
    bodies = "StreamSpec", "StreamPatch", "CacheSpec", "CachePatch"
    assert {name for body in bodies for name in schemas[body]["properties"]} == set(FIELDS)
    for field in FIELDS.values():
        if not field.reason:
            assert_test_exists(field.test)


@pytest.mark.parametrize(("file", "declaration", "name"), DECLARATIONS, ids=[row[0] for row in DECLARATIONS])
def test_every_setting_of_a_client_package_and_the_console_is_such_a_field(file, declaration, name):
    declared = re.findall(name, "\n".join(re.findall(declaration, (ROOT / file).read_text())))
    names = {re.sub("([A-Z])", r"_\1", one).lower() for one in declared}
    assert names and {ALIASES.get(one, one) for one in names} <= set(FIELDS)


@pytest.mark.parametrize("verb", ["create", "set"])
@pytest.mark.parametrize("kind", ["stream", "cache"])
def test_every_flag_of_felixctl_reaches_its_field(shared, kind, verb):
    def flags_of(*command: str) -> set[str]:
        return set(re.findall(r"^ +(?:-\w, )?--([\w-]+)", shared.run(*command, "--help"), re.MULTILINE))

    flags = flags_of(kind, verb) - flags_of(kind, "rm") - FLAGS_TESTED_ELSEWHERE
    assert flags and flags <= set(FLAGS)
    for flag in flags - ({"replication"} if shared.copies == 1 else set()):
        value, field, expected = FLAGS[flag]
        is_durable = flag not in ONLY_IN_MEMORY
        if verb == "create":
            options = [IN_MEMORY] * (not is_durable) + ["--replication=1"] * (flag != "replication")
        else:
            create = shared.create_stream if kind == "stream" else shared.create_cache
            create(name=flag, durable=is_durable, replication_factor=1, consistency="Leader")
            options = ["--yes"] * ("yes" in flags_of(kind, verb))
        shared.run(kind, verb, flag, f"--{flag}={value}", *options)
        record = shared.request("GET", f"{shared.path()}/{kind}s/{flag}")
        assert functools.reduce(operator.getitem, field.split("."), record) == expected, flag


@pytest.mark.parametrize(("kind", "base", "setting"), CONTRADICTIONS, ids=str)
def test_a_setting_that_would_not_be_obeyed_is_refused_on_every_route(shared, kind, base, setting):
    def body(name: str, settings: dict) -> dict:
        return stream_of(name, settings) if kind == "stream" else {"cache": name, **settings}

    new = body("new", base | setting)
    shared.request("POST", f"{shared.path()}/{kind}s", body("old", base))
    for method, route, request in [
        ("POST", f"{kind}s", new),
        ("POST", "resources", {f"{kind}s": [new]}),
        ("PUT", "templates/rooms", {"prefix": "room-", f"{kind}s": [new]}),
        ("PATCH", f"{kind}s/old", setting),
    ]:
        with pytest.raises(Refused, match=": 400 "):
            shared.request(method, f"{shared.path()}/{route}", request)


def test_a_change_of_overflow_that_brokers_would_ignore_is_refused(shared):
    route = f"{shared.path()}/streams/{shared.create_stream(durable=False)}"
    with pytest.raises(Refused, match=": 400 "):
        shared.request("PATCH", route, {"overflow": "block"})
    assert shared.request("PATCH", route, {"overflow": "drop_new"})["overflow"] == "drop_new"


def test_felixctl_refuses_at_most_once_where_jobs_are_retried(shared):
    stream = shared.create_stream()
    for command in ("create", "new"), ("set", stream):
        assert shared.attempt("stream", *command, "--delivery", "at-most-once").returncode == 2
