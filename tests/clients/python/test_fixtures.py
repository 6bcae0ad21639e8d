"""The fixtures that the package gives to an application's tests."""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import felix.testing
import pytest

from rig.processes import PROGRAMS, ROOT
from rig.waiting import PATIENCE, until

MORE_TESTS = """
import os
import pytest
from felix.django import FelixCache

backend = FelixCache("pages", {"OPTIONS": {"credentials": "production.felix"}})

@pytest.mark.parametrize("round", range(2))
def test_each_test_has_a_clean_place(felix_sandbox, round):
    felix_sandbox.felixctl("cache", "create", "pages")
    assert backend.add("k", round)

def test_the_settings_of_the_developer_are_back():
    assert os.environ["FELIX_CREDENTIALS"] == "production.felix" and "FELIX_NAMESPACE" not in os.environ
"""

HANGS = """
import signal

def test_hangs(felix_sandbox):
    print(felix_sandbox.environment["FELIX_CONTROLPLANE_URL"], flush=True)
    signal.pause()
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """An application's folder. The node's directory is made in its `temporary`."""
    (tmp_path / "temporary").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path / "temporary"))
    monkeypatch.setenv("PATH", f"{PROGRAMS}:{os.environ['PATH']}")
    return tmp_path


def test_the_guides_test_passes_and_each_test_is_apart_from_the_others_and_from_production(project, monkeypatch):
    (example,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/python-testing.md").read_text(), re.DOTALL)
    Path("test_app.py").write_text(example + MORE_TESTS)
    monkeypatch.setenv("FELIX_CREDENTIALS", "production.felix")
    subprocess.run([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"], check=True, timeout=3 * PATIENCE)
    assert sorted(path.name for path in project.rglob("*")) == ["temporary", "test_app.py"]


async def test_a_client_from_before_a_sandbox_does_not_reach_its_cluster(dev, project):
    stream, cache = dev.stream(), dev.cache()
    with felix.connect() as client, felix.testing.Node() as node:
        awaited, producer = await felix.connect_async(), client.producer(stream)
        with node.sandbox():
            for call in (
                lambda: client.cache(cache).put("k", "test"),
                lambda: client.producer(stream),
                lambda: producer.send("test"),
                lambda: awaited.publish(stream, "test"),
            ):
                with pytest.raises(RuntimeError, match="outside the test's sandbox"):
                    call()
            await awaited.close()
        assert (client.cache(cache).get("k"), dev.records(stream)) == (None, [])


def test_the_node_and_its_data_go_when_pytest_is_killed(project):
    Path("test_app.py").write_text(HANGS)
    command = [sys.executable, "-m", "pytest", "-qs"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as run:
        try:
            address = "127.0.0.1", int(run.stdout.readline().rpartition(":")[2])
            socket.create_connection(address).close()
            (directory,) = project.glob("temporary/felix-node-*")
        finally:
            os.killpg(run.pid, signal.SIGKILL)
    until(lambda: not directory.exists(), "the data to be removed")
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(address)


def test_a_node_that_cannot_start_says_why(project):
    with pytest.raises(FileNotFoundError, match="set FELIXCTL"):
        felix.testing.Node("no-such-felixctl")
    broken = project / "felixctl"
    broken.write_text("#!/bin/sh\necho the disk is full >&2\n")
    broken.chmod(0o755)
    with pytest.raises(RuntimeError, match="the disk is full"):
        felix.testing.Node(broken)


def test_importing_the_package_needs_no_framework():
    program = "import felix.testing, sys; assert not {'pytest', 'django', 'gevent'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", program], check=True)
