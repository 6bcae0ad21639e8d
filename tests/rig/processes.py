"""Finds Felix's programs, and runs them in a home directory of the test's own."""

import contextlib
import json
import os
import re
import signal
import subprocess
import tempfile
import urllib.request
from pathlib import Path

from rig.waiting import PATIENCE, until

ROOT = Path(__file__).resolve().parents[2]
PROGRAMS = Path(os.environ["FELIX_PROGRAMS"]).resolve()
# Only these variables reach a program, so that the developer's own context and credentials never do.
INHERITED = re.compile(r"PATH|LC_ALL|TMPDIR|PYTHON\w+|SCRAMBLE_\w+|FELIX_(TRANSPORT|PROGRAMS|KAFKA_CLIENTS|TEST_\w+)")


@contextlib.contextmanager
def scratch():
    """A temporary directory, for code that has no `tmp_path`."""
    with tempfile.TemporaryDirectory(prefix="felix-test-") as name:
        yield Path(name)


class Home:
    """A directory and the processes that run in it. Leaving its `with` block kills them, and fails if one panicked."""

    def __init__(self, home):
        self.home = Path(home)
        self.home.mkdir(parents=True, exist_ok=True)
        self.felixctl = str(PROGRAMS / "felixctl")
        self.environment = {name: value for name, value in os.environ.items() if INHERITED.fullmatch(name)}
        self.environment["HOME"] = str(self.home)
        self.cleanup = contextlib.ExitStack()

    def __enter__(self):
        try:
            self.set_up()
        except BaseException:
            self.cleanup.close()
            raise
        return self

    def set_up(self):
        """A subclass starts its servers here."""

    def __exit__(self, *_):
        self.cleanup.close()
        for log in self.home.glob("*.log"):
            _, panic, rest = log.read_text(errors="replace").partition("panicked at")
            assert not panic, f"{log}: {panic}{rest[:1000]}"

    def spawn(self, name, command, variables=None, **options):
        """Starts a program, which writes to NAME.out and NAME.log. Felix's own programs need no directory."""
        program, *arguments = command
        if "/" not in str(program) and (PROGRAMS / program).is_file():
            program = PROGRAMS / program
        options = {"stdin": subprocess.PIPE, "bufsize": 0, "env": self.environment | (variables or {})} | options
        with open(self.home / f"{name}.out", "w") as out, open(self.home / f"{name}.log", "a") as log:
            process = subprocess.Popen([program, *map(str, arguments)], stdout=out, stderr=log, **options)
        self.cleanup.callback(end, process)
        return process

    def started(self, name, process, condition):
        """Returns the first true answer of `condition`. Fails with the log if the process ends first."""

        def answer():
            assert process.poll() is None, f"{name} ended with status {process.returncode}:\n{self.log(name)[-3000:]}"
            return condition()

        return until(answer, f"{name} to start")

    def log(self, name):
        """The standard error of every process that was spawned under this name."""
        return (self.home / f"{name}.log").read_text(errors="replace")

    def output(self, name):
        """The complete lines that a spawned process has printed."""
        return (self.home / f"{name}.out").read_text().split("\n")[:-1]

    def attempt(self, *arguments, timeout="10s", stdin=""):
        """Runs felixctl, which may fail. Returns the finished process."""
        command = [self.felixctl, *map(str, arguments), "--timeout", timeout]
        return subprocess.run(command, env=self.environment, input=stdin, capture_output=True, text=True, check=False)

    def run(self, *arguments, stdin=""):
        """Runs felixctl, which must succeed, and returns what it printed."""
        __tracebackhide__ = True
        done = self.attempt(*arguments, timeout="60s", stdin=stdin)
        if done.returncode != 0:
            raise AssertionError(f"felixctl {' '.join(done.args[1:])}: status {done.returncode}\n{done.stderr}")
        return done.stdout

    def json(self, *arguments):
        """Runs felixctl, which must succeed, and parses its answer."""
        return json.loads(self.run(*arguments, "--json"))


def end(process):
    process.kill()
    process.wait()
    if process.stdin:
        process.stdin.close()


def stop(*processes, how=signal.SIGTERM):
    """Signals the processes at the same time, and waits for them to end."""
    for process in processes:
        process.send_signal(how)
    for process in processes:
        process.wait(PATIENCE)


def pause(process):
    """Pauses a process and waits for that. On a busy machine its threads keep running for a while after the signal."""
    process.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


@contextlib.contextmanager
def slow_flushes(process, delay_ms, log, calls=os.devnull):
    """Delays each of the process's flushes to disk. strace writes its messages to `log`, and the flushes to `calls`."""
    command = f"strace -f -o {calls} -e fsync,fdatasync -e inject=fsync,fdatasync:delay_enter={delay_ms}ms"
    with open(log, "w") as errors:
        tracer = subprocess.Popen([*command.split(), "-p", str(process.pid)], stderr=errors)
    try:
        assert "attached" in until(lambda: "\n" in log.read_text() and log.read_text(), "strace to attach")
        yield
    finally:
        end(tracer)


def is_ready(admin_url):
    with contextlib.suppress(OSError), urllib.request.urlopen(f"{admin_url}/ready", timeout=5):
        return True
    return False


def metric(admin_url, name):
    """The sum of a metric over its labels. It must exist."""
    with urllib.request.urlopen(f"{admin_url}/metrics", timeout=60) as page:
        values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", page.read().decode(), re.MULTILINE)
    assert values, f"{admin_url} has no metric {name}"
    return sum(map(float, values))
