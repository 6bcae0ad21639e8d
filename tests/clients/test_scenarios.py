"""The scenarios that run through the Rust, Python and Node.js clients, by way of small driver programs."""

import contextlib
import json
import shutil
import subprocess
from datetime import datetime
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from clients.dev import Dev
from clients.packages import WITH_NODE, WITH_PYTHON
from rig.cluster import USUAL
from rig.leaders import move_leaders
from rig.processes import PROGRAMS
from rig.waiting import PATIENCE, until

DRIVERS = Path(__file__).with_name("drivers")


class Driver:
    def __init__(self, command, environment):
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, text=True, bufsize=1)

    def send(self, op, **arguments):
        self.process.stdin.write(json.dumps({"op": op, **{name: str(it) for name, it in arguments.items()}}) + "\n")

    def line(self):
        return json.loads(self.process.stdout.readline())

    def result(self):
        answer = self.line()
        assert "ok" in answer, answer
        return answer["ok"]

    def __call__(self, op, **arguments):
        self.send(op, **arguments)
        return self.result()

    def error(self, op, **arguments):
        self.send(op, **arguments)
        return self.line().get("error")

    def work(self, stream, name="w1", concurrency=1, visibility=30_000):
        self.send("work", name=stream, key=name, concurrency=concurrency, visibility=visibility)

    def stop_worker(self):
        """Returns what the worker still printed."""
        self.process.terminate()
        return list(iter(self.line, {"ok": "stopped"}))

    def kill(self):
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        try:
            if kind is None and self.process.poll() is None:
                self.process.stdin.close()
                assert self.process.wait(PATIENCE) == 0, "a program exits by itself once its client is closed"
        finally:
            self.kill()


def command_of(language, request):
    if language == "python":
        return [request.getfixturevalue("python"), DRIVERS / "driver.py"]
    if language == "node":
        return ["node", shutil.copy(DRIVERS / "driver.mjs", request.getfixturevalue("project"))]
    return [PROGRAMS / "examples/scenario-driver"]


@pytest.fixture(
    params=["rust", "rust-one-broker", pytest.param("python", marks=WITH_PYTHON), pytest.param("node", marks=WITH_NODE)]
)
def variant(request):
    return request.param


@pytest.fixture
def dev(variant, request):
    return Dev(request.getfixturevalue("shared_single" if variant == "rust-one-broker" else "shared"))


@pytest.fixture
def driver(variant, dev, request):
    """Starts a driver in the variant's language."""
    return partial(Driver, command_of(variant, request), dev.environment)


def numbers(start, end):
    return [str(number) for number in range(start, end)]


def test_pipelined_records_keep_their_order_keys_and_headers(dev, driver):
    stream = dev.stream()
    with driver() as client:
        offsets = client("publish", name=stream, key="k", values=" ".join(numbers(0, 5000)))
        assert list(map(int, offsets)) == dev.offsets(stream)
        client("subscribe", name=stream)
        assert client("read", count=5000)["events"] == [[value, "k", "t1"] for value in numbers(0, 5000)]


def test_a_stored_position_resumes_every_shard_without_a_gap_or_a_repeat(dev, driver):
    stream = dev.stream()
    with driver() as client:
        for key in range(10):
            client("publish", name=stream, key=key, values=" ".join(numbers(key * 10, key * 10 + 10)))
        client("subscribe", name=stream)
        first = client("read", count=37)
        client("subscribe", name=stream, position=first["position"])
        events = first["events"] + client("read", count=63)["events"]
    assert sorted((event[0] for event in events), key=int) == numbers(0, 100)


def test_a_failed_condition_reports_the_current_version_as_data(dev, driver):
    at = {"name": dev.cache(), "key": "k"}
    with driver() as client:
        assert client("get", **at) is None
        first, second = client("put", **at, value="a"), client("put", **at, value="b")
        assert client("put_if", **at, value="c", version=first) == [False, second]
        assert client("put_if", **at, value="d", version=second)[0] is True
        assert client("get", **at) == "d"


def test_counters_stay_exact_beyond_53_bits(dev, driver):
    at = {"name": dev.cache(), "key": "c"}
    with driver() as client:
        assert client("add", **at, delta=2**63 - 2) == str(2**63 - 2)
        assert client("add", **at, delta=1) == str(2**63 - 1)
        assert client.error("add", **at, delta=1) == "invalid_request"
        assert client("add", name=at["name"], key="d", delta=-(2**53) - 1) == str(-(2**53) - 1)


def test_a_watch_gives_current_values_and_then_changes(dev, driver):
    cache = dev.cache()
    with driver() as client:
        client("put", name=cache, key="a1", value="old")
        client("watch", name=cache, key="a")
        client("put", name=cache, key="b", value="other")
        client("put", name=cache, key="a2", value="new")
        assert [client("change"), client("change")] == [["a1", "old"], ["a2", "new"]]


def test_a_commit_writes_its_event_and_its_state(dev, driver):
    stream = dev.stream()
    with driver() as client:
        offsets = [client("commit", name=stream, key="order", value=value) for value in ("paid", "sent")]
        assert list(map(int, offsets)) == dev.offsets(stream)
        assert client("state", name=stream, key="order") == ["sent", offsets[1]]


def test_schedules_run_once_or_recur_until_cancelled(dev, driver):
    stream, zone = dev.stream(), "Asia/Kolkata"
    with driver() as client:
        client("subscribe", name=stream)
        assert client("schedule", name=stream, key="later", value="once") == "later"
        assert client("read", count=1)["events"][0][0] == "once"
        due = client("recur", name=stream, key="nightly", value="x", cron="30 2 * * *", zone=zone)
        assert datetime.fromtimestamp(due / 1000, ZoneInfo(zone)).strftime("%H:%M") == "02:30"
        assert [client("cancel", name=stream, key="nightly") for _ in range(2)] == [True, False]
        client("recur", name=stream, key="often", value="tick", cron="* * * * * *", zone="UTC")
        assert [event[0] for event in client("read", count=2)["events"]] == ["tick", "tick"]
        refusal = client.error("recur", name=stream, key="bad", value="x", cron="61 * * * *", zone=zone)
        assert refusal == "invalid_request"


def test_errors_have_the_same_codes_and_the_client_goes_on(dev, driver):
    stream = dev.stream()
    with driver() as client:
        assert client.error("publish", name="missing", values="x") == "not_found"
        assert client.error("get", name="missing", key="k") == "not_found"
        assert client.error("publish", name=stream, values="x" * 1_100_000) == "limit_exceeded"
        assert client("publish", name=stream, values="x") == list(map(str, dev.offsets(stream)))


def test_an_error_in_a_handler_is_the_reason_of_the_dead_letter(dev, driver):
    stream = dev.stream()
    dev.felixctl("group", "policy", stream, "workers", "--attempts", 2, "--backoff", "10ms")
    with driver() as client:
        client("publish", name=stream, key="k", values="fail next:0")
        client.work(stream)
        assert client.line() == {"started": "next", "attempts": 1}
        client.stop_worker()
    assert "card declined" in dev.felixctl("group", "dead-letters", "ls", stream, "workers")


def test_a_long_job_keeps_its_claim_and_sigterm_waits_for_the_running_one(dev, driver):
    stream = dev.stream()
    with driver() as client:
        client("publish", name=stream, values="long:4000 last:1000")
        # If the claim lapsed, the free slot would start the job again.
        client.work(stream, concurrency=2, visibility=3000)
        assert [client.line(), client.line()] == [{"started": "long", "attempts": 1}, {"finished": "long"}]
        assert client.line() == {"started": "last", "attempts": 1}
        assert client.stop_worker() == [{"finished": "last"}]
    assert dev.is_finished(stream, "workers")


def test_the_job_of_a_killed_worker_runs_again(dev, driver):
    # Each new leader waits 15 s for the dead worker to renew its claim.
    stream = dev.resting_stream()
    with driver() as client, driver() as successor:
        client("publish", name=stream, values="job:600000")
        client.work(stream, visibility=1000)
        assert client.line() == {"started": "job", "attempts": 1}
        successor.work(stream, name="w2")
        client.kill()
        assert successor.line() == {"started": "job", "attempts": 2}
        successor.kill()


@WITH_NODE
def test_killing_the_leader_loses_and_repeats_nothing(start, request):
    """All clients are connected to the leader, and are publishing, reading and working when it dies."""
    commands = {language: command_of(language, request) for language in ("rust", "python", "node")}
    cluster = start(3, failure_timeout=USUAL)
    dev = Dev(cluster)
    stream, jobs = dev.stream(shards=1), {language: dev.stream() for language in commands}
    leader = cluster.brokers[until(lambda: cluster.leader(stream))]
    cache = dev.cache(shards=1)
    move_leaders(cluster, cache, [leader.name])
    settings = {"BROKERS": leader.address, "AUTH_TENANT": "dev", "AUTH_TOKEN": cluster.token}
    settings |= {"CA_FILE": cluster.ca_file}
    environment = cluster.environment | {f"FELIX_{name}": value for name, value in settings.items()}
    with contextlib.ExitStack() as stack:
        clients, workers = (
            {it: stack.enter_context(Driver(commands[it], environment)) for it in commands} for _ in "12"
        )
        for language, client in clients.items():
            client("publish", name=jobs[language], values="before:0")
            workers[language].work(jobs[language])
            assert workers[language].line()["started"] == "before"
            client("producer", name=stream)
            client("subscribe", name=stream)
            client("publish", name=stream, key=language, values=" ".join(numbers(0, 100)))
        # The tests of the Rust client cover its counters and records.
        packages = {language: clients[language] for language in ("python", "node")}
        for language, client in packages.items():
            for key in ("kept", "deleted"):
                client("add_timed", name=cache, key=f"{language}-{key}", ttl=3600)
            assert client("delete_counter", name=cache, key=f"{language}-deleted") == "1"
        for language, client in clients.items():
            client.send("publish", name=stream, key=language, values=" ".join(numbers(100, 1500)))
        cluster.kill(leader.name)
        for language, client in clients.items():
            client.result()
            client("publish", name=stream, key=language, values=" ".join(numbers(1500, 1600)))
        for client in clients.values():
            events = client("read", count=1600 * len(clients))["events"]
            for language in clients:
                assert [value for value, key, _ in events if key == language] == numbers(0, 1600)
        for language, client in packages.items():
            value, seconds_left = client("add_timed", name=cache, key=f"{language}-kept", ttl=7200)
            assert value == "2" and 0 < seconds_left <= 3600, (value, seconds_left)
            assert client("counters", name=cache, key=language) == [f"{language}-kept"]
            client("publish_own", name=stream)
            for reader in clients.values():
                assert reader("read", count=4)["events"] == [["own", "a", "aa"], ["own", "b", "bb"]] * 2
        for language, worker in workers.items():
            with Driver(commands[language], cluster.environment) as publisher:
                publisher("producer", name=jobs[language])
                publisher("publish", name=jobs[language], values="after:0")
            while worker.line() != {"finished": "after"}:
                pass
            worker.stop_worker()
