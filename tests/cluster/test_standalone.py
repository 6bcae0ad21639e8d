"""A standalone broker cannot mix its records into a cluster that was founded without it."""

import subprocess
import sys
import urllib.error

import pytest
from brokers import PATIENCE_SECONDS, until
from node import free_ports, is_ready, running, start_separately, wait_for


def test_a_standalone_broker_stops_serving_and_cannot_join_with_its_data(programs, monkeypatch):
    monkeypatch.setattr(sys, "argv", ["", str(programs)])
    with start_separately() as node:
        home = node.secret_file.parent
        config = (home / "broker.toml").read_text()

        def felixctl(*words):
            target = ["--brokers", node.brokers[0], "--ca-file", node.ca_file, "--server-name", "localhost"]
            target += ["--controlplane-url", node.controlplane_url, "--tenant", "dev", "--token", node.token]
            variables = {"XDG_CONFIG_HOME": str(home), "FELIX_CONTROLPLANE_TOKEN_FILE": str(home / "node.token")}
            command = [programs / "felixctl", *words, *target, "--timeout", "5s"]
            return subprocess.run(command, env=variables, capture_output=True, text=True)

        def member(name, data):
            """The command and the admin address of a broker with a peer port."""
            client, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
            own = {"node_id": name, "peer_listen": "127.0.0.1:0", "listen": client, "metrics_listen": admin, "data_dir": data}
            lines = [line for line in config.splitlines() if line.split()[0] not in own]
            file = home / f"{name}.toml"
            file.write_text("\n".join(lines + [f'{key} = "{value}"' for key, value in own.items()]))
            return ["felix-broker", "--config", str(file)], admin

        assert felixctl("pub", "orders", "before").returncode == 0
        command, admin = member("node-2", home / "empty")
        (home / "logs").mkdir()
        with running(home / "logs", command, {}) as other:
            wait_for(other, lambda: is_ready(admin))
            assert "the broker that holds the existing streams" in felixctl("doctor").stdout
            adopted = felixctl("broker", "adopt", "node-2", "--yes")
            assert adopted.returncode == 0, adopted.stderr
            until(lambda: "serves nothing more" not in (home / "felix-broker.log").read_text(), "the broker to notice")
            assert felixctl("pub", "orders", "after").returncode != 0
            with pytest.raises(urllib.error.HTTPError):
                is_ready(config.split('metrics_listen = "')[1].split('"')[0])

            subprocess.run(["cp", "-a", home / "broker", home / "copy"], check=True)
            (program, *arguments), _ = member("node-1", home / "copy")
            joined = subprocess.run([programs / program, *arguments], env={}, capture_output=True, text=True, timeout=PATIENCE_SECONDS)
            assert joined.returncode != 0 and "another broker founded this cluster" in joined.stderr, joined.stderr
