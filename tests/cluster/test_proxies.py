"""A request to this machine never goes to the environment's proxy, which would see its credentials."""

import http.server
import threading

import pytest

from rig.store_proxy import BUCKET
from rig.stores import s3_mock


@pytest.fixture
def proxy():
    """Refuses every request, and lists their targets in `seen`."""

    class Refuser(http.server.BaseHTTPRequestHandler):
        def refuse(self):
            server.seen.append(self.path)
            self.send_error(403)

        do_GET = do_POST = do_PUT = do_CONNECT = refuse

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refuser) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        server.seen, server.variables = ([], {"HTTP_PROXY": url, "HTTPS_PROXY": url, "ALL_PROXY": url})
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_felixctl_reaches_a_control_plane_and_a_bucket_on_this_machine_directly(shared_single, proxy):
    with s3_mock() as bucket:
        shared_single.environment |= proxy.variables | bucket.environment
        statuses = [
            shared_single.attempt(*line.split()).returncode for line in ("stream ls", f"backup ls s3://{BUCKET}/x")
        ]
    assert (proxy.seen, statuses) == ([], [0, 0])


def test_a_control_plane_on_another_machine_is_reached_through_the_proxy(shared_single, proxy):
    shared_single.environment |= proxy.variables
    shared_single.attempt("stream", "ls", "--controlplane-url", "http://felix.invalid", "--controlplane-token", "x")
    assert proxy.seen and all(target.startswith("http://felix.invalid/") for target in proxy.seen)
