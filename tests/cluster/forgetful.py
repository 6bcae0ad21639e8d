"""A proxy for the control plane that loses requests for a generation, as a restore from a backup does."""

import contextlib
import http.client
import http.server
import json
import threading


class ForgetfulProxy(http.server.ThreadingHTTPServer):
    """While `forgets` is set, it answers requests for a generation with success and adds them to `lost`."""

    def __init__(self, upstream: str, cleanup: contextlib.ExitStack) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream, self.url = upstream.removeprefix("http://"), f"http://127.0.0.1:{self.server_port}"
        self.forgets = True
        self.lost: list[dict] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()
        cleanup.callback(self.shutdown)

    def handle_error(self, *_: object) -> None:
        """Connections break whenever a test kills a process."""


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: ForgetfulProxy

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if self.server.forgets and b"new_generation" in body:
            asked = json.loads(body)
            self.server.lost += asked["requests"]
            body = json.dumps({**asked, "requests": []}).encode()
        headers = {name: value for name, value in self.headers.items() if name.lower() != "content-length"}
        with contextlib.closing(http.client.HTTPConnection(self.server.upstream)) as upstream:
            upstream.request(self.command, self.path, body, headers)
            answer = upstream.getresponse()
            body = answer.read()
        self.send_response_only(answer.status)
        self.send_header("content-type", answer.getheader("content-type", "text/plain"))
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = forward
