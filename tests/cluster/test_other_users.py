"""`felixctl dev` needs no password from its own user, and lets no other user of the machine in."""

import http.client
import os
import socket
import subprocess
from urllib.parse import urlencode, urlsplit

import pytest

from rig.waiting import PATIENCE

ROOT_USER, NOBODY = 0, 65534

pytestmark = pytest.mark.skipif(os.geteuid() != ROOT_USER, reason="only root can act as another user")


def sign_in_status(node, user):
    issuer = urlsplit(node.ready["issuer_url"])
    query = {
        "response_type": "code",
        "client_id": "felix-dev",
        "redirect_uri": "http://127.0.0.1/",
        "scope": "openid",
        "state": "any",
        "code_challenge": "a" * 43,
        "code_challenge_method": "S256",
    }
    with socket.socket() as connection:
        os.fchown(connection.fileno(), user, -1)
        connection.connect((issuer.hostname, issuer.port))
        browser = http.client.HTTPConnection(issuer.netloc)
        browser.sock = connection
        browser.request("GET", f"/authorize?{urlencode(query)}")
        return browser.getresponse().status


def admin_status(node, user, path, token=None):
    admin = urlsplit(node.brokers["dev"].admin_url)
    with socket.socket() as connection:
        os.fchown(connection.fileno(), user, -1)
        connection.connect((admin.hostname, admin.port))
        client = http.client.HTTPConnection(admin.netloc)
        client.sock = connection
        client.request("GET", path, headers={"Authorization": f"Bearer {token}"} if token else {})
        return client.getresponse().status


def lists_topics(node, user, seconds):
    command = ["kcat", "-L", "-b", node.kafka_bootstrap, "-m", str(seconds)]
    return subprocess.run(command, user=user, capture_output=True, check=False).returncode == 0


def test_another_user_cannot_sign_in(shared_single):
    assert [sign_in_status(shared_single, user) for user in (ROOT_USER, NOBODY)] == [200, 403]


@pytest.mark.parametrize("path", ["/shards", "/groups", "/quotas"])
def test_another_user_needs_node_view_for_a_brokers_listings(shared_single, path):
    def token_for(permission):
        wanted = {"principal": "p:dev", "audience": "felix-controlplane", "requested": [], "permissions": [permission]}
        return shared_single.bootstrap("dev", "dev-token", wanted)["felix_token"]

    tokens = None, "nonsense", token_for("stream.manage:stream:dev/*/*"), token_for("node.view:cluster:*")
    assert [admin_status(shared_single, NOBODY, path, token) for token in tokens] == [401, 401, 403, 200]
    assert admin_status(shared_single, ROOT_USER, path) == 200


def test_another_user_needs_no_token_for_health_and_metrics(shared_single):
    assert [admin_status(shared_single, NOBODY, path) for path in ("/live", "/ready", "/metrics")] == [200] * 3


def test_another_users_kafka_client_must_log_in(shared_single):
    assert lists_topics(shared_single, ROOT_USER, PATIENCE)
    assert not lists_topics(shared_single, NOBODY, 2)
