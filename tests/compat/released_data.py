"""Opens the data directories and the backups that releases wrote, and checks that clients read the same from them.

    python tests/compat/released_data.py DIRECTORY_OF_OUR_PROGRAMS

The second start reads whatever the first one migrated. The keys in the archives are those of throwaway nodes.
"""

import contextlib
import difflib
import gzip
import json
import struct
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from release import RELEASES, ROOT, Release, report

sys.path[:0] = [str(ROOT / "tests/conformance"), str(ROOT / "tests/kafka")]

import faketime  # noqa: E402
import node  # noqa: E402
from robot import OFFSET_FETCH, Wire, array, text  # noqa: E402

RECORD_FIELDS = ("headers", "key", "offset", "shard", "timestamp", "timestamp_ms", "value")
NOT_FOUND = 3
HOUR = 3600
SINGLE_NODE, CLUSTER = RELEASES[:2]
# The programs of the second release made this backup of the first one's data.
BACKUP = CLUSTER.folder / "backup.tar.gz"
# They made these two of their own data.tar.gz: `felixctl cluster backup` on three hosts that held its logs and its
# ledger, and `felix-controlplane backup`.
CLUSTER_BACKUP, LEDGER_BACKUP = CLUSTER.folder / "cluster-backup.tar.gz", CLUSTER.folder / "ledger-backup.gz"
# Only that cluster's backup has the accounts of its hosts and their invitations.
HOST_ACCOUNTS = ["join-13dff69d5e7561cd212619863fb2a95a", "join-72d24c4ab7a3e653fb8b9108bf222706"]
HOST_ACCOUNTS += ["member-1", "member-2", "member-3"]
# The row that each command prints about the stream `jobs`.
WORK_QUEUE = {
    "group dead-letters ls jobs mailer": {"offset": 2, "value": "bad", "reason": "exit status 3: no such address"},
    "group policy jobs mailer": {"attempts": 1, "backoff_ms": 7000, "default": False},
    "schedule ls jobs": {"id": "leap-day", "cron": "30 2 29 2 *", "time_zone": "Europe/Berlin", "value": "report"},
}


@dataclass
class Client:
    environment: dict[str, str]
    kafka_bootstrap: str

    def rows(self, command: str) -> list[dict[str, Any]]:
        words = [Path(sys.argv[1], "felixctl"), *command.split(), "--output=ndjson", "--timeout=60s"]
        done = subprocess.run(words, env=self.environment, capture_output=True, text=True)
        if done.returncode == NOT_FOUND and "no_entry" in done.stderr:
            return []
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def entry(self, command: str) -> tuple[bytes | None, int | None]:
        return next(((row["value"].encode(), row["version"]) for row in self.rows(command)), (None, None))

    def kafka_offset(self, group: str, topic: str) -> int:
        partitions = array(text(topic) + array(struct.pack(">i", 0)))
        with Wire(self) as wire:
            return struct.unpack_from(">q", wire.ask(OFFSET_FETCH, 1, text(group) + partitions), len(partitions))[0]


def read_everything(client: Client) -> Iterator[str]:
    """Yields the lines of a release's data.txt."""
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
            if "role:clerk" in row.values()
        ]
        for kind in ("policy", "grouping")
    )
    yield f"== rights {policies} {groupings}"
    yield f"== accounts {[row['name'] for row in client.rows('service-account ls')]}"
    yield f"== quotas {[(row['name'], row['subscriptions']) for row in client.rows('quota ls')] == [('shop', 77)]}"
    yield f"== kafka group {client.kafka_offset('billing', 'orders')}"
    yield f"== native group {[row['offset'] for row in client.rows('group poll slow workers --max 2 --wait 30s')]}"
    if "jobs" in streams:
        found = [has_one_row(client.rows(command), fields) for command, fields in WORK_QUEUE.items()]
        yield "== dead letter, policy, schedule " + " ".join(map(str, found))


def has_one_row(rows: list[dict[str, Any]], fields: dict[str, Any]) -> bool:
    return [{name: row.get(name) for name in fields} for row in rows] == [fields]


def differences(client: Client, release: Release, has_hosts: bool = False) -> list[str]:
    expected = (release.folder / "data.txt").read_text().splitlines()
    if has_hosts:
        expected[expected.index("== accounts ['robot']")] = f"== accounts {[*HOST_ACCOUNTS, 'robot']}"
    return list(difflib.unified_diff(expected, list(read_everything(client)), "released", "now", n=0, lineterm=""))


def unpack(archive: Path, into: Path) -> float:
    """Returns the time at which the logs in the archive were last written."""
    into.mkdir()
    subprocess.run(["tar", "-xzf", archive, "-C", into], check=True)
    return max((log.stat().st_mtime for log in into.rglob("*.log")), default=0)


@contextlib.contextmanager
def serving(data: Path, now: float, nodes: int = 1) -> Iterator[Client]:
    with node.scratch() as home:
        ready = home / "ready.json"
        # By the real clock, Kafka's group offsets would expire after a week.
        environment = {"HOME": str(home), "XDG_CONFIG_HOME": str(home / "config"), **faketime.clock_at(now)}
        options = [f"--data-dir={data}", f"--ready-file={ready}", "--port-base=0", f"--nodes={nodes}"]
        with node.running(home, ["felixctl", "dev", *options], environment) as process:
            addresses = node.wait_for(process, lambda: json.loads(ready.read_text()))
            yield Client(environment, addresses["kafka_bootstrap"].split(",")[0])


def run(program: str, *words: object) -> None:
    done = subprocess.run([Path(sys.argv[1], program), *map(str, words)], env={}, capture_output=True, text=True)
    assert done.returncode == 0, f"{program} {words}: {done.stderr}"


def differences_after_restore(backup: Path, now: float, release: Release = SINGLE_NODE) -> list[str]:
    command, nodes = (["restore"], 1) if release == SINGLE_NODE else (["cluster", "restore"], 2)
    with node.scratch() as directory:
        run("felixctl", *command, backup, f"--data-dir={directory}/node")
        with serving(directory / "node", now, nodes) as client:
            return differences(client, release, has_hosts=release == CLUSTER)


def ledger_differences(directory: Path) -> list[str]:
    """A restored ledger begins with the records of its backup."""
    old, new, data = directory / "old.ledger", directory / "new.ledger", f"--data-dir={directory}/ledger"
    old.write_bytes(gzip.decompress(LEDGER_BACKUP.read_bytes()))
    run("felix-controlplane", data, "restore", old)
    run("felix-controlplane", data, "backup", new)
    before, after = (file.read_bytes().split(b"\n", 2)[2][:-32] for file in (old, new))
    return [] if before and after.startswith(before) else ["the records differ"]


def checks(directory: Path) -> Iterator[tuple[str, list[str]]]:
    for release, nodes in ((SINGLE_NODE, 1), (CLUSTER, 3)):
        data = directory / release.name
        written = unpack(release.folder / "data.tar.gz", data)
        for start in (1, 2):
            with serving(data, written + start * HOUR, nodes) as client:
                yield f"{release.name}: start {start}", differences(client, release)
                if nodes == 1 and start == 2:
                    client.rows(f"backup {directory / 'backup'}")
        if nodes == 1:
            found = differences_after_restore(directory / "backup", written + 3 * HOUR)
            yield f"{release.name}: backed up and restored", found
    written = unpack(BACKUP, directory / "old-backup")
    yield f"{CLUSTER.name}: its backup restored", differences_after_restore(directory / "old-backup", written + HOUR)
    backup = directory / "cluster-backup"
    unpack(CLUSTER_BACKUP, backup)
    written = json.loads((backup / "cluster-backup.json").read_text())["began_at_ms"] / 1000
    yield f"{CLUSTER.name}: its cluster's backup restored", differences_after_restore(backup, written + HOUR, CLUSTER)
    yield f"{CLUSTER.name}: its ledger's backup restored", ledger_differences(directory)


def main() -> int:
    with node.scratch() as directory:
        return report(dict(checks(directory)))


if __name__ == "__main__":
    sys.exit(main())
