"""Reads everything from a cluster that serves a release's data, and compares it with what the release read."""

import difflib
import json
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from clients.packages import unpack_python
from compat.release import RELEASES, Release
from rig.kafka.wire import OFFSET_FETCH, Wire, array, text
from rig.processes import PROGRAMS
from rig.waiting import until

RECORD_FIELDS = ("headers", "key", "offset", "shard", "timestamp", "timestamp_ms", "value")
NOT_FOUND = 3
SINGLE_NODE, CLUSTER = RELEASES[:2]
# Only the second release's cluster backup has the accounts of its hosts and their invitations.
HOST_ACCOUNTS = ["join-13dff69d5e7561cd212619863fb2a95a", "join-72d24c4ab7a3e653fb8b9108bf222706"]
HOST_ACCOUNTS += ["member-1", "member-2", "member-3"]
DEAD_LETTERS = "group dead-letters ls jobs mailer"
# The row that each command prints about the stream `jobs`.
WORK_QUEUE = {
    DEAD_LETTERS: {"value": "bad", "reason": "exit status 3: no such address"},
    "group policy jobs mailer": {"attempts": 1, "backoff_ms": 7000, "default": False},
    "schedule ls jobs": {"id": "leap-day", "cron": "30 2 29 2 *", "time_zone": "Europe/Berlin", "value": "report"},
}
DELAYED_JOB = {"due": "2031-01-01T00:00:00.000Z", "value": "far-away"}
QUEUE = "== queue ['done', 'dead', 'waiting', 'scheduled'] sent"
QUEUE_REFUSED = "== queue is refused until `cluster finalize`"
READ_QUEUE = f"""
import felix

with felix.connect() as client:
    jobs = [client.queue("receipts").job(id) for id in ("finished", "dead", "waiting", "delayed")]
    try:
        print("== queue", [job.status().state for job in jobs], jobs[0].result(timeout=30))
    except felix.FelixError as error:
        if "cluster finalize" not in str(error):
            raise
        print({QUEUE_REFUSED!r})
"""
# The lock was taken and released once, so the cache of locks has given out the versions 0 and 1.
READ_LOCK = """
import felix

with felix.connect() as client:
    with client.lock("report", wait=30) as held:
        print("== lock", held.token > 1)
"""


@dataclass
class Client:
    environment: dict[str, str]
    kafka_bootstrap: str

    def rows(self, command: str) -> list[dict[str, Any]]:
        words = [PROGRAMS / "felixctl", *command.split(), "--output=ndjson", "--timeout=60s"]
        done = subprocess.run(words, env=self.environment, capture_output=True, text=True)
        if done.returncode == NOT_FOUND and "no_entry" in done.stderr:
            return []
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def entry(self, command: str) -> tuple[bytes | None, int | None]:
        return next(((row["value"].encode(), row["version"]) for row in self.rows(command)), (None, None))

    def python(self, program: str) -> list[str]:
        """Runs a program with our Python package, and returns the lines that it prints."""
        with tempfile.TemporaryDirectory() as folder:
            environment = self.environment | unpack_python(Path(folder, "package"))
            return subprocess.check_output([sys.executable, "-c", program], env=environment, text=True).splitlines()

    def kafka_offset(self, group: str, topic: str) -> int:
        partitions = array(text(topic) + array(struct.pack(">i", 0)))
        with Wire(self) as wire:
            return struct.unpack_from(">q", wire.ask(OFFSET_FETCH, 1, text(group) + partitions), len(partitions))[0]


def read_everything(client: Client, finalizes: bool = True) -> Iterator[str]:
    """Yields the lines of a release's data.txt. Only a queue needs `cluster finalize`, so it is read last."""
    streams = [row["stream"] for row in client.rows("stream ls")]
    yield "== streams " + " ".join(streams)
    for stream in ("default orders", "default events", "default latest", "default slow", "shop orders"):
        yield f"== {stream}"
        for record in sorted(client.rows(f"read --namespace {stream}"), key=lambda record: record["shard"]):
            yield json.dumps({field: record[field] for field in RECORD_FIELDS})
    yield "== caches"
    for key in (
        "people ada",
        "people grace",
        "people linus",
        "people gone",
        "config theme",
        "config short",
        "config long",
    ):
        yield f"{key} {client.entry(f'cache get {key}')[0]!r}"
    yield "== counters " + " ".join(
        str(client.rows(f"counter get stats {key}")[0]["value"]) for key in ("views", "errors")
    )
    for key in ("status", "amount"):
        yield f"== state {key} {client.entry(f'state get slow order-42 {key}')}"
    policies, groupings = (
        [
            json.dumps(row, separators=(",", ":"))
            for row in client.rows(f"rbac {kind} ls")
            # The migration of the rules adds this action. `await_migrated_rules` checks it.
            if "role:clerk" in row.values() and row.get("action") != "group.consume"
        ]
        for kind in ("policy", "grouping")
    )
    yield f"== rights {policies} {groupings}"
    yield f"== accounts {[row['name'] for row in client.rows('service-account ls')]}"
    yield f"== quotas {[(row['name'], row['subscriptions']) for row in client.rows('quota ls')] == [('shop', 77)]}"
    yield f"== kafka group {client.kafka_offset('billing', 'orders')}"
    yield f"== native group {[row['offset'] for row in client.rows('group poll slow workers --max 2 --wait 30s')]}"
    if "jobs" in streams:
        rows = {command: client.rows(command) for command in WORK_QUEUE}
        delayed = [row for row in rows["schedule ls jobs"] if not row["cron"]]
        rows["schedule ls jobs"] = [row for row in rows["schedule ls jobs"] if row["cron"]]
        # Its offset differs between releases, because a change of leader once took an offset.
        [dead] = [row["offset"] for row in client.rows("read jobs") if row["value"] == "bad"]
        wanted = WORK_QUEUE | {DEAD_LETTERS: WORK_QUEUE[DEAD_LETTERS] | {"offset": dead}}
        found = [has_one_row(rows[command], fields) for command, fields in wanted.items()]
        yield "== dead letter, policy, schedule " + " ".join(map(str, found))
        if "ledger" in streams:
            yield f"== transactions {sorted(row['value'] for row in client.rows('read ledger'))}"
        if delayed:
            counter = client.rows("counter get stats expiring")[0]["value"]
            yield f"== delayed job, expiring counter {has_one_row(delayed, DELAYED_JOB)} {counter}"
    if "receipts" in streams:
        lock = client.python(READ_LOCK)
        yield from finalize_and_read_queue(client) if finalizes else client.python(READ_QUEUE)
        yield from lock


def finalize_and_read_queue(client: Client) -> list[str]:
    client.rows("cluster finalize")
    return until(lambda: [line for line in client.python(READ_QUEUE) if line != QUEUE_REFUSED], "the brokers to follow")


def await_migrated_rules(client: Client) -> None:
    """A role that could subscribe in a release keeps its right to consume."""

    def rules() -> set[tuple[str, str]]:
        return {(row["action"], row["object"]) for row in client.rows("rbac policy ls --subject role:clerk")}

    migrated = {(action, "stream:dev/default/orders") for action in ("stream.subscribe", "group.consume")}
    until(lambda: rules() == migrated, "the migrated rules")


def has_one_row(rows: list[dict[str, Any]], fields: dict[str, Any]) -> bool:
    return [{name: row.get(name) for name in fields} for row in rows] == [fields]


def differences(client: Client, release: Release, has_hosts: bool = False, finalizes: bool = True) -> list[str]:
    expected = (release.folder / "data.txt").read_text().splitlines()
    if has_hosts:
        expected[expected.index("== accounts ['robot']")] = f"== accounts {[*HOST_ACCOUNTS, 'robot']}"
    if not finalizes:
        expected = [QUEUE_REFUSED if line == QUEUE else line for line in expected]
    found = list(read_everything(client, finalizes))
    return list(difflib.unified_diff(expected, found, "released", "now", n=0, lineterm=""))


def unpack(archive: Path, into: Path) -> float:
    """Returns the time at which the logs in the archive were last written."""
    into.mkdir(parents=True)
    subprocess.run(["tar", "-xzf", archive, "-C", into], check=True)
    return max((log.stat().st_mtime for log in into.rglob("*.log")), default=0)
