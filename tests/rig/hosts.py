"""A pytest plugin that gives tests machines made of network namespaces, on which they install Felix as users do.

The machines and the test share a private network, so nothing outside is reachable.
"""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from rig.cluster import USUAL
from rig.namespaces import private_network
from rig.processes import PROGRAMS, ROOT, Home
from rig.waiting import PATIENCE, nothing, until

# The address of the test itself.
GATEWAY = "10.0.0.254"
# These have the addresses 10.0.0.1 to 10.0.0.7, as in the guides. Other machines get later ones.
NAMES = ["one", "two", "three", "four", "five", "six", "laptop"]
SYSTEM_PATH = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Lower than a cluster's, because it also stretches the elections among the hosts.
STRETCHED = 3_000


@pytest.fixture
def network(tmp_path):
    """A network without machines. A test of failover sets its `failure_timeout` to `USUAL` before it adds any."""
    with Network(tmp_path) as made:
        yield made


def shell(command, **options):
    return subprocess.run(shlex.split(command), check=True, stdout=subprocess.PIPE, text=True, **options).stdout


class Host:
    """A machine with its own address, name and files. It runs programs from a directory, or in its own root."""

    def __init__(self, name, number, network, programs, root=None):
        self.network, scratch = network, network.home
        self.name, self.address, self.root, self.service = name, f"10.0.0.{number}", root, None
        self.log = scratch / f"{name}.log"
        self.dir = root / "var/lib/felix-host" if root else scratch / name / "host"
        self.environment = {"PATH": f"{programs}:{SYSTEM_PATH}", "HOME": "/srv"}
        self.environment |= {name: value for name, value in os.environ.items() if name.startswith("SCRAMBLE_")}
        if not root:
            self.environment |= {"HOME": str(scratch / name), "FELIX_HOST_DIR": str(self.dir)}
        holder = ["unshare", "--net", "--uts", "sh", "-c", f"hostname {name} && echo && exec sleep infinity"]
        self.holder = subprocess.Popen(holder, stdout=subprocess.PIPE)
        with self.holder.stdout as started:
            assert started.readline(), f"{name} got no namespaces"
        # While this is open, no other namespace can get the same number.
        self.namespace = os.open(f"/proc/{self.holder.pid}/ns/net", os.O_RDONLY)
        self.enter = ["nsenter", f"--target={self.holder.pid}", "--net", "--uts"]
        self.link = f"veth{self.holder.pid}"

    def plug_in(self):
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
            self.command(line), env=environment, input=stdin, capture_output=True, text=True, timeout=PATIENCE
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
        until(lambda: self.log.stat().st_size > begun, f"{self.name} to start")
        return self

    def stop(self):
        self.service.terminate()
        assert self.service.wait(PATIENCE) == 0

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

    @contextlib.contextmanager
    def firewall(self, *rules, action="DROP"):
        """Drops or rejects the packets that match these rules of iptables during the block."""
        for rule in rules:
            self.run(f"iptables -A {rule} -j {action}")
        yield
        self.run("iptables -F")

    def processes(self):
        """The ids of the processes in the machine's network namespace, all of which the test has started."""
        own, found = os.fstat(self.namespace), []
        for link in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.path.samestat(own, (link / "ns/net").stat()):
                    found.append(int(link.name))
        return found

    def destroy(self):
        """Kills everything that runs on the machine."""

        def kill_all():
            for pid in (running := self.processes()):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return nothing(running)

        until(kill_all, f"the processes of {self.name} to end")
        for process in filter(None, (self.holder, self.service)):
            process.wait()
        os.close(self.namespace)

    def findings(self):
        """What `doctor` does not like."""
        found = json.loads(self.attempt("felixctl doctor --json").stdout)["items"]
        if "FAKETIME" in self.environment:
            # A certificate's age comes from its file's time, which libfaketime does not move.
            found = [one for one in found if "its certificate expires" not in one["detail"]]
        return [one for one in found if one["status"] != "ok"]

    def problems(self, reason):
        """The fields of each problem that `doctor` finds with this reason, by its check."""
        found = {one["check"]: one["problem"] for one in self.findings() if one["problem"]}
        return {check: problem for check, problem in found.items() if problem["reason"] == reason}

    def await_health(self):
        try:
            until(lambda: not self.findings(), "a healthy cluster")
        except AssertionError as error:
            raise AssertionError(self.findings()) from error


class Network(Home):
    """Leaving its `with` block kills whatever runs on its machines, and fails if a program panicked."""

    def __init__(self, home):
        super().__init__(home)
        self.programs, self.hosts, self.failure_timeout = PROGRAMS, {}, STRETCHED

    def set_up(self):
        self.cleanup.enter_context(private_network())
        for words in ("link add hosts type bridge", f"address add {GATEWAY}/24 dev hosts", "link set hosts up"):
            shell(f"ip {words}")

    def add(self, name, programs=None, root=None):
        number = NAMES.index(name) + 1 if name in NAMES else len(NAMES) + len(self.hosts) + 1
        host = self.hosts[name] = Host(name, number, self, programs or self.programs, root)
        self.cleanup.callback(host.destroy)
        host.plug_in()
        # Released programs refuse the variable.
        if self.failure_timeout != USUAL:
            host.environment["FELIX_CONTROLPLANE_FAILURE_TIMEOUT_MS"] = str(self.failure_timeout)
        return host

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
