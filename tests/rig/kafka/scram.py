"""A SCRAM client (RFC 5802), for checks that need single messages."""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets

from rig.kafka.protocol import Reader
from rig.kafka.wire import SASL_AUTHENTICATE, SASL_HANDSHAKE, Wire, blob, text


class Login:
    """The messages of one login."""

    def __init__(self, user: str, password: str, bits: int = 256) -> None:
        self.mechanism, self.digest, self.password = f"SCRAM-SHA-{bits}", f"sha{bits}", password
        self.first = f"n,,n={user},r={secrets.token_hex(8)}"

    def final(self, challenge: str) -> str:
        fields = dict(part.split("=", 1) for part in challenge.split(","))
        salt, iterations = base64.b64decode(fields["s"]), int(fields["i"])
        salted = hashlib.pbkdf2_hmac(self.digest, self.password.encode(), salt, iterations)
        key, start = hmac.digest(salted, b"Client Key", self.digest), f"c=biws,r={fields['r']}"
        signed = f"{self.first[3:]},{challenge},{start}".encode()
        mask = hmac.digest(hashlib.new(self.digest, key).digest(), signed, self.digest)
        return f"{start},p={base64.b64encode(bytes(a ^ b for a, b in zip(key, mask, strict=True))).decode()}"

    def begin(self, wire: Wire) -> str:
        """Returns the listener's challenge."""
        assert wire.ask(SASL_HANDSHAKE, 1, text(self.mechanism))[:2] == b"\0\0"
        error, challenge = send(wire, self.first)
        assert error == 0, challenge
        return challenge

    def run(self, wire: Wire) -> tuple[int, str]:
        return send(wire, self.final(self.begin(wire)))


def send(wire: Wire, message: str) -> tuple[int, str]:
    """Returns the error code, with the error message or else the listener's SASL message."""
    reader = Reader(wire.ask(SASL_AUTHENTICATE, 1, blob(message.encode())))
    error, why = reader.number("h"), reader.text()
    return error, why or reader.take(reader.number("i")).decode()
