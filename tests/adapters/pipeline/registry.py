"""Schema registries for the tests: a mock of Confluent's API, and Apicurio Registry."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import pathlib
import ssl
import subprocess
import threading
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from rig.kafka import jvm
from rig.ports import free_ports
from rig.waiting import until


@dataclass
class Apicurio:
    url: str


def error(code: int, message: str) -> tuple[int, dict]:
    """An error code begins with its HTTP status."""
    return int(str(code)[:3]), {"error_code": code, "message": message}


class Mock(ThreadingHTTPServer):
    """Keeps schemas in memory, and checks neither their syntax nor their compatibility.

    Python's serializer registers a Protobuf schema as a descriptor in base64. `proto_texts` has the text of such
    descriptors, which the mock returns as Confluent's registry does. Others come back unchanged, as from Apicurio.
    """

    def __init__(self, proto_texts: Mapping[str, str]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.proto_texts = f"http://127.0.0.1:{self.server_port}", proto_texts
        self.schemas: list[dict] = []
        self.subjects: dict[str, list[dict]] = {}
        self.is_down, self.authorization = False, ""
        self.failing_ids: set[int] = set()
        self.tls: ssl.SSLContext | None = None

    def require_password(self, username: str, password: str) -> None:
        self.authorization = "Basic " + base64.b64encode(f"{username}:{password}".encode()).decode()

    def require_tls(self, directory: pathlib.Path) -> None:
        """Writes cert.pem and key.pem, which both sides use, and refuses a client without that certificate."""
        cert, key = directory / "cert.pem", directory / "key.pem"
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=registry"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"
        command = ["openssl", *request.split(), *extensions.split(), "-out", cert, "-keyout", key]
        subprocess.run(command, check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key)
        context.load_verify_locations(cert)
        context.verify_mode = ssl.CERT_REQUIRED
        self.tls, self.url = context, self.url.replace("http:", "https:")

    def get_request(self) -> tuple:
        connection, address = super().get_request()
        return self.tls.wrap_socket(connection, server_side=True) if self.tls else connection, address

    def answer(self, method: str, path: list[str], body: dict) -> tuple[int, dict]:
        match method, path:
            case "GET", ["schemas", "ids", number] if int(number) in self.failing_ids:
                return error(50001, "the store failed")
            case "GET", ["schemas", "ids", number] if 0 < int(number) <= len(self.schemas):
                return 200, self.schemas[int(number) - 1]
            case "GET", ["schemas", "ids", _]:
                return error(40403, "no such schema")
            case "POST", ["subjects", subject, "versions"]:
                return 200, {"id": self.register(subject, self.stored_form(body))}
            case _, ["subjects", subject, *_] if subject not in self.subjects:
                return error(40401, "no such subject")
            case "POST", ["subjects", subject] if self.stored_form(body) in self.subjects[subject]:
                return self.version(subject, self.subjects[subject].index(self.stored_form(body)) + 1)
            case "POST", ["subjects", _]:
                return error(40403, "no such schema")
            case "GET", ["subjects", subject, "versions", version]:
                return self.version(subject, len(self.subjects[subject]) if version == "latest" else int(version))
        return error(404, "no such path")

    def stored_form(self, body: dict) -> dict:
        kind, text = body.get("schemaType", "AVRO"), body["schema"]
        text = self.proto_texts.get(text, text) if kind == "PROTOBUF" else json.dumps(json.loads(text))
        schema = {"schema": text, "schemaType": kind, "references": body.get("references")}
        # Confluent's registry leaves out the defaults.
        return {key: value for key, value in schema.items() if value and value != "AVRO"}

    def register(self, subject: str, schema: dict) -> int:
        for schemas in (self.schemas, self.subjects.setdefault(subject, [])):
            if schema not in schemas:
                schemas.append(schema)
        return self.schemas.index(schema) + 1

    def version(self, subject: str, version: int) -> tuple[int, dict]:
        if not 0 < version <= len(self.subjects[subject]):
            return error(40402, "no such version")
        schema = self.subjects[subject][version - 1]
        return 200, {"subject": subject, "version": version, "id": self.schemas.index(schema) + 1, **schema}


class Handler(BaseHTTPRequestHandler):
    server: Mock

    def do_GET(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or "{}")
        if self.server.is_down:
            return
        if self.headers.get("authorization", "") != self.server.authorization:
            status, answer = error(401, "wrong login")
        else:
            path = [urllib.parse.unquote(part) for part in self.path.partition("?")[0].split("/")[1:]]
            status, answer = self.server.answer(self.command, path, request)
        body = json.dumps(answer).encode()
        with contextlib.suppress(OSError):
            self.send_response(status)
            self.send_header("content-type", "application/vnd.schemaregistry.v1+json")
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass


@contextlib.contextmanager
def mock(proto_texts: Mapping[str, str] | None = None) -> Iterator[Mock]:
    with Mock({} if proto_texts is None else proto_texts) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextlib.contextmanager
def apicurio() -> Iterator[Apicurio]:
    """Runs the copy that `tests/run long-pipeline` installs."""
    (port,), (jar,) = free_ports(1), pathlib.Path(os.environ["FELIX_APICURIO"]).glob("*-runner.jar")
    url = f"http://127.0.0.1:{port}/apis/ccompat/v6"
    options = ["-Dquarkus.http.host=127.0.0.1", f"-Dquarkus.http.port={port}", "-Dquarkus.log.console.enable=false"]

    def answers() -> bool:
        assert process.poll() is None, "Apicurio Registry has exited"
        with contextlib.suppress(OSError), urllib.request.urlopen(f"{url}/subjects", timeout=10):
            return True
        return False

    with subprocess.Popen(["java", *jvm.OPTIONS, *options, "-jar", jar]) as process:
        try:
            until(answers, "the start of Apicurio Registry")
            yield Apicurio(url)
        finally:
            process.kill()
