"""Settings take effect or draw a warning, and a healthy server has little to say."""

import json
import os
import re
import shutil
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from rig.processes import PROGRAMS, ROOT
from rig.separate import ControlPlane
from rig.waiting import until


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[ControlPlane]:
    with ControlPlane(tmp_path) as servers:
        servers.point_felixctl()
        yield servers


@pytest.mark.skipif(not shutil.which("strace") or os.geteuid() != 0, reason="counting flushes needs strace and root")
def test_the_fsync_mode_of_a_broker_is_a_floor_for_a_stream_that_asks_for_less(servers: ControlPlane) -> None:
    broker = servers.start_broker(variables={"FELIX_DURABLE_FSYNC_MODE": "on_commit"})
    calls = servers.home / "calls"
    servers.create_stream(name="lax", sync="none")
    servers.run("pub", "lax", "opens the log")
    arguments = ["-f", "-y", "-e", "trace=fsync,fdatasync", "-o", str(calls), "-p", str(broker.pid)]
    tracer = servers.spawn("strace", ["strace", *arguments])
    until(lambda: "attached" in servers.log("strace"), "strace to attach")
    for value in "abc":
        servers.run("pub", "lax", value)
    tracer.terminate()
    tracer.wait()
    assert len(re.findall(r"(\.log|write-ahead\.\d)>", calls.read_text())) >= 3


def test_a_full_publish_queue_is_counted_by_tenant_and_action(servers: ControlPlane) -> None:
    servers.start_broker(inflight_bytes=1, pub_queue_depth=0, durable_fsync_mode="on_commit")
    servers.create_stream(name="busy")

    def is_counted() -> bool:
        # `pub` has one batch in flight, and one always fits.
        servers.attempt("bench", "ingest", "--stream", "busy", "--publishers", "8", "--duration", "200ms")
        with urllib.request.urlopen(f"{servers.admin_url}/metrics") as page:
            return 'felix_tenant_publish_queue_full_total{tenant="dev",action="refused"}' in page.read().decode()

    until(is_counted, "a publish to be refused")


def first_lines(command: list[str | Path], home: Path, last: str, **variables: str) -> list[str]:
    """Runs a program until it prints `last`."""
    environment = {"HOME": str(home), **variables}
    lines: list[str] = []
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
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
    tmp_path: Path, line: str, last: str, typed: str, meant: str
) -> None:
    program, *arguments = line.format(home=tmp_path).split()
    variables = {typed: "true", "FELIX_CLI_CONFIG": str(tmp_path / "cli.toml"), **control_plane_variables(tmp_path)}
    [warning] = (
        it
        for it in first_lines([PROGRAMS / program, *arguments], tmp_path, last, **variables)
        if "unknown variable" in it
    )
    assert typed in warning and meant in warning.replace(typed, "", 1)


def test_a_healthy_control_plane_logs_little_and_warns_of_nothing(tmp_path: Path) -> None:
    lines = first_lines([PROGRAMS / "felix-controlplane"], tmp_path, "serving", **control_plane_variables(tmp_path))
    assert "serving" in lines[-1] and len(lines) < 10, lines
    assert [line for line in lines if "openraft" in line or json.loads(line)["level"] != "INFO"] == []


@pytest.mark.parametrize(
    ("line", "program"), [("pipeline run", "pipeline"), ("cluster backup to", "backup"), ("cluster init", "host")]
)
def test_a_missing_program_comes_with_the_command_that_installs_it(tmp_path: Path, line: str, program: str) -> None:
    alone = shutil.copy(PROGRAMS / "felixctl", tmp_path)
    said = "".join(first_lines([alone, *line.split()], tmp_path, "cargo install"))
    source = said.partition("`cargo install --locked --path ")[2].partition("`")[0]
    assert f'name = "felix-{program}"' in (ROOT / source / "Cargo.toml").read_text(), said
