"""The faults of one host's network, disk and clock, each with the problem that `doctor` must find."""

import contextlib
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field

from rig import processes
from rig.faketime import Clock
from rig.hosts import shell
from rig.namespaces import mounted
from rig.waiting import until

PORTS = [5000, 5001, 8443, 8444, 8445, 9092]


@dataclass
class Fault:
    # Takes a host, and returns a context manager.
    apply: Callable
    reason: str
    fields: dict = field(default_factory=dict)
    # Whether the host must stop leading shards.
    moves_leaders: bool = True
    # Runs for each host before its start.
    prepare: Callable = lambda host: None


def closed(direction, ports, tcp="", action="DROP", **options):
    chain = {"incoming": "INPUT -i eth0", "outgoing": "OUTPUT -o eth0"}[direction]
    rules = [f"{chain} -p {protocol} --dport {port}" for port in ports for protocol in (f"tcp {tcp}", "udp")]
    return Fault(lambda host: host.firewall(*rules, action=action), f"{direction}_blocked", {"ports": ports}, **options)


def cut_off(host):
    return host.firewall("INPUT -i eth0", "OUTPUT -o eth0")


@contextlib.contextmanager
def other_address(host):
    def change(old, new):
        host.run(f"ip address delete {old}/24 dev eth0")
        host.run(f"ip address add {new}/24 dev eth0")

    change(host.address, "10.0.0.200")
    yield
    change("10.0.0.200", host.address)


@contextlib.contextmanager
def lose_packets(host):
    """In both directions. The receivers drop them, because TCP notices a drop on its own machine."""
    some = "-m statistic --mode random --probability 0.3"
    from_host = f"INPUT -s {host.address} ! -i lo {some}"
    with contextlib.ExitStack() as rules:
        for machine in host.network.hosts.values():
            rules.enter_context(machine.firewall(f"INPUT -i eth0 {some}" if machine is host else from_host))
        shell(f"iptables -A {from_host} -j DROP")
        yield
        shell(f"iptables -D {from_host} -j DROP")


@contextlib.contextmanager
def slow_link(host):
    limit = "root tbf rate 128kbit burst 4kb latency 1s"
    host.run(f"tc qdisc add dev eth0 {limit}")
    shell(f"tc qdisc add dev {host.link} {limit}")
    yield
    host.run("tc qdisc del dev eth0 root")
    shell(f"tc qdisc del dev {host.link} root")


def give_disk(host):
    image = host.log.with_suffix(".image")
    shell(f"mkfs.ext4 -q {image} 4G")
    host.dir.mkdir(parents=True)
    host.network.cleanup.enter_context(mounted("-o", "loop", image, at=host.dir))


@contextlib.contextmanager
def hang_disk(host):
    assert host.dir.is_mount()
    shell(f"fsfreeze --freeze {host.dir}")
    try:
        yield
    finally:
        shell(f"fsfreeze --unfreeze {host.dir}")


@contextlib.contextmanager
def break_disk(host):
    """The file system refuses writes, as after an error. Mounting it again needs its files to be closed."""
    assert host.dir.is_mount()
    shell(f"mount -o remount,abort {host.dir}")
    yield
    until(lambda: subprocess.run(["umount", host.dir]).returncode == 0, "the disk to be unused")
    shell(f"mount -o loop {host.log.with_suffix('.image')} {host.dir}")


@contextlib.contextmanager
def fill_disk(host):
    assert host.dir.is_mount()
    filler = host.dir / "filler"
    subprocess.run(["fallocate", "--length", "5G", filler], capture_output=True)

    def is_full():
        """Blocks that were freed lately become usable only after a sync."""
        shell(f"sync --file-system {host.dir}")
        size = filler.stat().st_size
        append = ["dd", "if=/dev/zero", f"of={filler}", "bs=1k", "oflag=append", "conv=notrunc"]
        subprocess.run(append, capture_output=True)
        return filler.stat().st_size == size

    until(is_full, "the disk to be full")
    yield
    filler.unlink()


def slow_flushes(host):
    return processes.slow_flushes(host.service, 1500, host.log.with_suffix(".strace"))


def give_clock(host):
    host.clock = Clock(host.log.with_suffix(".clock"))
    host.environment |= host.clock.environment


def wrong_clock(seconds):
    @contextlib.contextmanager
    def apply(host):
        host.clock.set_ahead(seconds)
        yield
        host.clock.set_ahead(0)

    return Fault(apply, "clock_off", moves_leaders=False, prepare=give_clock)


FAULTS = {
    "all-incoming": closed("incoming", PORTS),
    "all-outgoing": closed("outgoing", PORTS),
    "new-connections": closed("incoming", PORTS, "--syn"),
    **{f"incoming-{it}": closed("incoming", [it], moves_leaders=it in (5000, 5001, 9092)) for it in PORTS},
    **{f"outgoing-{it}": closed("outgoing", [it], moves_leaders=it == 5001) for it in PORTS},
    "cut-off": Fault(cut_off, "unreachable"),
    "loss": Fault(lose_packets, "slow_link"),
    "slow-link": Fault(slow_link, "slow_link"),
    "hung-disk": Fault(hang_disk, "disk_stalled", prepare=give_disk),
    "slow-disk": Fault(slow_flushes, "slow_disk"),
    "20-minutes-ahead": wrong_clock(1200),
    "20-minutes-behind": wrong_clock(-1200),
    "40-days-ahead": wrong_clock(40 * 86400),
    "40-days-behind": wrong_clock(-40 * 86400),
}
