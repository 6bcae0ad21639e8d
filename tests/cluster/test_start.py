"""A server that starts while the control plane is down waits for it."""

import contextlib
import json
import urllib.request

import pytest
from brokers import PATIENCE_SECONDS, until
from node import free_ports, make_certificate


def is_ready(port):
    with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/ready"):
        return True
    return False


def test_a_broker_and_a_kafka_listener_wait_for_the_control_plane(cluster, programs):
    if not cluster.private_network:
        pytest.skip("the control plane keeps its port only in a private network")
    token, certificate, key = (cluster.home / name for name in ("token", "server.pem", "server.key"))
    token.write_text(cluster.ready["controlplane_token"])
    token.chmod(0o600)
    make_certificate(certificate, key)
    common = {
        "listen": "127.0.0.1:0",
        "controlplane_url": cluster.ready["controlplane_url"],
        "node_token_file": str(token),
        "tls_cert": str(certificate),
        "tls_key": str(key),
    }
    broker = {"node_id": "late", "peer_listen": "127.0.0.1:0", "data_dir": str(cluster.home / "late")}
    kafka = {"brokers": cluster.ready["brokers"], "broker_ca": cluster.ready["ca_file"]}
    cluster.dev.terminate()
    cluster.dev.wait(PATIENCE_SECONDS)

    servers = {}
    for (name, own), port in zip({"felix-broker": broker, "felix-kafka": kafka}.items(), free_ports(2), strict=True):
        settings, file = {**common, **own, "metrics_listen": f"127.0.0.1:{port}"}, cluster.home / f"{name}.toml"
        file.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        servers[name] = (cluster.spawn(name, ["--config", str(file)], program=str(programs / name)), port)

    def running_without(state):
        return [name for name, (process, port) in servers.items() if process.poll() is None and not state(name, port)]

    until(lambda: running_without(lambda name, _: "waiting for the control plane" in cluster.log(name)), "the reason")
    assert running_without(lambda _, port: is_ready(port)) == list(servers), [cluster.log(name) for name in servers]
    cluster.dev = cluster.spawn("control-plane", cluster.dev.args[1:])
    until(lambda: running_without(lambda _, port: is_ready(port)), "the servers to start")
    assert all(is_ready(port) for _, port in servers.values()), [cluster.log(name) for name in servers]
