"""Uses streams, a cache, a counter, commits and groups without pause, and checks what was acknowledged."""

import itertools
import json
import subprocess
import threading
from collections.abc import Callable
from typing import Self

from rig.hosts import Host
from rig.waiting import until

STREAMS, CACHE = ("orders", "events", "accounts"), "values"
PAUSE_SECONDS = 0.3


class Load:
    def __init__(self, client: Host, hosts: list[Host]) -> None:
        self.client, self.hosts = client, hosts
        client.environment |= {
            "HOME": hosts[0].environment["HOME"],
            "FELIX_BROKERS": ",".join(f"{host.address}:5000" for host in hosts),
        }
        self.records: dict[str, list[str]] = {"orders": [], "events": []}
        self.jobs_seen: set[str] = set()
        self.jobs_finished: list[str] = []
        self.writers = (self.publish, self.produce, self.put, self.add, self.commit, self.work)
        self.done = {writer.__name__: 0 for writer in self.writers}
        self.batches = itertools.count()
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=self.repeat, args=[writer]) for writer in self.writers]
        self.subscribed = client.log.with_name("subscribed")

    def __enter__(self) -> Self:
        for kind, name in (*(("stream", stream) for stream in STREAMS), ("cache", CACHE)):
            self.client.run(f"felixctl {kind} create {name} --replication 3 --consistency quorum")
        self.client.run("felixctl group create orders workers --at earliest --timeout 180s")
        self.client.run("felixctl group policy orders workers --attempts 100")
        self.token = self.client.run("felixctl token show").strip()
        with open(self.subscribed, "w") as out, open(self.client.log, "w") as log:
            command = self.client.command("felixctl sub orders --from earliest")
            self.client.service = subprocess.Popen(command, env=self.client.environment, stdout=out, stderr=log)
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def repeat(self, writer: Callable[[int], bool]) -> None:
        """Calls the writer with each number until it succeeds."""
        while not self.stopping.wait(PAUSE_SECONDS):
            self.done[writer.__name__] += writer(self.done[writer.__name__] + 1)

    def succeeds(self, line: str, stdin: str = "") -> bool:
        return self.client.attempt(line, stdin).returncode == 0

    def send(self, stream: str, line: str) -> bool:
        """A batch that failed may be stored all the same, so it is not sent again."""
        batch = next(self.batches)
        records = [f"{batch}-{number}" for number in range(20)]
        if sent := self.succeeds(line, "".join(f"{record}\n" for record in records)):
            self.records[stream] += records
        return sent

    def publish(self, _: int) -> bool:
        return self.send("orders", "felixctl pub orders --idempotent")

    def produce(self, _: int) -> bool:
        self.token = self.client.attempt("felixctl token show").stdout.strip() or self.token
        settings = {
            "bootstrap.servers": ",".join(f"{host.address}:9092" for host in self.hosts),
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.hosts[0].dir / "ca.pem",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "default",
            "sasl.password": self.token,
            "enable.idempotence": "true",
            "message.timeout.ms": 20000,
        }
        return self.send("events", "kcat -P -t events " + " ".join(f"-X {key}={it}" for key, it in settings.items()))

    def put(self, number: int) -> bool:
        return self.succeeds(f"felixctl cache put {CACHE} key-{number} {number}")

    def add(self, number: int) -> bool:
        return self.succeeds(f"felixctl counter add {CACHE} total --once add-{number}")

    def commit(self, number: int) -> bool:
        return self.succeeds(f"felixctl commit accounts ada {number} --put last={number} --once commit-{number}")

    def work(self, _: int) -> bool:
        polled = self.client.attempt("felixctl group poll orders workers --max 500 --wait 2s --ack --json")
        jobs = [json.loads(line)["value"] for line in polled.stdout.splitlines()]
        self.jobs_seen.update(jobs)
        if polled.returncode == 0:
            self.jobs_finished += jobs
        return polled.returncode == 0 and bool(jobs)

    def await_progress(self) -> None:
        for name, before in dict(self.done).items():
            # The first success may have begun before this call.
            until(lambda name=name, before=before: self.done[name] >= before + 2, f"the writer '{name}'")

    def check(self, host: Host) -> None:
        """Everything that was acknowledged before this call is there, once and in order."""

        def read(command: str) -> str:
            return host.run(f"felixctl {command} --timeout 180s")

        done = dict(self.done)
        for stream, records in self.records.items():
            acknowledged = list(records)
            wanted = set(acknowledged)
            assert [record for record in read(f"read {stream}").split() if record in wanted] == acknowledged, stream
        rows = map(json.loads, read(f"cache ls-keys {CACHE} key- --values --output ndjson").splitlines())
        lost = {(f"key-{n}", str(n)) for n in range(1, done["put"] + 1)} - {(it["key"], it["value"]) for it in rows}
        assert not lost, f"lost cache entries: {lost}"
        assert done["add"] <= int(read(f"counter get {CACHE} total")) <= self.done["add"] + 1
        assert done["commit"] <= int(read("state get accounts ada last")) <= self.done["commit"] + 1
        commits = [int(number) for number in read("read accounts").split()]
        assert commits == list(range(1, max(len(commits), done["commit"]) + 1)), commits
        finished = list(self.jobs_finished)
        assert len(finished) == len(set(finished)), "the group handed out a finished job again"

    def finish(self) -> None:
        """Stops the writers. The group and the subscriber, which was never restarted, must get the whole log."""
        self.__exit__()
        self.check(self.client)
        log = self.client.run("felixctl read orders --timeout 180s").split()
        until(lambda: not self.work(0) and self.jobs_seen == set(log), "the group to get every job")
        until(lambda: len(self.subscribed.read_text().split()) >= len(log), "the subscriber to catch up")
        assert self.subscribed.read_text().split() == log
