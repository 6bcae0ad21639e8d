"""A temporary Felix for an application's tests. pytest gets it as fixtures, and other frameworks use it like this:

    with felix.testing.Node() as node, node.sandbox() as sandbox:
        sandbox.felixctl("stream", "create", "orders")
        felix.connect().publish("orders", "hello")
"""

from __future__ import annotations

import contextlib
import importlib.metadata
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ._calls import sandboxes

if TYPE_CHECKING:
    from typing import Self

_START_SECONDS = 120
_POLL_SECONDS = 0.02
# The variables that say where and as whom a client or `felixctl` connects. The developer's own never reach a test.
_SETTINGS = (
    "FELIX_AUTH_",
    "FELIX_BROKER_ADMIN_URL",
    "FELIX_BROKERS",
    "FELIX_CA_FILE",
    "FELIX_CLIENT_",
    "FELIX_CONTEXT",
    "FELIX_CONTROLPLANE_",
    "FELIX_CREDENTIALS",
    "FELIX_NAMESPACE",
    "FELIX_SERVER_NAME",
    "FELIX_SERVICE_ACCOUNT_",
)


class Node:
    """Runs `felixctl dev` on free ports. It ends, and its data is removed, with `close` or when this process dies.

    `felixctl` is the program's path. By default it comes from the variable `FELIXCTL`, or else from the wheel
    `felixctl`, or else from `PATH`.
    """

    def __init__(self, felixctl: str | os.PathLike[str] | None = None) -> None:
        name = os.fspath(felixctl or os.environ.get("FELIXCTL") or _packaged_felixctl() or "felixctl")
        if not (program := shutil.which(name)):
            raise FileNotFoundError(f"there is no program {name!r}; put felixctl on PATH, or set FELIXCTL to its path")
        self._felixctl = os.path.abspath(program)
        self.directory = Path(tempfile.mkdtemp(prefix="felix-node-"))
        """The temporary directory that holds the node's data."""
        ready = self.directory / "ready.json"
        command = [self._felixctl, "dev", "--no-context", "--port-base", "0", "--ready-file", str(ready)]
        command += ["--data-dir", str(self.directory / "data")]
        supervisor = [sys.executable, "-I", str(Path(__file__).with_name("_supervisor.py")), str(self.directory)]
        with tempfile.TemporaryFile() as log:
            self._supervisor = subprocess.Popen(
                supervisor + command,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env={name: value for name, value in os.environ.items() if not name.startswith("FELIX_")},
                # A signal to our process group must not end it before it has cleaned up.
                start_new_session=True,
            )
            self._owner = os.getpid()
            deadline = time.monotonic() + _START_SECONDS
            try:
                while not ready.exists():
                    if self._supervisor.poll() is not None or time.monotonic() > deadline:
                        log.seek(0)
                        raise RuntimeError(f"`felixctl dev` did not start:\n{log.read().decode(errors='replace')}")
                    time.sleep(_POLL_SECONDS)
                self._ready: dict[str, Any] = json.loads(ready.read_text())
            except BaseException:
                self.close()
                raise

    @contextlib.contextmanager
    def sandbox(self) -> Iterator[Sandbox]:
        """Creates an empty namespace for a `with` block, and deletes it afterwards.

        During the block, `felix.connect()` connects to it, also in child processes. A client that connected outside
        a sandbox raises `RuntimeError` instead of reaching its cluster.
        """
        sandbox = Sandbox(self, f"test-{os.urandom(6).hex()}")
        sandbox.felixctl("namespace", "create", sandbox.namespace)
        before = _replace_settings(sandbox.environment)
        sandboxes.append(sandbox)
        try:
            yield sandbox
        finally:
            sandboxes.remove(sandbox)
            _replace_settings(before)
            sandbox.felixctl("namespace", "rm", sandbox.namespace, "--yes")

    def close(self) -> None:
        """Stops the node, and deletes its data."""
        if self._owner == os.getpid() and self._supervisor.stdin and not self._supervisor.stdin.closed:
            # Closing the pipe is not enough, because a forked child may hold it too.
            self._supervisor.communicate(b"stop")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Sandbox:
    """A namespace that belongs to one test, from `Node.sandbox` or the pytest fixture `felix_sandbox`.

    Its attribute `namespace` is the namespace's name.
    """

    def __init__(self, node: Node, namespace: str) -> None:
        self._node, self.namespace = node, namespace
        ready = node._ready
        self.environment: dict[str, str] = {
            "FELIX_BROKERS": ",".join(ready["brokers"]),
            "FELIX_AUTH_TENANT": ready["tenant"],
            "FELIX_AUTH_TOKEN": ready["token"],
            "FELIX_NAMESPACE": namespace,
            "FELIX_CA_FILE": ready["ca_file"],
            "FELIX_SERVER_NAME": ready["server_name"],
            "FELIX_CONTROLPLANE_URL": ready["controlplane_url"],
            "FELIX_CONTROLPLANE_TOKEN": ready["controlplane_token"],
        }
        """The variables with which a program reaches the namespace."""

    def felixctl(self, *arguments: str) -> str:
        """Runs `felixctl` in the namespace, and returns what it printed. It raises `RuntimeError` if that fails."""
        done = subprocess.run(
            [self._node._felixctl, *arguments],
            # With this home, it finds none of the developer's contexts.
            env={"HOME": str(self._node.directory), **self.environment},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        if done.returncode != 0:
            raise RuntimeError(f"`felixctl {' '.join(arguments)}` exited with {done.returncode}:\n{done.stderr}")
        return done.stdout


def _packaged_felixctl() -> str | None:
    """The program that the wheel `felixctl` installed. It is not on `PATH` unless the environment was activated."""
    with contextlib.suppress(importlib.metadata.PackageNotFoundError):
        for file in importlib.metadata.files("felixctl") or []:
            if file.name == "felixctl":
                return str(file.locate())
    return None


def _replace_settings(settings: dict[str, str]) -> dict[str, str]:
    """Returns the variables that it removed."""
    removed = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith(_SETTINGS)}
    os.environ.update(settings)
    if backend := sys.modules.get("felix.django"):
        backend._connections.clear()
    return removed
