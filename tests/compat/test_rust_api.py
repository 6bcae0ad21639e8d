"""Compares the public API of felix-client with the last release, whatever the version numbers say.

cargo-semver-checks does most of the work. It neither compares types nor follows re-exports into other crates, so
rust_signatures.py adds that.
"""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from compat.release import LAST_RELEASE, ROOT, missing
from compat.rust_signatures import Api, Json

# The first run compiles the dependencies.
pytestmark = [pytest.mark.cargo, pytest.mark.timeout(2400)]

CLIENT = "felix_client"
# The client re-exports from the others. The rest of their API is internal.
CRATES = (CLIENT, "felix_wire", "felix_model", "felix_auth", "felix_controlplane_client")
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "api"
# The signatures that were changed on purpose. The changelog has the step for each.
CHANGED = (
    "TransactionFailed::OutOfBounds",
    "ParticipantAnswer has exactly",
    "ParticipantControl has exactly",
    "ParticipantSchedule has exactly",
    "TransactionCommit has exactly",
    "Group::ack_with_receipt",
    "felix_client::JobStatus::receipt",
    "field receipt of struct JobStatus",
)


def document(source: Path, into: Path) -> None:
    """Writes rustdoc's JSON for each crate."""
    packages = [f"--package={crate.replace('_', '-')}" for crate in CRATES]
    environment = {**os.environ, "RUSTDOC": str(ROOT / "tests/compat/rustdoc-json"), "CARGO_TARGET_DIR": str(TARGET)}
    subprocess.run(
        ["cargo", "doc", "--quiet", "--no-deps", "--lib", *packages], cwd=source, env=environment, check=True
    )
    shutil.rmtree(into, ignore_errors=True)
    (TARGET / "doc").rename(into)


def document_release(into: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory)
        LAST_RELEASE.check_out(source)
        # The same dependencies, so that they are compiled once. Another version, so that cargo keeps our crates apart.
        shutil.copy(ROOT / "Cargo.lock", source)
        current, released = ((tree / "Cargo.toml").read_text().partition("[profile.") for tree in (ROOT, source))
        manifest = released[0] + current[1] + current[2]
        version = 'version = "0.0.0"'
        (source / "Cargo.toml").write_text(re.sub(r'^version = ".*"', version, manifest, flags=re.M))
        document(source, into)


def signatures(folder: Path) -> set[str]:
    documents: dict[str, Json] = {crate: json.loads((folder / f"{crate}.json").read_text()) for crate in CRATES}
    return set(Api(documents, CLIENT).lines())


@pytest.fixture(scope="module")
def current():
    document(ROOT, TARGET / "current")
    return TARGET / "current"


@pytest.fixture(scope="module")
def released():
    compiler = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    folder = TARGET / f"{LAST_RELEASE.commit}-{compiler}"
    if not folder.exists():
        document_release(folder)
    return folder


def test_the_client_keeps_the_released_signatures(current, released):
    kept = {line for line in signatures(released) if not any(name in line for name in CHANGED)}
    found = missing(kept, signatures(current))
    assert not found, "\n".join(found)


def test_cargo_semver_checks_finds_no_break(current, released):
    command = ["cargo", "semver-checks", "--release-type=minor", "--color=never"]
    command += [f"--baseline-rustdoc={released / CLIENT}.json", f"--current-rustdoc={current / CLIENT}.json"]
    checked = subprocess.run(command, capture_output=True, text=True)
    breaks = "".join(re.findall(r"^Failed in:\n((?:  .*\n)+)", checked.stdout, flags=re.M)).splitlines()
    is_intended = breaks and all(any(name in line for name in CHANGED) for line in breaks)
    assert checked.returncode == 0 or is_intended, checked.stdout + checked.stderr
