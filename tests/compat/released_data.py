"""Opens a data directory that the released version wrote and checks that clients read the same from it.

    python tests/compat/released_data.py DIRECTORY_OF_OUR_PROGRAMS

The second start reads whatever the first one migrated. The keys in the archive are those of a throwaway node.
"""

import difflib
import json
import struct
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from release import RELEASED, ROOT, report

sys.path[:0] = [str(ROOT / "tests/conformance"), str(ROOT / "tests/kafka")]

import faketime  # noqa: E402
import node  # noqa: E402
from robot import OFFSET_FETCH, Wire, array, text  # noqa: E402

RECORD_FIELDS = ("headers", "key", "offset", "shard", "timestamp", "timestamp_ms", "value")
NOT_FOUND = 3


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
    """Yields the lines of released/data.txt."""
    yield "== streams " + " ".join(row["stream"] for row in client.rows("stream ls"))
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


def differences(directory: Path, now: float) -> list[str]:
    ready = directory / "ready.json"
    ready.unlink(missing_ok=True)
    # By the real clock, Kafka's group offsets would expire after a week.
    environment = {"HOME": str(directory), "XDG_CONFIG_HOME": str(directory / "config"), **faketime.clock_at(now)}
    command = ["felixctl", "dev", f"--data-dir={directory / 'node'}", f"--ready-file={ready}", "--port-base=0"]
    with node.running(directory, command, environment) as process:
        addresses = node.wait_for(process, lambda: json.loads(ready.read_text()))
        found = list(read_everything(Client(environment, addresses["kafka_bootstrap"])))
    expected = (RELEASED / "data.txt").read_text().splitlines()
    return list(difflib.unified_diff(expected, found, "released", "now", n=0, lineterm=""))


def main() -> int:
    with node.scratch() as directory:
        data = directory / "node"
        data.mkdir()
        subprocess.run(["tar", "-xzf", RELEASED / "data.tar.gz", "-C", data], check=True)
        written = max(log.stat().st_mtime for log in data.rglob("*.log"))
        return report({f"start {hours}": differences(directory, written + hours * 3600) for hours in (1, 2)})


if __name__ == "__main__":
    sys.exit(main())
