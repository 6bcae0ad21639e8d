"""A control plane, a broker and a Kafka listener with TLS as separate programs, and a trusted identity provider."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import pathlib
import tempfile
import threading
import urllib.request
from collections.abc import Iterator

from rig import provider
from rig.processes import scratch
from rig.separate import SeparatePrograms, make_certificate, write_config

# How long a token lives that the listener gets in exchange.
LIFE_SECONDS = 30


@dataclasses.dataclass
class Secure:
    """Where clients connect, and what they log in with."""

    node: object
    kafka_bootstrap: str
    ca: str
    metrics: str
    provider: provider.Provider
    service_key: str

    @property
    def tenant(self) -> str:
        return self.node.tenant

    @property
    def token(self) -> str:
        return self.node.mint([], seconds=900)

    def create_topic(self) -> str:
        return self.node.create_topic()

    def at(self, mechanism: str, secret: str, **more) -> dict:
        """As clients in other languages are told it."""
        where = {"bootstrap": self.kafka_bootstrap, "ca": self.ca}
        return {**where, "mechanism": mechanism, "user": self.tenant, "secret": secret, **more}

    @contextlib.contextmanager
    def renewed_token(self) -> Iterator[str]:
        """A file with a token that lives shortly, and another one a third of its life later."""
        with tempfile.TemporaryDirectory() as directory:
            file, ended = pathlib.Path(directory, "token"), threading.Event()

            def write():
                fresh = file.with_suffix(".new")
                fresh.write_text(self.node.mint([], seconds=LIFE_SECONDS))
                fresh.rename(file)

            def keep_writing():
                while not ended.wait(LIFE_SECONDS / 3):
                    write()

            write()
            thread = threading.Thread(target=keep_writing, daemon=True)
            thread.start()
            yield str(file)
            ended.set()
            thread.join()

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://{self.metrics}/metrics", timeout=20) as answer:
            lines = answer.read().decode().splitlines()
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.split("{")[0].split(" ")[0] == name)


@contextlib.contextmanager
def start() -> Iterator[Secure]:
    with contextlib.ExitStack() as stack:
        idp = stack.enter_context(provider.start())
        variables = {
            "FELIX_CONTROLPLANE_OIDC_ALLOW_INSECURE_HTTP": "true",
            "FELIX_CONTROLPLANE_OIDC_ALLOW_PRIVATE_IDP": "true",
            "FELIX_EXCHANGE_TOKEN_TTL_SECONDS": str(LIFE_SECONDS),
        }
        directory = stack.enter_context(scratch())
        node = stack.enter_context(SeparatePrograms(directory, variables))
        certificate, key = directory / "kafka.pem", directory / "kafka.key"
        make_certificate(certificate, key)
        lines = {
            "listen": "127.0.0.1:0", "metrics_listen": "127.0.0.1:0", "brokers": node.addresses,
            "broker_ca": node.ca_file, "broker_name": node.server_name, "controlplane_url": node.controlplane_url,
            "node_token_file": str(directory / "node.token"), "tls_cert": str(certificate), "tls_key": str(key),
        }
        process = node.spawn("kafka", ["felix-kafka", "--config", write_config(directory / "kafka.toml", lines)])
        ready = node.started("kafka", process, lambda: said(node.log("kafka"), "the Kafka listener is ready"))
        yield Secure(node, ready["address"], str(certificate), ready["metrics_address"], idp, set_up(node, idp))


def said(log: str, message: str) -> dict | None:
    """The fields of a line in a log, once it is there."""
    for line in log.split("\n")[:-1]:
        if line.startswith("{") and (fields := json.loads(line)["fields"]).get("message") == message:
            return fields
    return None


def set_up(node, idp: provider.Provider) -> str:
    """Trusts the provider, and gives its people and a service account what the tenant's administrators have."""
    tenant, role = f"/v1/tenants/{node.tenant}", "role:tenant-admin"
    node.request("POST", f"{tenant}/idp-issuers", {"issuer": idp.issuer, "audiences": [provider.AUDIENCE]})
    node.request("POST", f"{tenant}/rbac/groupings", {"user": f"group:{idp.issuer}#writers", "role": role})
    node.request("POST", f"{tenant}/service-accounts", {"name": "worker"})
    node.request("POST", f"{tenant}/rbac/groupings", {"user": "sa:worker", "role": role})
    return node.request("POST", f"{tenant}/service-accounts/worker/keys", {})["key"]
