"""A Docker engine with mounts, a network and processes of its own.

Nothing else sees what it starts, mounts and routes, and the kernel removes all of that however the test ends.
An engine that already runs on this machine is not touched.
"""

import contextlib
import fcntl
import json
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from rig.namespaces import CLONE_NEWNET, LIBC, private_network
from rig.waiting import until

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "felix"
TOOLS = ("debootstrap", "docker", "dockerd", "strip", "setpriv", "unshare")
# Seconds that an engine may take to stop.
STOP_WAIT = 30
# Runs a command as process 1 of new namespaces. Everything in them ends with that command, or with the caller.
APART = "setpriv --pdeathsig KILL unshare --mount --ipc --pid --fork --kill-child=KILL --mount-proc --".split()
# The shell stays, to reap the processes that the engine orphans.
HIDE_AND_RUN = ["sh", "-c", 'mount -t tmpfs tmpfs /run && mount -t tmpfs tmpfs /etc/docker && "$@"; exit', "sh"]
# Bytes that images and containers take at most: with a driver that shares what is equal, and with one that copies.
ROOM, ROOM_OF_COPIES = 4 << 30, 30 << 30
CONTAINERS = 10
# Each is tried in turn. Published ports pass through docker-proxy, so the second way is enough for this test.
WAYS = ([], ["--iptables=false", "--ip6tables=false"])


def no_engine(why):
    pytest.skip(f"no Docker engine can start here: {why}")


@contextlib.contextmanager
def place():
    """A directory for all that an engine writes, and nothing of it afterwards. What killed runs left goes first."""
    if lacking := [name for name in TOOLS if not shutil.which(name)]:
        no_engine(f"{', '.join(lacking)} cannot be found")
    tried = subprocess.run([*APART, "true"], capture_output=True, text=True)
    if tried.returncode != 0:
        no_engine(f"namespaces cannot be made: {tried.stderr.strip()}")
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "engines.lock", "w") as all_of_them:
        fcntl.flock(all_of_them, fcntl.LOCK_EX)
        for old in CACHE.glob("engine-*"):
            with open(old / "lock", "w") as lock, contextlib.suppress(BlockingIOError):
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                remove(old)
        directory = Path(tempfile.mkdtemp(prefix="engine-", dir=CACHE))
        lock = open(directory / "lock", "w")
        fcntl.flock(lock, fcntl.LOCK_EX)
    free = shutil.disk_usage(directory).free
    try:
        raise_cpu_share(directory.name)
        if free < ROOM:
            no_engine(f"{free >> 20} MiB are free below {CACHE}, and {ROOM >> 20} are needed")
        yield directory
    finally:
        remove(directory)
        lock.close()


def raise_cpu_share(cgroup):
    """By default, the kernel gives all containers together only as much of a busy CPU as one thread of another test."""
    # The files and default weights of cgroups v1 and v2. A machine has one of them.
    for root, file, usual in (("/sys/fs/cgroup/cpu", "cpu.shares", 1024), ("/sys/fs/cgroup", "cpu.weight", 100)):
        if Path(root, "cgroup.procs").exists():
            with contextlib.suppress(OSError):
                Path(root, cgroup).mkdir()
                Path(root, cgroup, file).write_text(str(usual * CONTAINERS))


def remove(directory):
    # Processes that were killed may still be on their way out.
    until(lambda: subprocess.run(["rm", "-rf", directory], capture_output=True).returncode == 0, f"{directory} to go")
    for group in [*Path("/sys/fs/cgroup").glob(directory.name), *Path("/sys/fs/cgroup").glob(f"*/{directory.name}")]:
        for below, _, _ in os.walk(group, topdown=False):
            with contextlib.suppress(OSError):
                os.rmdir(below)


@contextlib.contextmanager
def configuration():
    """The folder for an engine's own key, which is hidden below another mount while one of ours runs."""
    folder = Path("/etc/docker")
    made = not folder.exists()
    folder.mkdir(exist_ok=True)
    try:
        yield
    finally:
        if made:
            with contextlib.suppress(OSError):
                folder.rmdir()


@contextlib.contextmanager
def start(directory):
    """Starts an engine, and puts this thread in its network.

    Yields the environment in which `docker` reaches the engine, and the root of its files. The paths and process ids
    that the engine reports are valid below that root.
    """
    for name in ("client", "tmp"):
        (directory / name).mkdir()
    (directory / "daemon.json").write_text("{}")
    theirs = ("DOCKER_", "COMPOSE_", "BUILDKIT_", "FELIX_")
    environment = {
        key: value
        for key, value in os.environ.items()
        if not key.startswith(theirs) and not key.lower().endswith("_proxy")
    } | {
        "DOCKER_CONFIG": str(directory / "client"),
        "TMPDIR": str(directory / "tmp"),
        # The builder that every engine has.
        "DOCKER_BUILDKIT": "0",
        "COMPOSE_DOCKER_CLI_BUILD": "0",
    }
    with configuration(), private_network():
        for way in WAYS:
            with daemon(directory, way) as process:
                root = Path(f"/proc/{process.pid}/root")
                environment["DOCKER_HOST"] = f"unix://{root}/run/docker.sock"
                if driver := storage_driver(process, root, environment):
                    free = shutil.disk_usage(directory).free
                    if driver == "vfs" and free < ROOM_OF_COPIES:
                        no_engine(f"its driver is vfs, which needs {ROOM_OF_COPIES >> 30} GiB; {free >> 30} are free")
                    yield environment, root
                    return
    no_engine("dockerd ends: " + " / ".join((directory / "dockerd.log").read_text().splitlines()[-3:]))


@contextlib.contextmanager
def daemon(directory, options):
    with open(directory / "dockerd.log", "w") as log:
        line = [*APART, *HIDE_AND_RUN, *command(directory), *options]
        process = subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process
    finally:
        # The engine may have ended already.
        with contextlib.suppress(OSError, IndexError, subprocess.TimeoutExpired):
            os.kill(first_child(first_child(process.pid)), signal.SIGTERM)
            process.wait(STOP_WAIT)
        process.kill()
        process.wait()


def first_child(pid):
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])


def storage_driver(process, root, environment):
    """Waits for the engine to answer. Returns nothing if it ends first."""

    def driver():
        # Until the new /run is mounted, the path leads to the socket of the machine's own engine.
        with contextlib.suppress(OSError):
            if (root / "run").stat().st_dev != Path("/run").stat().st_dev:
                return said(environment, "version") and said(environment, "info", "--format", "{{.Driver}}")

    until(lambda: process.poll() is not None or driver(), "dockerd to start")
    return driver()


def command(directory):
    return [
        "dockerd",
        f"--config-file={directory}/daemon.json",
        f"--data-root={directory}/data",
        "--exec-root=/run/docker",
        "--pidfile=/run/docker.pid",
        "--host=unix:///run/docker.sock",
        "--exec-opt=native.cgroupdriver=cgroupfs",
        f"--cgroup-parent=/{directory.name}",
        "--log-level=warn",
    ]


def said(environment, *arguments):
    """What docker says; nothing if it fails."""
    try:
        done = subprocess.run(["docker", *arguments], env=environment, capture_output=True, text=True, timeout=30)
    except (FileNotFoundError, subprocess.TimeoutExpired):
        return ""
    return done.stdout.strip() if done.returncode == 0 else ""


def docker(environment, *arguments):
    """What docker says; it has to succeed."""
    done = subprocess.run(["docker", *arguments], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, f"docker {arguments}: {done.stderr[-2000:]}"
    return done.stdout


def inspect(environment, *things):
    return json.loads(docker(environment, "inspect", *things))


@contextlib.contextmanager
def network_of(process):
    """Sockets that are made during the block stay in the network of a process, given by its directory in /proc."""
    with open("/proc/thread-self/ns/net") as own, open(process / "ns/net") as other:
        assert LIBC.setns(other.fileno(), CLONE_NEWNET) == 0
        try:
            yield
        finally:
            assert LIBC.setns(own.fileno(), CLONE_NEWNET) == 0
