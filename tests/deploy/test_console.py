"""Watches three hosts through the console's API while one of them is lost."""

import json
import subprocess
from typing import Any

from rig.cluster import USUAL
from rig.hosts import Host, Network
from rig.waiting import until


def call(host: Host, url: str, secret: str, method: str = "GET") -> Any:
    """Calls from the host itself, because the console listens on loopback."""
    headers = f"authorization: Bearer {secret}\nx-felix-console: 1\n"
    return json.loads(host.run(f"curl --silent --request {method} --header @- {url}", headers))


def test_the_console_names_a_lost_host_and_its_member(network: Network) -> None:
    network.failure_timeout = USUAL
    network.add("two").environment["GATEWAY_OIDC_CLIENT_ID"] = "console"
    one, two, three = network.cluster("one", "two", "three")
    # The console begins with the host that will be lost.
    urls = f"https://{one.address}:8443,https://{three.address}:8443"
    command = three.command(f"felixctl console --brokers {one.address}:5000 --controlplane-url {urls}")
    console = subprocess.Popen(command, env=three.environment, stdout=subprocess.PIPE, text=True)
    try:
        assert console.stdout
        page, secret = console.stdout.readline().strip().split("#link=")
        key = call(three, f"{page}api/link", secret, "POST")["key"]

        def states() -> tuple[list[bool], list[bool]]:
            health = call(three, f"{page}api/health", key)
            brokers = {broker["node"]["node_id"]: broker["node"]["status"] for broker in health.get("brokers", [])}
            up = [brokers[name]["down_since_ms"] is None for name in ("one", "two", "three") if name in brokers]
            return up, [member["reachable"] for member in health.get("members", [])]

        until(lambda: states() == ([True] * 3, [True] * 3), "three brokers and members")
        assert "principal" in call(three, f"{page}api/me", key)
        one.lose()
        until(lambda: states() == ([False, True, True], [False, True, True]), "the loss to be shown")
        until(lambda: "principal" in call(three, f"{page}api/me", key), "another broker to answer")
    finally:
        console.terminate()
    assert console.wait() == 0

    # Only the host with a provider serves a gateway, which needs no scope file.
    gateway = "http://127.0.0.1:8787"
    assert "<html" in two.run(f"curl --silent --fail --location {gateway}/")
    token = two.run("felixctl token show").strip()
    assert call(two, f"{gateway}/console/api/me", token)["tenant"] == "default"
    assert three.attempt(f"curl --silent {gateway}/").returncode != 0
    two.stop()
