"""A standalone broker cannot mix its records into a cluster that was founded without it."""

import subprocess
import tomllib
import urllib.error
import urllib.request

import pytest

from rig.ports import free_ports
from rig.processes import is_ready
from rig.separate import SeparatePrograms, write_config
from rig.waiting import PATIENCE, until


def test_a_standalone_broker_stops_serving_and_cannot_join_with_its_data(tmp_path):
    with SeparatePrograms(tmp_path) as servers:
        config = tomllib.loads((tmp_path / "broker.toml").read_text())
        servers.environment["FELIX_CONTROLPLANE_TOKEN_FILE"] = str(tmp_path / "node.token")

        def felixctl(*words):
            target = ["--brokers", servers.addresses[0], "--ca-file", servers.ca_file, "--server-name", "localhost"]
            target += ["--controlplane-url", servers.controlplane_url, "--tenant", "dev", "--token", servers.token]
            return servers.attempt(*words, *target, timeout="5s")

        def member(name, data):
            """Starts a broker with a peer port. Returns its process and its admin URL."""
            client, admin = (f"127.0.0.1:{port}" for port in free_ports(2))
            own = {"node_id": name, "peer_listen": "127.0.0.1:0", "listen": client, "metrics_listen": admin}
            file = write_config(tmp_path / f"{name}.toml", config | own | {"data_dir": data})
            return servers.spawn(name, ["felix-broker", "--config", file], env={}), f"http://{admin}"

        assert felixctl("pub", "orders", "before").returncode == 0
        other, admin_url = member("node-2", tmp_path / "empty")
        servers.started("node-2", other, lambda: is_ready(admin_url))
        assert "the broker that holds the existing streams" in felixctl("doctor").stdout
        adopted = felixctl("broker", "adopt", "node-2", "--yes")
        assert adopted.returncode == 0, adopted.stderr
        until(lambda: "serves nothing more" in servers.log("broker"), "the broker to notice")
        assert felixctl("pub", "orders", "after").returncode != 0
        with pytest.raises(urllib.error.HTTPError):
            urllib.request.urlopen(f"http://{config['metrics_listen']}/ready", timeout=5)

        subprocess.run(["cp", "-a", tmp_path / "broker", tmp_path / "copy"], check=True)
        joining, _ = member("node-1", tmp_path / "copy")
        assert joining.wait(PATIENCE) != 0
        assert "another broker founded this cluster" in servers.log("node-1")
