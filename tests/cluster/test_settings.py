"""Settings take effect or draw a warning, and a healthy server has little to say."""

import contextlib
import functools
import json
import os
import shutil
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from brokers import until
from node import free_ports, make_certificate
from system import System

Start = Callable[..., "Broker"]

UNNEEDED = {
    "subscriber_queue_capacity": 512,
    "subscriber_writer_lanes": 4,
    "subscriber_lane_shard": "auto",
    "pub_workers_per_conn": 4,
    "pub_ingress_wait": True,
}


class Broker(System):
    """A standalone `felix-broker` that follows the catalogue of a development node."""

    def __init__(self, programs: Path, home: Path, cleanup: contextlib.ExitStack, settings: dict[str, object], **variables: str) -> None:
        self.felixctl, self.home, self.cleanup = str(programs / "felixctl"), home, cleanup
        self.environment = {"HOME": str(home), "PATH": os.environ["PATH"]}
        ready = home / "ready.json"
        dev = self.spawn("dev", ["dev", "--port-base", "0", "--ready-file", str(ready)])
        until(lambda: dev.poll() is None and not ready.exists(), "the node to start")
        self.ready = json.loads(ready.read_text())
        token, certificate, key, file = (home / name for name in ("token", "server.pem", "server.key", "broker.toml"))
        token.write_text(self.ready["controlplane_token"])
        token.chmod(0o600)
        make_certificate(certificate, key)
        port, self.admin_port = free_ports(2)
        settings = settings | {
            "listen": f"127.0.0.1:{port}",
            "metrics_listen": f"127.0.0.1:{self.admin_port}",
            "controlplane_url": self.ready["controlplane_url"],
            "node_token_file": token,
            "tls_cert": certificate,
            "tls_key": key,
            "data_dir": home / "standalone",
        }
        file.write_text("".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in settings.items()))
        self.environment |= variables
        self.process = self.spawn("broker", ["--config", str(file)], program=str(programs / "felix-broker"))
        until(lambda: self.process.poll() is None and "is ready" not in self.log("broker"), "the broker to start")
        assert self.process.poll() is None, self.log("broker")
        self.options = ["--brokers", f"127.0.0.1:{port}", "--ca-file", str(certificate)]

    def metrics(self) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.admin_port}/metrics") as page:
            return page.read().decode()


@pytest.fixture
def start_broker(programs: Path, tmp_path: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as cleanup:
        yield functools.partial(Broker, programs, tmp_path, cleanup)


@pytest.mark.skipif(not shutil.which("strace") or os.geteuid() != 0, reason="counting flushes needs strace and root")
def test_the_fsync_mode_of_a_broker_is_a_floor_for_a_stream_that_asks_for_less(start_broker: Start) -> None:
    broker = start_broker({}, FELIX_DURABLE_FSYNC_MODE="on_commit")
    calls = broker.home / "calls"
    broker.run("stream", "create", "lax", "--sync", "none")
    broker.run("pub", "lax", "opens the log", *broker.options)
    arguments = ["-f", "-y", "-e", "trace=fsync,fdatasync", "-o", str(calls), "-p", str(broker.process.pid)]
    tracer = broker.spawn("strace", arguments, program="strace")
    until(lambda: "attached" not in broker.log("strace"), "strace to attach")
    for value in "abc":
        broker.run("pub", "lax", value, *broker.options)
    tracer.terminate()
    tracer.wait()
    assert calls.read_text().count(".log>") >= 3


def test_a_setting_that_is_not_needed_is_accepted_with_a_warning(start_broker: Start) -> None:
    working = {"subscriber_queue_max_bytes": 134217728, "subscriber_egress_max_bytes": 268435456, "pub_queue_depth": 2048}
    broker = start_broker({**UNNEEDED, **working, "publish_queue_wait_timeout_ms": 1000}, FELIX_QUORUM_READS="lease")
    lines = [json.loads(line)["fields"] for line in broker.log("broker").splitlines()]
    assert {line["key"] for line in lines if "not needed" in line["message"]} == {*UNNEEDED, "quorum_reads"}


def test_a_full_publish_queue_is_counted_by_tenant_and_action(start_broker: Start) -> None:
    broker = start_broker({"inflight_bytes": 1, "pub_queue_depth": 0, "durable_fsync_mode": "on_commit"})
    broker.run("stream", "create", "busy")

    def is_uncounted() -> bool:
        # `pub` has one batch in flight, and one always fits.
        broker.attempt("bench", "ingest", "--stream", "busy", "--publishers", "8", "--duration", "200ms", *broker.options)
        return 'felix_tenant_publish_queue_full_total{tenant="dev",action="refused"}' not in broker.metrics()

    until(is_uncounted, "a publish to be refused")


def first_lines(command: list[str | Path], home: Path, last: str, **variables: str) -> list[str]:
    """Runs a program until it prints `last`."""
    environment = {"HOME": str(home), **variables}
    lines: list[str] = []
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        for line in process.stdout:
            lines.append(line)
            if last in line:
                break
        process.kill()
    return lines


def control_plane_variables(home: Path) -> dict[str, str]:
    names = ("FELIX_CONTROLPLANE_BIND", "FELIX_CONTROLPLANE_METRICS_BIND")
    return {"FELIX_CONTROLPLANE_DATA_DIR": str(home / "ledger")} | dict.fromkeys(names, "127.0.0.1:0")


@pytest.mark.parametrize(
    ("line", "last", "typed", "meant"),
    [
        ("felix-host run --dir {home}/host", "waiting for", "FELIX_TLS_REQUIRE_CERTS", "FELIX_TLS_REQUIRE_CERT"),
        ("felixctl dev --ephemeral --port-base 0", "Ctrl-C", "FELIX_TLS_REQUIRE_CERTS", "FELIX_TLS_REQUIRE_CERT"),
        ("felixctl context ls", "warning", "FELIX_NAMESPACES", "FELIX_NAMESPACE"),
        ("felix-controlplane", "serving", "FELIX_RAFT_PEER", "FELIX_RAFT_PEERS"),
    ],
)
def test_a_misspelt_variable_draws_one_warning_that_names_the_nearest(
    programs: Path, tmp_path: Path, line: str, last: str, typed: str, meant: str
) -> None:
    program, *arguments = line.format(home=tmp_path).split()
    variables = {typed: "true", "FELIX_CLI_CONFIG": str(tmp_path / "cli.toml"), **control_plane_variables(tmp_path)}
    [warning] = (it for it in first_lines([programs / program, *arguments], tmp_path, last, **variables) if "unknown variable" in it)
    assert typed in warning and meant in warning.replace(typed, "", 1)


def test_a_healthy_control_plane_logs_little_and_warns_of_nothing(programs: Path, tmp_path: Path) -> None:
    lines = first_lines([programs / "felix-controlplane"], tmp_path, "serving", **control_plane_variables(tmp_path))
    assert "serving" in lines[-1] and len(lines) < 10, lines
    assert [line for line in lines if "openraft" in line or json.loads(line)["level"] != "INFO"] == []


def test_a_backup_without_a_single_node_names_the_command_for_a_cluster(programs: Path, tmp_path: Path) -> None:
    said = "".join(first_lines([programs / "felixctl", "backup", tmp_path / "monday"], tmp_path, "cluster backup"))
    assert f"`felixctl cluster backup {tmp_path}/monday`" in said


@pytest.mark.parametrize(("line", "program"), [("pipeline run", "pipeline"), ("cluster backup to", "backup"), ("cluster init", "host")])
def test_a_missing_program_comes_with_the_command_that_installs_it(programs: Path, tmp_path: Path, line: str, program: str) -> None:
    alone = shutil.copy(programs / "felixctl", tmp_path)
    said = "".join(first_lines([alone, *line.split()], tmp_path, "cargo install"))
    source = said.partition("`cargo install --locked --path ")[2].partition("`")[0]
    assert f'name = "felix-{program}"' in (Path(__file__).parents[2] / source / "Cargo.toml").read_text(), said
