"""Finds the releases and lists differences from them."""

import subprocess
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# In the description of an interface, this separates a thing from what its user must supply.
REQUIRES = " requires "


@dataclass(frozen=True)
class Release:
    """A released commit. Its folder holds the data that it wrote, and for the last release its interfaces too."""

    name: str

    def __str__(self) -> str:
        return self.name

    @property
    def folder(self) -> Path:
        return ROOT / "tests/compat/released" / self.name

    @property
    def commit(self) -> str:
        return (self.folder / "commit").read_text().strip()

    def has(self, path: str) -> bool:
        return bool(self.git("ls-tree", self.commit, path))

    def check_out(self, into: Path, directory: str = "") -> None:
        """Writes a directory of the commit into `into`."""
        archive = self.git("archive", f"{self.commit}:{directory}")
        into.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "-x", "-C", into], input=archive, check=True)

    def git(self, *arguments: str) -> bytes:
        done = subprocess.run(["git", *arguments], cwd=ROOT, stdout=subprocess.PIPE)
        if done.returncode != 0:
            raise AssertionError(f"Commit {self.commit} is missing. In a shallow clone, run 'git fetch --unshallow'.")
        return done.stdout


# Oldest first.
RELEASES = (Release("c56c73d"), Release("74363e14"), Release("3e0af850"), Release("55996a6f"))
LAST_RELEASE = RELEASES[-1]


def missing(released: set[str], current: set[str]) -> list[str]:
    assert released, "nothing was found to compare"
    return [f"removed or changed: {line}" for line in sorted(released - current)]


def breaks(released: set[str], current: set[str]) -> list[str]:
    """Every released line must still be there, and nothing that was released may require anything new."""
    found = missing({line for line in released if REQUIRES not in line}, current)
    for line in sorted(current - released):
        subject, requires, _ = line.partition(REQUIRES)
        if requires and released & {subject, f"{subject} is object"}:
            found.append(f"newly required: {line}")
    return found
