"""Logs pipelines in to Apache Kafka with SCRAM, client certificates and OAUTHBEARER."""

from __future__ import annotations

import base64
import contextlib
import json
import pathlib
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from adapters.pipeline.instances import Instance, Kafka, Pipeline, tally
from rig.kafka import apache
from rig.ports import free_ports
from rig.processes import scratch
from rig.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

PASSWORD, WRONG, KEY_PASSWORD, CLIENT_SECRET = "right-horse", "wrong-horse", "key-horse", "a+b c:%horse"
SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")


def token(scope: str) -> str:
    """The broker accepts unsigned tokens that have the scope `kafka`."""
    parts = ({"alg": "none"}, {"sub": "mirror", "scope": scope, "exp": int(time.time()) + 36_000})
    return "".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)


GOOD_TOKEN, BAD_TOKEN = token("kafka"), token("other")


@dataclass
class Secured:
    plain: Kafka
    sasl_port: int
    certificate_port: int
    files: pathlib.Path

    def secret(self, name: str, text: str) -> str:
        """Saved as on Windows, and replaced in one step."""
        (self.files / "new").write_bytes(f"\ufeff{text}\r\n".encode())
        return str((self.files / "new").rename(self.files / name))

    def sasl(self, mechanism: str, **keys: str) -> dict:
        tls = {"ca_file": f"{self.files}/ca.pem"}
        return {"brokers": f"127.0.0.1:{self.sasl_port}", "tls": tls, "sasl": {"mechanism": mechanism, **keys}}

    def scram(self, mechanism: str, password: str) -> dict:
        return self.sasl(mechanism, username="mirror", password_file=self.secret("password", password))

    def grant(self, url: str, secret: str) -> dict:
        client = {"client_id": "mirror", "client_secret_file": self.secret("secret", secret)}
        return self.sasl("OAUTHBEARER", token_url=url, scope="kafka profile", **client)

    def certificate(self, name: str = "", ca: str = "ca", password: str = KEY_PASSWORD) -> dict:
        tls = {"ca_file": f"{self.files}/{ca}.pem"}
        if name:
            tls |= {"cert_file": f"{self.files}/{name}.pem", "key_file": f"{self.files}/{name}.key"}
            tls |= {"key_password_file": self.secret("key-password", password)}
        return {"brokers": f"127.0.0.1:{self.certificate_port}", "tls": tls}

    @contextlib.contextmanager
    def mirror(self, login: dict) -> Iterator[tuple[Instance, str]]:
        """Uses every kind of client with the login. The block writes the records 30 to 59."""
        source, copy, dead = (self.plain.topic() for _ in range(3))
        destination = {"topic": copy, "partition": "preserve", "cutover": True}
        file = {"source": {"topic": source}, "destinations": [destination], "dead_letters": {"topic": dead}}
        with Pipeline(kafka={"main": login}, **file) as pipeline:
            instance = pipeline.start()
            self.plain.numbered(source, range(30))
            until(lambda: sum(self.plain.committed(pipeline.name, source)) == 30, "the first commit")
            yield instance, source
            until(lambda: sum(self.plain.committed(pipeline.name, source)) == 60, "the last commit")
            instance.stop()
            assert f"{source}/0" in pipeline.command("status")
            assert pipeline.command("dlq", "ls") == ""
            assert f"moved to {copy}/0" in pipeline.command("cutover", more=(pipeline.name,))
            assert_no_secret(instance.log())
        assert tally(self.plain.read(copy), set(range(60))).lost == 0

    def assert_mirrors(self, login: dict) -> None:
        with self.mirror(login) as (_, source):
            self.plain.numbered(source, range(30, 60))

    def assert_refused(self, login: dict, *words: str) -> None:
        """As the source, and as a destination that is not used before the first record."""
        topic, clusters = self.plain.topic(), {"bad": login, "good": {"brokers": self.plain.bootstrap}}
        for source, destination in (("bad", "good"), ("good", "bad")):
            destinations = [{"cluster": destination, "topic": "{topic}-copy"}]
            with Pipeline(kafka=clusters, source={"cluster": source, "topic": topic}, destinations=destinations) as one:
                said = one.command("run", code=1)
                assert all(word in said.splitlines()[-1] for word in ("kafka.bad", *words)), said
                assert_no_secret(said)


def assert_no_secret(text: str) -> None:
    assert not any(secret in text for secret in ("horse", GOOD_TOKEN.split(".")[1], BAD_TOKEN.split(".")[1])), text


@contextlib.contextmanager
def token_endpoint(tokens: list[str]) -> Iterator[str]:
    """Issues the last of `tokens` to the right client. Its refusal repeats the secret, as a careless server might."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            form = urllib.parse.parse_qs(self.rfile.read(int(self.headers["content-length"])).decode())
            login = base64.b64decode(self.headers["authorization"].removeprefix("Basic ")).decode()
            client = [urllib.parse.unquote_plus(part) for part in login.split(":")]
            status, answer = 200, {"access_token": tokens[-1], "token_type": "Bearer", "expires_in": 3}
            if client != ["mirror", CLIENT_SECRET]:
                status, answer = 401, {"error": "invalid_client", "error_description": login}
            elif form != {"grant_type": ["client_credentials"], "scope": ["kafka profile"]}:
                status, answer = 400, {"error": "invalid_request"}
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/token"
        finally:
            server.shutdown()


def test_scram_logs_in_and_a_wrong_password_is_named(kafka: Secured) -> None:
    for mechanism in SCRAM:
        kafka.assert_mirrors(kafka.scram(mechanism, PASSWORD))
        kafka.assert_refused(kafka.scram(mechanism, WRONG), "login_refused")


def test_a_client_certificate_logs_in_and_a_wrong_one_is_named(kafka: Secured) -> None:
    kafka.assert_mirrors(kafka.certificate("client"))
    kafka.assert_refused(kafka.certificate("stranger"), "tls_failed")
    kafka.assert_refused(kafka.certificate(), "tls_failed")
    kafka.assert_refused(kafka.certificate("client", ca="stranger"), "tls_failed", "verify")
    kafka.assert_refused(kafka.certificate("client", password=WRONG), "invalid_config", "`tls`")


def test_a_token_file_is_read_again_while_the_pipeline_runs(kafka: Secured) -> None:
    with kafka.mirror(kafka.sasl("OAUTHBEARER", token_file=kafka.secret("token", GOOD_TOKEN))) as (instance, source):
        kafka.secret("token", BAD_TOKEN)
        until(lambda: "insufficient_scope" in instance.log(), "a login with the new token")
        kafka.secret("token", GOOD_TOKEN)
        kafka.plain.numbered(source, range(30, 60))


def test_tokens_of_the_client_credentials_grant_are_renewed(kafka: Secured) -> None:
    tokens = [GOOD_TOKEN]
    with token_endpoint(tokens) as url, kafka.mirror(kafka.grant(url, CLIENT_SECRET)) as (instance, source):
        tokens.append(BAD_TOKEN)
        until(lambda: "insufficient_scope" in instance.log(), "a login with the new token")
        tokens.append(GOOD_TOKEN)
        kafka.plain.numbered(source, range(30, 60))


def test_a_wrong_token_or_client_secret_is_named(kafka: Secured) -> None:
    for text, code in ((BAD_TOKEN, "login_refused"), (WRONG, "login_refused"), (f"Bearer {GOOD_TOKEN}", "no_token")):
        kafka.assert_refused(kafka.sasl("OAUTHBEARER", token_file=kafka.secret("token", text)), code)
    with token_endpoint([GOOD_TOKEN]) as url:
        kafka.assert_refused(kafka.grant(url, WRONG), "no_token", "invalid_client")


def make_certificates(directory: pathlib.Path) -> None:
    signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    encrypted = ["-passout", f"pass:{KEY_PASSWORD}"]
    kinds = {
        "ca": ["-noenc"],
        "broker": ["-noenc", *signed, "-addext", "subjectAltName=IP:127.0.0.1"],
        "client": [*encrypted, *signed],
        "stranger": encrypted,
    }
    for name, options in kinds.items():
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        command += ["-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem", *options]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)
    (directory / "keystore.pem").write_text("".join((directory / f"broker.{end}").read_text() for end in ("key", "pem")))


@pytest.fixture(scope="module")
def kafka() -> Iterator[Secured]:
    sasl, certificate = free_ports(2)
    security, listener = "org.apache.kafka.common.security", "listener.name.sasl_ssl"
    scram = f"{security}.scram.ScramLoginModule required;"
    bearer = 'required unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="kafka";'
    with scratch() as files:
        make_certificates(files)
        settings = {
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": files / "keystore.pem",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": files / "ca.pem",
            "listener.name.ssl.ssl.client.auth": "required",
            "sasl.enabled.mechanisms": ",".join([*SCRAM, "OAUTHBEARER"]),
            **{f"{listener}.{mechanism.lower()}.sasl.jaas.config": scram for mechanism in SCRAM},
            f"{listener}.oauthbearer.sasl.jaas.config": f"{security}.oauthbearer.OAuthBearerLoginModule {bearer}",
            f"{listener}.oauthbearer.connections.max.reauth.ms": 8000,
        }
        listeners = [f"SASL_SSL://127.0.0.1:{sasl}", f"SSL://127.0.0.1:{certificate}"]
        users = [f"{mechanism}=[name=mirror,password={PASSWORD}]" for mechanism in SCRAM]
        with apache.start(listeners, users, **settings) as broker:
            yield Secured(Kafka(broker.kafka_bootstrap), sasl, certificate, files)
