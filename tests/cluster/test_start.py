"""A server that starts while the control plane is down waits for it."""

from rig.ports import free_ports
from rig.processes import is_ready
from rig.separate import make_certificate, write_config, write_private
from rig.waiting import nothing, until


def test_a_broker_and_a_kafka_listener_wait_for_the_control_plane(cluster):
    token, certificate, key = (cluster.home / name for name in ("token", "server.pem", "server.key"))
    write_private(token, cluster.controlplane_token)
    make_certificate(certificate, key)
    common = {
        "listen": "127.0.0.1:0",
        "controlplane_url": cluster.controlplane_url,
        "node_token_file": str(token),
        "tls_cert": str(certificate),
        "tls_key": str(key),
    }
    broker = {"node_id": "late", "peer_listen": "127.0.0.1:0", "data_dir": str(cluster.home / "late")}
    kafka = {"brokers": cluster.ready["brokers"], "broker_ca": cluster.ready["ca_file"]}
    cluster.stop_all()

    servers = {}
    for (name, own), port in zip({"felix-broker": broker, "felix-kafka": kafka}.items(), free_ports(2), strict=True):
        file = write_config(cluster.home / f"{name}.toml", {**common, **own, "metrics_listen": f"127.0.0.1:{port}"})
        servers[name] = (cluster.spawn(name, [name, "--config", file]), f"http://127.0.0.1:{port}")

    def running_without(state):
        return [name for name, (process, url) in servers.items() if process.poll() is None and not state(name, url)]

    until(
        lambda: nothing(running_without(lambda name, _: "waiting for the control plane" in cluster.log(name))),
        "the reason",
    )
    assert running_without(lambda _, url: is_ready(url)) == list(servers), [cluster.log(name) for name in servers]
    cluster.start_all()
    until(lambda: nothing(running_without(lambda _, url: is_ready(url))), "the servers to start")
    assert all(is_ready(url) for _, url in servers.values()), [cluster.log(name) for name in servers]
