"""Runs a control plane and a broker as two programs, set up as docs/guides/separate-programs.md says."""

import json
import os
import subprocess

from rig.api import Api
from rig.ports import free_ports
from rig.processes import INHERITED, Home, is_ready


class ControlPlane(Home, Api):
    """A control plane with the stream `orders`, and the settings for a broker. Entering its `with` block starts it."""

    def __init__(self, home, variables=None):
        super().__init__(home)
        self.variables = variables or {}

    def set_up(self):
        broker, broker_admin, api, api_admin, bootstrap = (f"127.0.0.1:{port}" for port in free_ports(5))
        secret, node_token = self.home / "bootstrap.secret", self.home / "node.token"
        write_private(secret, os.urandom(24).hex())
        certificate, key = self.home / "localhost.pem", self.home / "localhost.key"
        make_certificate(certificate, key)
        variables = {
            "FELIX_CONTROLPLANE_DATA_DIR": str(self.home / "controlplane"),
            "FELIX_CONTROLPLANE_BIND": api,
            "FELIX_CONTROLPLANE_METRICS_BIND": api_admin,
            "FELIX_BOOTSTRAP_ENABLED": "true",
            "FELIX_BOOTSTRAP_BIND_ADDR": bootstrap,
            "FELIX_BOOTSTRAP_TOKEN_FILE": str(secret),
            "FELIX_BOOTSTRAP_DEV_TOKENS": "true",
        }
        process = self.spawn("control-plane", ["felix-controlplane"], variables | self.variables)
        self.started("control-plane", process, lambda: is_ready(f"http://{api_admin}"))
        ready = {
            "brokers": [broker],
            "ca_file": str(certificate),
            "server_name": "localhost",
            "tenant": "dev",
            "namespace": "default",
            "token": "",
            "controlplane_url": f"http://{api}",
            "controlplane_token": "",
            "bootstrap_url": f"http://{bootstrap}",
        }
        self.connect(ready, secret)
        write_private(node_token, self.broker_token())
        self.create_tenant("dev", "p:dev")
        self.controlplane_token, self.token = self.tenants["dev"], self.mint([])
        self.create_stream(name="orders")
        self.admin_url = f"http://{broker_admin}"
        self.broker_settings = {
            "listen": broker,
            "metrics_listen": broker_admin,
            "data_dir": self.home / "broker",
            "controlplane_url": self.controlplane_url,
            "node_token_file": node_token,
            "tls_cert": certificate,
            "tls_key": key,
        }

    def spawn_broker(self, name="broker", variables=None, **settings):
        file = write_config(self.home / f"{name}.toml", self.broker_settings | settings)
        inherited = {key: value for key, value in self.environment.items() if INHERITED.fullmatch(key)}
        return self.spawn(name, ["felix-broker", "--config", file], env=inherited | (variables or {}))

    def start_broker(self, name="broker", variables=None, **settings):
        process = self.spawn_broker(name, variables, **settings)
        admin = (self.broker_settings | settings)["metrics_listen"]
        self.started(name, process, lambda: is_ready(f"http://{admin}"))
        return process

    def point_felixctl(self):
        """Makes `run` and `attempt` act as the administrator of the tenant `dev`."""
        self.environment |= {
            "FELIX_BROKERS": self.addresses[0],
            "FELIX_CA_FILE": self.ca_file,
            "FELIX_SERVER_NAME": self.server_name,
            "FELIX_AUTH_TENANT": "dev",
            "FELIX_AUTH_TOKEN": self.token,
            "FELIX_CONTROLPLANE_URL": self.controlplane_url,
            "FELIX_CONTROLPLANE_TOKEN": self.controlplane_token,
        }

    def as_operator(self):
        """The options for commands about the cluster."""
        return "--tenant", "operators", "--controlplane-token-file", self.broker_settings["node_token_file"]

    def broker_token(self):
        over = [{"subject": "role:broker", "object": "cluster:*", "action": f"node.{do}"} for do in ("view", "manage")]
        grouped = [{"user": "p:broker", "role": "role:broker"}]
        self.bootstrap("operators", "initialize", {"display_name": "operators", "policies": over, "groupings": grouped})
        wanted = {"principal": "p:broker", "audience": "felix-controlplane", "ttl_seconds": 3600}
        return self.bootstrap("operators", "dev-token", wanted)["felix_token"]


class SeparatePrograms(ControlPlane):
    """Starts the broker too. `variables` are for the control plane."""

    def set_up(self):
        super().set_up()
        self.start_broker()


def write_config(file, settings):
    """Writes a TOML file without tables, and returns its path."""
    file.write_text("".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in settings.items()))
    return file


def write_private(file, text):
    with open(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as handle:
        handle.write(text)


def make_certificate(certificate, key):
    """A certificate for `localhost` that is its own root."""
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    command += ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    command += ["-addext", "basicConstraints=critical,CA:FALSE", "-days", "30"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
