"""Machines made of network namespaces, and the runner of the tests that use them.

Everything runs in a private network and process namespace, so nothing outside is reachable and nothing is left behind.
"""

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

from failure_logs import keep_logs

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/compose"))

from engine import NoEngine, apart  # noqa: E402

DEADLINE = 240
# The address of the test itself.
GATEWAY = "10.0.0.254"
NAMES = ["one", "two", "three", "four", "five", "six", "laptop"]
SYSTEM_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def shell(command, **options):
    return subprocess.run(shlex.split(command), check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def until(what, condition):
    end = time.monotonic() + DEADLINE
    while not (found := condition()):
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(0.3)
    return found


class Host:
    """A machine with its own address, name and files. It runs programs from a directory, or inside a root of its own."""

    def __init__(self, name, scratch, programs, root=None):
        number = NAMES.index(name) + 1
        self.name, self.address, self.root, self.service = name, f"10.0.0.{number}", root, None
        self.log = scratch / f"{name}.log"
        self.dir = root / "var/lib/felix-host" if root else scratch / name / "host"
        self.environment = {"PATH": f"{programs}:{SYSTEM_PATH}", "HOME": "/srv"}
        if not root:
            self.environment |= {"HOME": str(scratch / name), "FELIX_HOST_DIR": str(self.dir)}
        holder = ["unshare", "--net", "--uts", "sh", "-c", f"hostname {name} && echo && exec sleep infinity"]
        self.holder = subprocess.Popen(holder, stdout=subprocess.PIPE)
        self.holder.stdout.readline()
        self.enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--uts"]
        self.link = f"veth{self.holder.pid}"
        shell(f"ip link add {self.link} type veth peer name eth0 netns {self.holder.pid}")
        shell(f"ip link set {self.link} master hosts up")
        for words in ("link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"):
            shell(f"{shlex.join(self.enter)} ip {words}")

    def command(self, line, user="root"):
        chroot = ["chroot", f"--userspec={user}", str(self.root)] if self.root else []
        return [*self.enter, *chroot, *shlex.split(line)]

    def attempt(self, line, stdin="", **variables):
        environment = self.environment | variables
        return subprocess.run(
            self.command(line), env=environment, input=stdin, capture_output=True, text=True, timeout=DEADLINE
        )

    def run(self, line, stdin="", **variables):
        done = self.attempt(line, stdin, **variables)
        assert done.returncode == 0, f"{self.name}# {line}\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
        return done.stdout

    def refused(self, line, status, words, **variables):
        done = self.attempt(line, **variables)
        assert done.returncode == status and words in done.stderr, f"{line}: {done.returncode} {done.stderr}"

    def items(self, line):
        return json.loads(self.run(f"{line} --json"))["items"]

    def start(self, line="felix-host run", user="root"):
        with open(self.log, "a") as log:
            begun = log.tell()
            self.service = subprocess.Popen(self.command(line, user), env=self.environment, stdout=log, stderr=log)
        until(f"{self.name} to start", lambda: self.log.stat().st_size > begun)
        return self

    def stop(self):
        self.service.terminate()
        assert self.service.wait(DEADLINE) == 0

    def kill(self):
        self.service.kill()
        self.service.wait()

    def lose(self):
        """The machine goes silent without closing its connections."""
        if self.holder.poll() is None:
            shell(f"ip link delete {self.link}")
            self.holder.kill()
            self.holder.wait()
        if self.service:
            self.kill()

    def findings(self):
        """What `doctor` does not like. The disk of the test machine may be nearly full."""
        found = json.loads(self.attempt("felixctl doctor --json").stdout)["items"]
        return [one for one in found if one["status"] != "ok" and "its disk" not in one["detail"]]

    def await_health(self):
        try:
            until("a healthy cluster", lambda: not self.findings())
        except AssertionError as error:
            raise AssertionError(self.findings()) from error


class Network:
    def __init__(self, scratch, programs):
        self.scratch, self.programs, self.hosts = scratch, programs, {}

    def add(self, name, programs=None, root=None):
        self.hosts[name] = Host(name, self.scratch, programs or self.programs, root)
        return self.hosts[name]

    def cluster(self, *names):
        """Makes a cluster of these hosts, and adds the ones that do not exist yet."""
        first, *rest = hosts = [(self.hosts.get(name) or self.add(name)).start() for name in names]
        first.run(f"felixctl cluster init --address {first.address}")
        for host in rest:
            host.run(first.run("felixctl cluster invite"))
        return hosts

    def follow_guide(self, heading):
        """Runs the commands below a heading of the guide, and returns their number."""
        section = (ROOT / "docs/guides/install.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
        commands, printed = re.findall(r"^(\w+)# (.*)$", section, re.MULTILINE), []
        for name, line in commands:
            if line.endswith(" TOKEN"):
                assert printed[0].startswith(line.removesuffix("TOKEN")), printed
                line = printed.pop(0)
            printed += re.findall(r"felixctl cluster join .*", self.hosts[name].run(line))
        return len(commands)


@contextlib.contextmanager
def network(programs):
    with tempfile.TemporaryDirectory() as scratch:
        made = Network(Path(scratch), programs)
        try:
            yield made
            for log in made.scratch.glob("*.log"):
                assert "panicked" not in log.read_text(), log.name
        except BaseException:
            keep_logs(made.scratch)
            raise
        finally:
            for host in made.hosts.values():
                host.lose()
            mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
            for mount in reversed([mount for mount in mounts if mount.startswith(f"{scratch}/")]):
                shell(f"umount --lazy {mount}")


def isolate(prepare=lambda: None):
    """Starts this program again in private namespaces, and returns only there."""
    if os.getpid() != 1 or "FELIX_TEST_APART" not in os.environ:
        try:
            if os.geteuid() != 0:
                raise NoEngine("only root can make them")
            prepare()
            sys.exit(apart([sys.executable, *sys.argv], network=True, env=os.environ | {"FELIX_TEST_APART": "1"}))
        except NoEngine as why:
            print(f"SKIPPED: these tests need network namespaces: {why}")
            sys.exit(77)
    for words in (
        "link set lo up",
        "link add hosts type bridge",
        f"address add {GATEWAY}/24 dev hosts",
        "link set hosts up",
    ):
        shell(f"ip {words}")


def main(tests, prepare=lambda: None):
    """Runs the functions named test_*. The arguments are the directory of the programs and a part of a test's name.

    Those named test_long_* run only if that part is given.
    """
    isolate(prepare)
    passed = failed = 0
    for name, test in tests.items():
        part = "".join(sys.argv[2:])
        if name.startswith("test_") and part in name and (part or not name.startswith("test_long_")):
            began = time.monotonic()
            try:
                with network(Path(sys.argv[1]).resolve()) as made:
                    test(made)
                print(f"ok      {name} ({time.monotonic() - began:.0f} s)", flush=True)
                passed += 1
            except Exception:
                print(f"FAILED  {name}\n{traceback.format_exc()}", flush=True)
                failed += 1
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed or not passed else 0)
