"""Webhooks, counters and files as destinations, and the rights on an instance's admin address."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import re
import subprocess
import time
import urllib.request

from standardwebhooks import Webhook

from adapters.pipeline.instances import PROGRAM, SECONDS, Pipeline, kafka_of, relay, webhook
from rig.cluster import Cluster
from rig.processes import ROOT, scratch
from rig.waiting import until

STDIN = {"file": "-"}


def hook(url: str, **more: object) -> dict:
    return {"url": url, "allow_private": True, **more}


def feed(pipeline: Pipeline, lines: str, code: int = 0) -> str:
    """Runs a pipeline on this standard input, and gives its log."""
    command = [PROGRAM, "run", pipeline.file]
    done = subprocess.run(command, env=pipeline.environment, input=lines, capture_output=True, text=True, timeout=30)
    assert done.returncode == code, done
    return done.stderr


def ids(requests: list) -> list[str]:
    return [headers["webhook-id"] for headers, _, _ in requests]


def test_two_destinations_and_two_runs_give_each_event_its_own_id() -> None:
    with webhook(lambda _: 200) as (url, requests):
        both = [hook(url, name="whole"), hook(url, name="part", value="value.n")]
        with Pipeline(source=STDIN, destinations=both) as pipeline:
            for line in ('{"n":1}', '{"n":2}', '{"n":2}'):
                feed(pipeline, line)
    assert len(set(ids(requests))) == len(requests) == 6


def test_a_retry_and_a_replay_keep_the_id_and_a_second_run_keeps_its_own_dead_letter() -> None:
    statuses = [500, 400, 200, 400]
    with (
        webhook(lambda _: statuses.pop(0)) as (url, requests),
        Pipeline(source=STDIN, destinations=[hook(url)], dead_letters={"file": "dead"}) as pipeline,
    ):
        feed(pipeline, "1")
        pipeline.command("dlq", "replay", "--all")
        assert len(set(ids(requests))) == 1
        feed(pipeline, "1")
        assert "http_400" in pipeline.command("dlq", "ls")


def test_a_record_keeps_its_id_after_a_kill_even_if_its_body_holds_the_time(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source = kafka.topic(1)
    kafka.produce(source, [{"value": "{}"}])
    with webhook(lambda _: 200) as (url, requests):
        both = [hook(url, name="plain"), hook(url, name="timed", set={"at": "now()"})]
        with Pipeline(shared, destinations=both, commit_interval="1h") as pipeline:
            for count in (2, 4):
                # A new group reads the record again, without waiting for the killed member's session.
                pipeline.edit(source={"stream": source, "group": f"{source}-{count}"})
                instance = pipeline.start()
                until(lambda count=count: len(requests) == count)
                instance.kill()
    assert len(set(ids(requests[:2]))) == 2
    assert set(ids(requests[:2])) == set(ids(requests[2:]))


def test_a_counter_counts_every_run_from_standard_input_and_a_changed_file(shared: Cluster) -> None:
    cache = shared.create_cache()
    with Pipeline(shared, source=STDIN, destinations=[{"counter": cache, "key": "'sum'"}]) as pipeline:
        feed(pipeline, "1")
        feed(pipeline, "1")
        pipeline.edit(source={"file": "in"})
        for text in ("10", "100", "100"):
            (pipeline.directory / "in").write_text(text)
            feed(pipeline, "")
    assert shared.run("counter", "get", cache, "sum").strip() == "112"


def test_the_headers_of_the_file_are_sent_and_those_of_the_source_are_not() -> None:
    headers = {"X-Tenant": "value.tenant", "Content-Type": "'text/plain'", "webhook-id": "value.id"}
    line = {"json": {"tenant": "acme", "id": "order-7"}, "headers": [["internal", "private"]]}
    with (
        webhook(lambda _: 200) as (url, requests),
        Pipeline(source=STDIN | {"format": "records"}, destinations=[hook(url, headers=headers)]) as pipeline,
    ):
        feed(pipeline, json.dumps(line))
        line["json"]["tenant"] = "two\nlines"
        assert "invalid_header" in feed(pipeline, json.dumps(line), code=1)
    ((sent, _, _),) = requests
    assert (sent["x-tenant"], sent["content-type"], sent["webhook-id"]) == ("acme", "text/plain", "order-7")
    assert "internal" not in sent


def test_secret_headers_come_from_a_file_or_a_variable_and_are_never_shown() -> None:
    secrets = {"Authorization": {"file": "token", "prefix": "Bearer "}, "X-Key": {"env": "HOOK_KEY"}}
    with (
        webhook(lambda _: 200) as (url, requests),
        Pipeline(source=STDIN, destinations=[hook(url, secret_headers=secrets)]) as pipeline,
    ):
        (pipeline.directory / "token").write_bytes(b"\xef\xbb\xbfhidden-1\r\n")
        assert "HOOK_KEY" in feed(pipeline, "{}", code=1)
        pipeline.environment["HOOK_KEY"] = "hidden-2"
        assert "hidden" not in feed(pipeline, "{}") + pipeline.command("explain", more=("{}",))
    ((sent, _, _),) = requests
    assert (sent["authorization"], sent["x-key"]) == ("Bearer hidden-1", "hidden-2")


def test_the_standard_library_verifies_each_of_two_keys_and_a_plain_secret_is_warned_of() -> None:
    keys = ["whsec_" + base64.b64encode(b"a" * 24).decode(), "whsec_" + base64.b64encode(b"b" * 32).decode().strip("=")]
    with (
        webhook(lambda _: 200) as (url, requests),
        Pipeline(source=STDIN, destinations=[hook(url, secret_file="secret")]) as pipeline,
    ):
        (pipeline.directory / "secret").write_text("\r\n".join(keys) + "\r\n")
        assert "whsec_" not in feed(pipeline, "{}")
        (pipeline.directory / "secret").write_text("plain words\n")
        assert "will not verify" in feed(pipeline, "{}")
    advised = "whsec_" + base64.b64encode(b"plain words").decode()
    for key, (headers, body, _status) in zip([*keys, advised], [requests[0], *requests], strict=True):
        assert Webhook(key).verify(body, headers) == {}


def test_no_request_is_sent_before_retry_after_has_passed() -> None:
    times = []

    def answer(_: bytes) -> int:
        times.append(time.monotonic())
        return 429 if len(times) == 1 else 200

    with (
        webhook(answer, {"Retry-After": "2"}) as (url, _requests),
        Pipeline(source=STDIN, destinations=[hook(url)]) as pipeline,
    ):
        assert "pause of 2 s" in feed(pipeline, "1")
    first, second = times
    # A busy machine can only make this longer.
    assert second - first >= 2


def test_a_webhook_that_is_gone_halts_and_gets_no_more_requests(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source = kafka.topic(1)
    kafka.produce(source, [{"value": "1"}])
    with webhook(lambda _: 410) as (url, requests):
        file = {"destinations": [hook(url, on_error="skip")], "retry": {"backoff": "1ms"}}
        with Pipeline(shared, source={"stream": source}, **file) as pipeline:
            instance = pipeline.start()
            until(lambda: instance.metric("errors_total") > 5)
            until(lambda: [blocked["code"] for blocked in instance.blocked()] == ["http_410"], "the halt")
            assert (len(requests), instance.metric("dropped_total")) == (1, 0)
            pipeline.edit(source=STDIN)
            assert "halted at line 1" in feed(pipeline, "1", code=1)


def test_a_tombstone_does_not_pass_the_producers_header_for_one_that_the_file_sets() -> None:
    lines = [{"key": "k", "headers": [["x-tenant", "theirs"]], **one} for one in ({"json": {"t": "ours"}}, {"value": None})]
    with webhook(lambda _: 200) as (url, requests):
        destination = hook(url, headers={"x-tenant": "value.t"}, tombstones="pass")
        with Pipeline(source=STDIN | {"format": "records"}, destinations=[destination]) as pipeline:
            feed(pipeline, "\n".join(map(json.dumps, lines)))
    assert [headers.get("x-tenant") for headers, _, _ in requests] == ["ours", None]


def test_a_refused_dead_letter_stops_the_run_instead_of_losing_its_record(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    small, compacted = kafka.topic(1, **{"max.message.bytes": "2000"}), kafka.topic(1, **{"cleanup.policy": "compact"})
    file = {"kafka": {"main": {"brokers": kafka.bootstrap}}, "destinations": [{"file": "out", "filter": "value.ok"}]}
    with Pipeline(shared, source=STDIN, dead_letters={"stream": small}, **file) as pipeline:
        assert "dead letter was refused" in feed(pipeline, "x" * 9000, code=1)
        (pipeline.directory / "in").write_text("keyless\n")
        pipeline.edit(source={"file": "in"}, dead_letters={"topic": compacted})
        assert "dead letter was refused" in feed(pipeline, "", code=1)
    assert kafka.read(small) == kafka.read(compacted) == []


def test_check_warns_of_each_key_that_has_no_effect() -> None:
    cases = [
        {"destinations": [{"cache": "c", "headers": {"a": "'b'"}}]},
        {"destinations": [{"counter": "c", "timestamp": "now()"}]},
        {"destinations": [{"counter": "c", "tombstones": "pass"}]},
        {"destinations": [{"file": "out", "key": "'k'"}]},
        {"destinations": [hook("http://127.0.0.1/", timestamp="now()")]},
        {"destinations": [hook("http://127.0.0.1/", headers={"Content-Length": "1"})]},
        {"destinations": [{"file": "out"}], "retry": {"backoff": "2s", "backoff_max": "1s"}},
    ]
    for case in cases:
        with Pipeline(source=STDIN, **case) as pipeline:
            assert re.search("has no effect|is not sent", pipeline.command("check", "--deny-warnings", code=3))


def test_a_file_ends_a_torn_line_and_says_when_a_value_spans_lines() -> None:
    with Pipeline(source=STDIN | {"format": "records"}, destinations=[{"file": "out"}]) as pipeline:
        (pipeline.directory / "out").write_text("torn")
        assert "several lines" in feed(pipeline, json.dumps({"value": "a\nb"}))
        assert (pipeline.directory / "out").read_text() == "torn\na\nb\n"


def status_of(address: str, path: str, token: str, body: str | None = None, **more: str) -> int:
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json", **more}
    with contextlib.closing(http.client.HTTPConnection(address, timeout=SECONDS)) as connection:
        connection.request("GET" if body is None else "POST", path, body and json.dumps(body).encode(), headers)
        return connection.getresponse().status


def test_only_the_skip_token_skips_a_record(shared: Cluster) -> None:
    kafka = kafka_of(shared)
    source = kafka.topic(1)
    kafka.produce(source, [{"value": "poison"}])
    admin, record = {"listen": "127.0.0.1:0", "token_file": "read"}, kafka.place(source, 0, 0, "stream")
    file = {"source": {"stream": source}, "destinations": [{"file": "out", "filter": "value.ok"}], "admin": admin}
    with Pipeline(shared, drain_timeout="1ms", **file) as pipeline:
        (pipeline.directory / "read").write_text("reader")
        (pipeline.directory / "skip").write_text("operator")
        instance = pipeline.start()
        assert status_of(instance.admin, "/metrics", "reader") == 200
        assert status_of(instance.admin, "/skip", "reader", record) == 403
        instance.stop()
        pipeline.edit(admin=admin | {"skip_token_file": "skip"})
        address = pipeline.start().admin
        # `status` fails while the broker is slow enough to count as down.
        status = [PROGRAM, "status", pipeline.file, "--admin", address]
        options = {"env": pipeline.environment, "capture_output": True, "text": True, "timeout": SECONDS}
        until(lambda: (done := subprocess.run(status, **options)).returncode == 0 and f"blocked at {record}" in done.stdout)
        assert status_of(address, "/skip", "reader", record) == 403
        assert status_of(address, "/skip", "wrong", record) == 401
        assert status_of(address, "/skip", "operator", "x" * 5000) == 413
        assert status_of(address, "/metrics", "reader", **{f"x-{n}": "y" for n in range(70)}) == 431
        pipeline.command("skip", more=(record, "--admin", address))


def test_the_relay_starts_as_its_guide_says(shared: Cluster) -> None:
    guide = (ROOT / "docs/guides/webhook-relay.md").read_text()
    file, script = (re.search(rf"```{kind}\n(.*?)```", guide, re.S)[1] for kind in ("yaml", "sh"))
    address = re.search(r"listen: (\S+)", file)[1]
    assert address not in {f"127.0.0.1:{port}" for port in range(8080, 8083)}, "felixctl dev listens there"
    with scratch() as directory, webhook(lambda _: 200) as (url, requests):
        file = re.sub(r"url: \S+", f"url: {url}\n    allow_private: true", file.replace(address, "127.0.0.1:0"))
        (directory / "relay.yaml").write_text(file)
        for line in script.partition("cargo run")[0].splitlines():
            if line.startswith("felixctl"):
                shared.run(*line.split()[1:])
            else:
                subprocess.run(["sh", "-ec", line], cwd=directory, check=True)
        with relay(shared, directory / "relay.yaml") as address:
            urllib.request.urlopen(f"http://{address}/", b'{"paid":7}', timeout=SECONDS).close()
            headers, body, _ = until(lambda: requests)[0]
        assert Webhook((directory / "billing.secret").read_text().strip()).verify(body, headers) == {"paid": 7}


def test_the_help_of_felixctl_lists_every_pipeline_command(shared: Cluster) -> None:
    own = subprocess.check_output([PROGRAM, "--help"], text=True)
    listed = [re.findall(r"^  ([a-z]+)  +[A-Z]", text, re.M) for text in (own, shared.run("pipeline", "--help"))]
    assert set(listed[0]) - {"help"} == set(listed[1])
