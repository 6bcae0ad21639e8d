"""Compares the public Rust API with each release, whatever the version numbers say.

felix-client and everything it re-exports allow no breaking change. The crates under it may also gain variants and
fields, and are not compared with the last release. cargo-semver-checks does most of the work. It neither compares types
nor follows re-exports into other crates, so rust_signatures.py adds that.
"""

import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from compat.release import RELEASES, ROOT, Release, missing
from compat.rust_signatures import Api, Json

# The first run compiles the dependencies.
pytestmark = [pytest.mark.cargo, pytest.mark.timeout(2400)]

CLIENT = "felix_client"
CRATES = (CLIENT, "felix_wire", "felix_model", "felix_auth", "felix_controlplane_client")
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "api"
# The lints that a new variant or field sets off.
ADDITIONS = {
    "constructible_struct_adds_field",
    "enum_discriminants_undefined_non_unit_variant",
    "enum_no_repr_variant_discriminant_changed",
    "enum_struct_variant_field_added",
    "enum_variant_added",
}
CASES = [*((release, crate) for release in RELEASES[:-1] for crate in CRATES), (RELEASES[-1], CLIENT)]
each_case = pytest.mark.parametrize(("released", "crate"), CASES, indirect=["released"], ids=str)
# The signatures that were changed on purpose. The changelog has the step for each.
CHANGED = ("TransactionFailed::OutOfBounds", "ParticipantSchedule has exactly")


def document(source: Path, into: Path) -> None:
    """Writes rustdoc's JSON for each crate."""
    packages = [f"--package={crate.replace('_', '-')}" for crate in CRATES]
    environment = {**os.environ, "RUSTDOC": str(ROOT / "tests/compat/rustdoc-json"), "CARGO_TARGET_DIR": str(TARGET)}
    subprocess.run(
        ["cargo", "doc", "--quiet", "--no-deps", "--lib", *packages], cwd=source, env=environment, check=True
    )
    shutil.rmtree(into, ignore_errors=True)
    (TARGET / "doc").rename(into)


def document_release(release: Release, into: Path) -> None:
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory)
        release.check_out(source)
        # The same dependencies, so that they are compiled once. Another version, so that cargo keeps our crates apart.
        shutil.copy(ROOT / "Cargo.lock", source)
        current, released = ((tree / "Cargo.toml").read_text().partition("[profile.") for tree in (ROOT, source))
        manifest = released[0] + current[1] + current[2]
        version = f'version = "0.0.{RELEASES.index(release)}"'
        (source / "Cargo.toml").write_text(re.sub(r'^version = ".*"', version, manifest, flags=re.M))
        document(source, into)


def semver_breaks(crate: str, released: Path, current: Path) -> list[str]:
    command = ["cargo", "semver-checks", "--release-type=minor", "--color=never"]
    command += [f"--baseline-rustdoc={released / crate}.json", f"--current-rustdoc={current / crate}.json"]
    checked = subprocess.run(command, capture_output=True, text=True)
    failures = re.findall(r"^(--- failure (\w+):.*?)(?=^--- |\Z)", checked.stdout, re.M | re.S)
    if checked.returncode != 0 and not failures:
        return [checked.stdout + checked.stderr]
    return [text for text, lint in failures if crate == CLIENT or lint not in ADDITIONS]


@functools.cache
def signatures(folder: Path) -> dict[str, set[str]]:
    documents: dict[str, Json] = {crate: json.loads((folder / f"{crate}.json").read_text()) for crate in CRATES}
    return {crate: set(Api(documents, crate, may_grow=crate != CLIENT).lines()) for crate in CRATES}


@pytest.fixture(scope="module")
def current():
    document(ROOT, TARGET / "current")
    return TARGET / "current"


@pytest.fixture(scope="module")
def released(request):
    compiler = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    folder = TARGET / f"{request.param.commit}-{compiler}"
    if not folder.exists():
        document_release(request.param, folder)
    return folder


@each_case
def test_a_crate_keeps_the_released_signatures(current, released, crate):
    kept = {line for line in signatures(released)[crate] if not any(name in line for name in CHANGED)}
    found = missing(kept, signatures(current)[crate])
    assert not found, "\n".join(found)


@each_case
def test_cargo_semver_checks_finds_no_break(current, released, crate):
    found = semver_breaks(crate, released, current)
    assert not found, "\n".join(found)
