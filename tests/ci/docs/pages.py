"""Runs the code blocks of a page in one shell, with a temporary home and free loopback ports."""

import contextlib
import os
import re
import shlex
import signal
import subprocess
import sys
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

from rig.ports import free_ports
from rig.processes import PROGRAMS, ROOT, scratch

SECONDS_PER_PAGE = 120
# The default ports, in the order in which `felixctl dev --port-base` assigns them.
DEV_PORTS = [5000, 8080, 8443, 9095, 8081, 9092, 8082, 8787, 9400]
# For what a page starts beside the node.
OTHER_PORTS = [8099, 8100]
EXAMPLES = {
    r"https://login\.example(\.com/realms/work)?": "http://127.0.0.1:9400",
    r"https://felix\.example\.com:8443": "http://127.0.0.1:8443",
    r"billing\.example": "127.0.0.1:8100",
    r"felix\.example(\.com)?": "localhost",
    r"0\.0\.0\.0": "127.0.0.1",
    r"(?<![\w/])/(?=etc/felix|var/lib/felix|run/secrets|backup/)": "HOME_DIRECTORY/",
}


@dataclass
class Shell:
    """Commands for what the page asks in prose, or takes for granted."""

    script: str


@dataclass
class Run:
    """Runs the block that contains `marker`, after `edits`. Its output must contain everything in `prints`."""

    marker: str
    edits: dict[str, str] = field(default_factory=dict)
    prints: tuple[str, ...] = ()


class RunPython(Run):
    """Like `Run`, for a block that is a Python program."""


@dataclass
class Save:
    """Appends the block that contains `marker` to a file."""

    marker: str
    file: str


@dataclass
class Shows:
    """Every line of the block that contains `marker` is a line of the previous step's output."""

    marker: str


class NotRun:
    """Blocks that no test takes from the page, and why."""

    def __init__(self, reason: str, *markers: str) -> None:
        self.reason, self.markers = reason, markers


class RunBy:
    """Blocks that another test takes from the page."""

    def __init__(self, test: str, *markers: str) -> None:
        self.test, self.markers = test, markers


Step = Shell | Run | Save | Shows | NotRun | RunBy


def blocks_of(page: Path) -> list[str]:
    """Returns the fenced and the indented blocks."""
    found = re.findall(r"^ *```\w*\n(.*?)^ *```$|(?<=\n\n)((?: {4}[^\n]*\n)+)", page.read_text(), re.M | re.S)
    return [textwrap.dedent(fenced or indented) for fenced, indented in found]


def match_blocks(page: Path, steps: list[Step]) -> dict[str, str]:
    """Gives each marker the first free block that contains it. Fails if a marker or a block is left over."""
    free, matched = blocks_of(page), {}
    for step in steps:
        if isinstance(step, RunBy):
            assert page.stem in (ROOT / step.test).read_text(), f"{step.test} does not read this page"
        if isinstance(step, Shell):
            continue
        for marker in step.markers if isinstance(step, NotRun | RunBy) else [step.marker]:
            block = next((block for block in free if marker in block), None)
            assert block, f"no block contains {marker!r}; update tests/ci/docs/test_guides.py"
            free.remove(block)
            matched[marker] = block
    assert not free, "add these blocks to tests/ci/docs/test_guides.py:\n" + "\n".join(free)
    return matched


def script_of(step: Shell | Run | Save, blocks: dict[str, str]) -> str:
    if isinstance(step, Shell):
        return step.script
    text = blocks[step.marker]
    if isinstance(step, Save):
        return f"cat >>{step.file} <<'END_OF_BLOCK'\n{text}END_OF_BLOCK"
    for old, new in step.edits.items():
        assert old in text, f"the block with {step.marker!r} no longer contains {old!r}"
        text = text.replace(old, new)
    if isinstance(step, RunPython):
        return f"{shlex.quote(sys.executable)} -B - <<'END_OF_BLOCK'\n{text}END_OF_BLOCK"
    # Removes prompts.
    return re.sub(r"^\w+[#$] ", "", text, flags=re.M)


def localise(script: str, home: Path) -> str:
    """Replaces the manual's hosts, ports and system directories with the test's own."""
    free = free_ports(len(DEV_PORTS)) + free_ports(len(OTHER_PORTS))
    ports = dict(zip(DEV_PORTS + OTHER_PORTS, free, strict=True))
    for example, own in EXAMPLES.items():
        script = re.sub(example, own, script)
    for host, port in re.findall(r"(?:(?<=://)|(?=[\w.-]+:\d{4}\b))([\w.-]+)(?::(\d+))?", script):
        is_own = host in ("127.0.0.1", "localhost") and (not port or int(port) in ports)
        assert is_own, f"{host}:{port} is not a server of this test; add it to tests/ci/docs/pages.py"
    script = re.sub(r"(127\.0\.0\.1|localhost):(\d+)", lambda it: f"{it[1]}:{ports[int(it[2])]}", script)
    script = re.sub(r"felixctl dev(?! --port-base)", f"felixctl dev --port-base {free[0]}", script)
    return script.replace("HOME_DIRECTORY", str(home))


def execute(script: str, home: Path) -> bool:
    """Returns whether the script succeeded in time. No process outlives it."""
    (home / "page.sh").write_text(Path(__file__).with_name("prelude.sh").read_text() + script)
    path = f"{home}/bin:{PROGRAMS}:{PROGRAMS}/examples:{os.environ['PATH']}"
    environment = {"HOME": str(home), "TMPDIR": str(home), "PATH": path}
    shell = subprocess.Popen(["bash", "page.sh"], cwd=home, env=environment, stdin=subprocess.DEVNULL, process_group=0)
    try:
        return shell.wait(SECONDS_PER_PAGE) == 0
    except subprocess.TimeoutExpired:
        return False
    finally:
        shell.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            shell.wait(20)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)


def lines_of(text: str) -> set[str]:
    return {" ".join(line.split()) for line in text.splitlines()}


def follow(page: Path, steps: list[Step]) -> None:
    """Fails if a block is not listed, a command fails, or the output is not what the page says."""
    blocks = match_blocks(page, steps)
    scripts = {at: script_of(step, blocks) for at, step in enumerate(steps) if isinstance(step, Shell | Run | Save)}
    if not scripts:
        return
    with scratch() as home:
        whole = "".join(f"exec >>{at}.out 2>&1\n{script}\n" for at, script in scripts.items())
        succeeded = execute(localise(whole, home), home)
        outputs = {at: file.read_text() for at in scripts if (file := home / f"{at}.out").exists()}
    transcript = "".join(f"$ {scripts[at].strip()}\n{output[-1500:]}\n" for at, output in outputs.items())
    assert succeeded, f"the last step failed or did not end:\n{transcript}"
    for at, step in enumerate(steps):
        if isinstance(step, Run):
            missing = [text for text in step.prints if text not in outputs[at]]
            assert not missing, f"the block with {step.marker!r} did not print {missing}:\n{transcript}"
        elif isinstance(step, Shows):
            wrong = lines_of(blocks[step.marker]) - lines_of(outputs[at - 1])
            assert not wrong, f"the page shows {wrong}, which was not printed:\n{transcript}"
