"""SeaweedFS on loopback, behind a proxy that is as slow as a distant store and fails on demand."""

import contextlib
import http.client
import http.server
import os
import random
import shutil
import socket
import ssl
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from rig.waiting import until

BUCKET = "felix"
KEYS = {"AWS_ACCESS_KEY_ID": "felix", "AWS_SECRET_ACCESS_KEY": "only-for-this-test"}
CURL = ["curl", "-sf", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(KEYS.values())]
CURL += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
# Each request waits this long, and then moves this many bytes a second.
DELAY, DOWN, UP = 0.030, 90e6, 45e6
CHUNK = 256 << 10
# Copies are sent in larger chunks, so that the proxy takes less CPU time from the programs that it measures.
COPY_CHUNK = 1 << 20
# A broker reads this much of a piece's end to find its footer.
TAIL = 64 << 10
# The first byte that a TLS client sends.
TLS_HANDSHAKE = b"\x16"
FAULTS = ["refuse", "throttle", "hang", "lose", "break", "late"]


def free_port() -> int:
    """A port below those of outgoing connections. SeaweedFS also uses the one 10,000 above it."""
    while True:
        port = random.randrange(10_000, 20_000)
        with contextlib.suppress(OSError), socket.socket() as low, socket.socket() as high:
            low.bind(("127.0.0.1", port))
            high.bind(("127.0.0.1", port + 10_000))
            return port


@contextlib.contextmanager
def seaweedfs(scratch: Path) -> Iterator[tuple[int, int]]:
    """Runs a store with one bucket, and yields its port and its process id."""
    data = scratch / "seaweedfs"
    data.mkdir()
    ports: set[int] = set()
    while len(ports) < 4:
        ports.add(free_port())
    servers = dict(zip(["s3", "master", "volume", "filer"], ports, strict=True))
    options = [f"-dir={data}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-s3"]
    options += ["-volume.max=1000", "-master.volumeSizeLimitMB=1024", "-s3.port.iceberg=0"]
    options += [f"-{name}.port={port}" for name, port in servers.items()]
    command, log = [shutil.which("weed") or "weed", "server", *options], scratch / "seaweedfs.log"
    with open(log, "w") as file:
        server = subprocess.Popen(command, env=KEYS, stdout=file, stderr=file)

    def accepts(*request: object) -> bool:
        assert server.poll() is None, log.read_text()
        return subprocess.run([*CURL, "--max-time", "100", *request]).returncode == 0

    try:
        bucket = f"http://127.0.0.1:{servers['s3']}/{BUCKET}"
        until(lambda: accepts("-X", "PUT", bucket), "the bucket")
        # For its first 15 s, the store lets large objects wait.
        (data / "probe").write_bytes(bytes(20 << 20))
        until(lambda: accepts("-T", data / "probe", f"{bucket}/probe"), "the first upload")
        until(lambda: accepts("-X", "DELETE", f"{bucket}/probe"), "the first deletion")
        yield servers["s3"], server.pid
    finally:
        server.kill()
        server.wait()


def self_signed(scratch: Path, address: str) -> tuple[Path, Path]:
    """Returns a certificate and its key."""
    certificate, key = scratch / "proxy.crt", scratch / "proxy.key"
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=proxy", "-out", certificate]
    command += ["-keyout", key, "-addext", f"subjectAltName=IP:{address}", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    range: str
    fault: str
    # What lets the store check the body: "sha256", "crc64nvme", or nothing.
    checksum: str


class Proxy(http.server.ThreadingHTTPServer):
    """Forwards requests unchanged, so that their signatures hold. Its port serves both HTTP and HTTPS."""

    request_queue_size = 1024

    def __init__(self, upstream: int, store_pid: int, address: str, scratch: Path) -> None:
        super().__init__((address, 0), Handler)
        self.upstream, self.endpoint = upstream, f"http://{address}:{self.server_port}"
        self.store_pid = store_pid
        self.environment = KEYS | {"AWS_ENDPOINT": self.endpoint, "AWS_ALLOW_HTTP": "true"}
        certificate, key = self_signed(scratch, address)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(certificate, key)
        secure = {"AWS_ENDPOINT": f"https://{address}:{self.server_port}", "SSL_CERT_FILE": str(certificate)}
        self.tls_environment = KEYS | secure
        self.requests: list[Request] = []
        # If this is set, the proxy keeps a copy of each new piece and of `owner` there, and serves downloads from it.
        # That takes almost none of this machine's CPU time, like a store on another machine.
        self.copies: Path | None = None
        # If this is set, the proxy confirms each new piece but keeps only its end in `copies`, for the same reason.
        self.discards = False
        # The sizes of those pieces, by their keys. Listings show them, or a broker would upload them again.
        self.discarded: dict[str, int] = {}
        # The faults, the share of requests that meet one, and an event that ends the hangs.
        self.trouble = ([""], 0.0, threading.Event())

    def server_bind(self) -> None:
        # The base class would look up the host's name.
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    @contextlib.contextmanager
    def failing(self, *faults: str, share: float = 1.0) -> Iterator[None]:
        """While the block runs, this share of the requests meets one of the faults, by default any.

        refuse: 500. throttle: 503 SlowDown. hang: no answer. lose: the store acts, but its answer is lost.
        break: the answer stops half way. late: the connection closes, and the store acts when the block ends.
        """
        assert set(faults) <= set(FAULTS), faults
        before, over = self.trouble, threading.Event()
        self.trouble = (list(faults) or FAULTS, share, over)
        try:
            yield
        finally:
            self.trouble = before
            over.set()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def setup(self) -> None:
        if self.request.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
            self.request = self.server.tls.wrap_socket(self.request, server_side=True, do_handshake_on_connect=False)
        super().setup()

    def finish(self) -> None:
        super().finish()
        # The server would close only the socket that it accepted.
        self.request.close()

    def handle(self) -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def forward(self) -> None:
        began = time.monotonic()
        faults, share, over = self.server.trouble
        fault = random.choice(faults) if random.random() < share else ""
        request = Request(self.command, self.path, self.headers.get("Range", ""), fault, self.checksum())
        self.server.requests.append(request)
        length = int(self.headers.get("Content-Length", 0))
        if self.server.discards and self.command == "PUT" and self.path.endswith(".piece"):
            return self.discard(began + DELAY, length)
        if self.server.discards and "list-type=" in self.path:
            return self.list_discarded()
        if self.command == "DELETE":
            self.server.discarded.pop(self.key(), None)
        body = self.rfile.read(length)
        self.close_connection |= fault in ("hang", "lose", "break", "late") or len(body) < length
        if len(body) < length:
            return
        sleep_until(began + DELAY + length / UP)
        if fault in ("refuse", "throttle"):
            return self.refuse(*((500, "InternalError") if fault == "refuse" else (503, "SlowDown")))
        if fault == "hang":
            over.wait()
            return
        if fault == "late":
            self.connection.shutdown(socket.SHUT_RDWR)
            over.wait()
        if self.server.copies and self.path.endswith((".piece", "/owner")) and not fault:
            copy = self.server.copies / self.path.rpartition("/")[2]
            if self.command == "PUT":
                copy.write_bytes(body)
            elif self.command == "GET" and copy.exists():
                return self.send_copy(copy)
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.upstream)) as store:
            store.putrequest(self.command, self.path, skip_host=True, skip_accept_encoding=True)
            for name, value in self.headers.items():
                store.putheader(name, value)
            # The store may refuse a request before it has read the body.
            with contextlib.suppress(ConnectionError):
                store.endheaders(body)
            answer = store.getresponse()
            if fault not in ("lose", "late"):
                self.relay(answer, 0.5 if fault == "break" else 1.0)

    do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = forward

    def relay(self, answer: http.client.HTTPResponse, share: float) -> None:
        whole = answer.read() if answer.length is None else None
        length = len(whole) if whole is not None else answer.length or 0
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            if name.lower() not in ("connection", "transfer-encoding"):
                self.send_header(name, value)
        if whole is not None:
            self.send_header("Content-Length", str(length))
        self.end_headers()
        began, end = time.monotonic(), int(length * share)
        for sent in range(0, end, CHUNK):
            size = min(CHUNK, end - sent)
            chunk = answer.read(size) if whole is None else whole[sent : sent + size]
            sleep_until(began + (sent + size) / DOWN)
            self.wfile.write(chunk)

    def send_copy(self, copy: Path) -> None:
        total, asked = copy.stat().st_size, self.headers.get("Range", "").removeprefix("bytes=")
        first, last = map(int, asked.split("-")) if asked else (0, total - 1)
        length = last + 1 - first
        self.send_response_only(206 if asked else 200)
        self.send_header("Content-Length", str(length))
        if asked:
            self.send_header("Content-Range", f"bytes {first}-{last}/{total}")
        self.end_headers()
        began = time.monotonic()
        with copy.open("rb") as file:
            for sent in range(0, length, COPY_CHUNK):
                size = min(COPY_CHUNK, length - sent)
                sleep_until(began + (sent + size) / DOWN)
                if self.connection.sendfile(file, first + sent, size) < size:
                    raise ConnectionError("the reader has left")

    def discard(self, began: float, length: int) -> None:
        # Decrypting is the store's work, and must not keep a broker from a core. This affects only the calling thread.
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
        buffer, received = bytearray(CHUNK), 0
        while received < length - TAIL:
            sleep_until(began + received / UP)
            size = self.rfile.readinto(memoryview(buffer)[: length - TAIL - received])
            if not size:
                raise ConnectionError("the writer has left")
            received += size
        assert self.server.copies
        with (self.server.copies / self.path.rpartition("/")[2]).open("wb") as copy:
            copy.seek(received)
            copy.write(self.rfile.read(length - received))
        self.server.discarded[self.key()] = length
        self.send_response_only(200)
        self.send_header("ETag", '"discarded"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    def checksum(self) -> str:
        if self.headers.get("x-amz-content-sha256") != "UNSIGNED-PAYLOAD":
            return "sha256"
        return "crc64nvme" if "x-amz-checksum-crc64nvme" in self.headers else ""

    def key(self) -> str:
        return urllib.parse.unquote(self.path).removeprefix(f"/{BUCKET}/")

    def list_discarded(self) -> None:
        prefix = urllib.parse.parse_qs(self.path.partition("?")[2]).get("prefix", [""])[0]
        entry = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        sizes = self.server.discarded.copy()
        entries = [entry.format(key, size) for key, size in sizes.items() if key.startswith(prefix)]
        self.answer(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())

    def refuse(self, status: int, code: str) -> None:
        self.answer(status, f"<Error><Code>{code}</Code></Error>".encode())

    def answer(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)


def sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))


@contextlib.contextmanager
def faulty_store(scratch: Path, address: str = "127.0.0.1") -> Iterator[Proxy]:
    """Runs SeaweedFS and the proxy. A program reaches s3://felix/ with its `environment` or `tls_environment`."""
    with seaweedfs(scratch) as (port, pid), Proxy(port, pid, address, scratch) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
