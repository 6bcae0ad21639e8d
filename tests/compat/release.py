"""Finds the released version and reports differences from it."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASED = ROOT / "tests/compat/released"
COMMIT = (RELEASED / "commit").read_text().strip()


def check_out(into: Path, directory: str = "") -> None:
    """Writes a directory of the released commit into `into`."""
    archive = subprocess.run(["git", "archive", f"{COMMIT}:{directory}"], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode != 0:
        raise SystemExit(f"Commit {COMMIT} is missing. In a shallow clone, run 'git fetch --unshallow'.")
    into.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", into], input=archive.stdout, check=True)


def missing(released: set[str], current: set[str]) -> list[str]:
    assert released, "nothing was found to compare"
    return [f"removed or changed: {line}" for line in sorted(released - current)]


def report(problems: dict[str, list[str]]) -> int:
    """Prints the problems of each check and returns the exit status."""
    for check, found in problems.items():
        print(f"{'FAILED' if found else 'ok':8}{check}", *found, sep="\n        ")
    failed = sum(map(bool, problems.values()))
    print(f"{len(problems) - failed} passed, {failed} failed")
    return 1 if failed else 0
