"""Compares the interfaces that interfaces.py describes with those of each release."""

import functools
import subprocess

import pytest

from compat.interfaces import INTERFACES
from compat.release import RELEASES, breaks
from rig.processes import PROGRAMS

pytestmark = [pytest.mark.quick, pytest.mark.xdist_group("interfaces")]

# The first release had no pipelines, and the script of commands needs the third.
UNRECORDED = {(RELEASES[0], "pipeline-keys"), (RELEASES[0], "felixctl-output"), (RELEASES[1], "felixctl-output")}
CASES = [(one, name) for one in RELEASES for name in INTERFACES if (one, name) not in UNRECORDED]
PIPELINES = [file for one in RELEASES for file in sorted(one.folder.glob("pipelines/*")) if file.suffix != ".txt"]
# The beginnings of lines that were changed on purpose. The changelog has the step for each.
CHANGED = (
    # A template stores no number of copies unless one was chosen.
    "[1] namespace template show rooms: $.caches[].replication_factor",
    "[1] namespace template show rooms: $.streams[].replication_factor",
)


@functools.cache
def current(interface):
    return set(INTERFACES[interface]())


@pytest.mark.parametrize(("release", "interface"), CASES, ids=str)
def test_everything_released_is_still_there_and_requires_nothing_new(release, interface):
    released = (release.folder / f"{interface}.txt").read_text().splitlines()
    found = breaks({line for line in released if not line.startswith(CHANGED)}, current(interface))
    assert not found, "\n".join(found)


@pytest.mark.parametrize("file", PIPELINES, ids=lambda file: f"{file.parents[1].name}-{file.name}")
def test_a_released_pipeline_file_is_accepted_and_passes_its_tests(file):
    """The files hold what the JSON Schema does not describe: functions, ranges and the keys that go together."""
    verb = "test" if "\ntests:" in file.read_text() else "check"
    done = subprocess.run([PROGRAMS / "felix-pipeline", verb, file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
