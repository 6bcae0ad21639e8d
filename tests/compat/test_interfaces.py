"""Compares the interfaces that interfaces.py describes with those of the last release."""

import subprocess

import pytest

from compat.interfaces import INTERFACES
from compat.release import LAST_RELEASE, breaks
from rig.processes import PROGRAMS

pytestmark = [pytest.mark.quick, pytest.mark.xdist_group("interfaces")]

PIPELINES = [file for file in sorted(LAST_RELEASE.folder.glob("pipelines/*")) if file.suffix != ".txt"]
# The beginnings of lines that were changed on purpose. The changelog has the step for each.
CHANGED = (
    # A template stores no number of copies unless one was chosen.
    "[1] namespace template show rooms: $.caches[].replication_factor",
    "[1] namespace template show rooms: $.streams[].replication_factor",
    # A single node lists the health of its shards, as a cluster does.
    "[1] shard ls: $.items[].",
    "[1] shard info jobs: ",
    # Settings without an effect.
    "broker pub_ingress_wait",
    "broker pub_workers_per_conn",
    "broker quorum_reads",
    "broker subscriber_lane_shard",
    "broker subscriber_queue_capacity",
    "broker subscriber_writer_lanes",
)
NO_LONGER_SENT = "may be old_release"


@pytest.mark.parametrize("interface", INTERFACES)
def test_everything_released_is_still_there_and_requires_nothing_new(interface):
    released = (LAST_RELEASE.folder / f"{interface}.txt").read_text().splitlines()
    kept = {line for line in released if not line.startswith(CHANGED) and not line.endswith(NO_LONGER_SENT)}
    found = breaks(kept, set(INTERFACES[interface]()))
    assert not found, "\n".join(found)


@pytest.mark.parametrize("file", PIPELINES, ids=lambda file: file.name)
def test_a_released_pipeline_file_is_accepted_and_passes_its_tests(file):
    """The files hold what the JSON Schema does not describe: functions, ranges and the keys that go together."""
    verb = "test" if "\ntests:" in file.read_text() else "check"
    done = subprocess.run([PROGRAMS / "felix-pipeline", verb, file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
