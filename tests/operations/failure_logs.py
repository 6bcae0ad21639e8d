"""Saves the logs of a failed test from its temporary directory."""

import shutil
import tempfile
from pathlib import Path


def keep_logs(scratch: Path) -> None:
    """Prints the end of each log, and copies the whole logs to a directory that outlasts the test."""
    kept = tempfile.mkdtemp(prefix="felix-logs-")
    for log in [*sorted(scratch.glob("*.log")), *scratch.glob("seaweedfs.out")]:
        shutil.copy(log, kept)
        print(f"--- {log.name}", *(line[:300] for line in log.read_text(errors="replace").splitlines()[-25:]), sep="\n")
    print(f"the whole logs are in {kept}", flush=True)
