"""One table of settings and credentials, which felixctl and the Rust, Python and Node.js clients must all follow.

Each case publishes one record. Where two sources give a setting, only one of the values works.
"""

import json
import shutil
import socket
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from clients.packages import WITH_NODE, WITH_PYTHON
from clients.test_scenarios import command_of
from rig.api import send
from rig.cluster import Cluster
from rig.processes import PROGRAMS
from rig.waiting import PATIENCE


@dataclass(frozen=True)
class Outcome:
    """felixctl's exit status, the clients' error code, and words that every message has."""

    status: int
    code: str | None
    says: str = ""


WORKS = Outcome(0, None)
# The namespace `empty` lacks the stream.
NO_STREAM = Outcome(3, "not_found")
WRONG_TOKEN = Outcome(4, "unauthenticated")


@dataclass(frozen=True)
class Case:
    """A value in braces stands for one of the fixture `values`."""

    outcome: Outcome
    # Flags of felixctl, or options in code.
    options: dict = field(default_factory=dict)
    # Environment variables, without their prefix.
    variables: dict = field(default_factory=dict)
    # The selected context, and a second one whose name is `other`.
    current: dict | None = None
    other: dict | None = None
    # The session whose expired token a sign-in has saved: "open" or "ended".
    session: str | None = None


CLUSTER = {"brokers": ["{broker}"], "tenant": "dev", "ca_file": "{ca}", "controlplane_url": "{url}"}
GOOD = CLUSTER | {"token": "{token}"}
EMPTY = GOOD | {"namespace": "empty"}
REFUSED = CLUSTER | {"token": "wrong"}
SIGNED_IN = CLUSTER | {"sign_in": {"issuer": "https://provider.invalid", "client_id": "felixctl"}}
ADDRESSES = {"BROKERS": "{broker}", "AUTH_TENANT": "dev", "CA_FILE": "{ca}"}
FILE = {"CREDENTIALS": "{files}/worker.felix"}
EMPTY_FILE = {"CREDENTIALS": "{files}/empty.felix"}
KEY = {"SERVICE_ACCOUNT_KEY_FILE": "{files}/key"}

PRECEDENCE = {
    "the selected context applies": Case(NO_STREAM, current=EMPTY),
    "a variable beats the context": Case(WORKS, variables={"NAMESPACE": "default"}, current=EMPTY),
    "an option beats a variable": Case(WORKS, {"namespace": "default"}, {"NAMESPACE": "empty"}, GOOD),
    "an empty variable is unset": Case(WORKS, variables={"BROKERS": "", "AUTH_TOKEN": "", "CA_FILE": ""}, current=GOOD),
    "a variable names a context": Case(WORKS, variables={"CONTEXT": "other"}, current=EMPTY, other=GOOD),
    "an option names a context": Case(WORKS, {"context": "other"}, {"CONTEXT": "current"}, EMPTY, GOOD),
    "the credentials file applies": Case(NO_STREAM, variables=EMPTY_FILE),
    "a variable beats the credentials file": Case(WORKS, variables=EMPTY_FILE | {"NAMESPACE": "default"}),
    "the credentials file replaces the selected context": Case(WORKS, variables=FILE, current=EMPTY | REFUSED),
    "a named context replaces the credentials file": Case(WORKS, {"context": "other"}, EMPTY_FILE, other=GOOD),
    "an option names the credentials file": Case(WORKS, {"credentials": "{files}/worker.felix"}, EMPTY_FILE),
    "a context beats its credentials file": Case(
        WORKS, current={"credentials_file": "{files}/empty.felix", "namespace": "default"}
    ),
    "a token beats the key of the credentials file": Case(WRONG_TOKEN, variables=FILE | {"AUTH_TOKEN": "wrong"}),
    "a token in an option beats a key in a variable": Case(WRONG_TOKEN, {"token": "wrong"}, KEY, GOOD),
    "a token file in a variable beats the context's token": Case(
        WORKS, variables={"AUTH_TOKEN_FILE": "{files}/token"}, current=REFUSED
    ),
    "a token beats a token file beside it": Case(WRONG_TOKEN, current=REFUSED | {"token_file": "{files}/token"}),
    "a key beats a token beside it": Case(WORKS, current=REFUSED | {"service_account_key_file": "{files}/key"}),
    "a sign-in beats a token beside it": Case(WORKS, current=REFUSED | SIGNED_IN, session="open"),
}

CREDENTIALS = {
    "a token": Case(WORKS, variables=ADDRESSES | {"AUTH_TOKEN": "{token}"}),
    "a token that was copied with its header": Case(
        WORKS, variables=ADDRESSES | {"AUTH_TOKEN": '"Authorization: Bearer {token}"'}
    ),
    "a token file": Case(WORKS, variables=ADDRESSES | {"AUTH_TOKEN_FILE": "{files}/token"}),
    "a key": Case(WORKS, variables=ADDRESSES | KEY | {"CONTROLPLANE_URL": "{url}"}),
    "a key, at the control plane of the selected context": Case(WORKS, variables=ADDRESSES | KEY, current=REFUSED),
    "a credentials file": Case(WORKS, variables=FILE),
    "a credentials file with a dead control plane": Case(WORKS, variables={"CREDENTIALS": "{files}/dead.felix"}),
    "a sign-in whose token has expired": Case(WORKS, current=SIGNED_IN, session="open"),
    "files that Windows saved": Case(
        WORKS, variables=ADDRESSES | {"AUTH_TOKEN_FILE": "{files}/token.utf-16", "CA_FILE": "{files}/ca.utf-16"}
    ),
    "a credentials file that Windows saved": Case(WORKS, variables={"CREDENTIALS": "{files}/worker.felix.utf-16"}),
    "a path from the contexts file": Case(WORKS, current=CLUSTER | {"token_file": "../../token"}),
    "a path from the home directory": Case(WORKS, current=CLUSTER | {"token_file": "~/token"}),
}

BAD_INPUT = {
    "no settings": Case(Outcome(2, "invalid_config", "no broker is configured")),
    "no credential": Case(Outcome(2, "invalid_config", "no token is configured"), current=CLUSTER),
    "a key without a control plane": Case(
        Outcome(2, "invalid_config", "no control plane address is configured"), variables=ADDRESSES | KEY
    ),
    "an address without a port": Case(Outcome(2, "invalid_config", "host:port"), {"brokers": "portless"}, FILE),
    "an unknown context": Case(Outcome(3, "invalid_config", "no context typo"), {"context": "typo"}, current=GOOD),
    "a misspelt setting in a context": Case(
        Outcome(2, "invalid_config", "unknown field `namspace`"), current=GOOD | {"namspace": "empty"}
    ),
    "a token of two words": Case(Outcome(2, "invalid_config", "not a token"), current=GOOD | {"token": "{token} x"}),
    "a missing token file": Case(Outcome(2, "no_token", "cannot be read"), current=CLUSTER | {"token_file": "absent"}),
    "a certificate without its key": Case(
        Outcome(2, "invalid_config", "certificate"), variables={"CLIENT_CERT_FILE": "{ca}"}, current=GOOD
    ),
    "a credentials file that is cut short": Case(
        Outcome(2, "invalid_config", "cut short"), variables={"CREDENTIALS": "{files}/short.felix"}
    ),
    "a key file as the credentials file": Case(
        Outcome(2, "invalid_config", "holds only a key"), variables={"CREDENTIALS": "{files}/key"}
    ),
    "credentials in place of their file's name": Case(
        Outcome(2, "invalid_config", "name is needed"), variables={"CREDENTIALS": "{credentials}"}
    ),
    "a key in place of its file's name": Case(
        Outcome(2, "no_token", "name is needed"), variables={"SERVICE_ACCOUNT_KEY_FILE": "{key}"}, current=CLUSTER
    ),
    "a token file as the key file": Case(
        Outcome(2, "no_token", "does not contain a service account key"),
        current=CLUSTER | {"service_account_key_file": "{files}/token"},
    ),
    "a wrong key": Case(Outcome(4, "no_token"), current=CLUSTER | {"service_account_key_file": "{files}/wrong.key"}),
    "no sign-in": Case(Outcome(4, "no_token", "you are not signed in"), current=SIGNED_IN),
    "an ended session": Case(Outcome(4, "no_token", "your session has ended"), current=SIGNED_IN, session="ended"),
}
CASES = PRECEDENCE | CREDENTIALS | BAD_INPUT


@pytest.fixture(
    params=["felixctl", "rust", pytest.param("python", marks=WITH_PYTHON), pytest.param("node", marks=WITH_NODE)]
)
def client(request):
    """A function that publishes with the given options and environment."""
    if request.param == "felixctl":
        return publish_with_felixctl
    program, *arguments = command_of(request.param, request)
    return lambda *given: publish_with_driver([shutil.which(program), *arguments], *given)


@pytest.mark.parametrize("name", CASES)
def test_every_client_follows_the_table(name, client, values, tmp_path):
    case = CASES[name]
    write_home(tmp_path, case, values)
    variables = {f"FELIX_{name}": value for name, value in filled(case.variables, values).items()}
    # Nothing is on the PATH, because a client must not need felixctl.
    environment = {"HOME": str(tmp_path), "PATH": str(tmp_path), **variables}
    printed = client(filled(case.options, values), environment, case.outcome)
    assert case.outcome.says in printed
    assert values["token"] not in printed and values["key"] not in printed


def publish_with_felixctl(options, environment, outcome):
    flags = [f"--{name.replace('credentials', 'credentials-file')}={value}" for name, value in options.items()]
    done = run([PROGRAMS / "felixctl", "pub", "orders", "x", "--timeout=60s", *flags], environment, "")
    assert done.returncode == outcome.status, done.stderr
    return done.stdout + done.stderr


def publish_with_driver(command, options, environment, outcome):
    publish = json.dumps({"op": "publish", "name": "orders", "values": "x"})
    done = run([*command, json.dumps(options)], environment, publish + "\n")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout).get("error") == outcome.code, done.stdout
    return done.stdout + done.stderr


def run(command, environment, stdin):
    options = {"env": environment, "cwd": environment["HOME"], "timeout": PATIENCE}
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, **options)


@pytest.fixture(scope="module")
def values(tmp_path_factory):
    """Starts a node with a service account, and writes the files that the cases name."""
    with Cluster(tmp_path_factory.mktemp("settings"), 1) as node, socket.socket() as dead:
        # The port is bound, but nothing listens on it.
        dead.bind(("127.0.0.1", 0))
        files = node.home
        node.request("POST", "/v1/tenants/dev/namespaces", {"namespace": "empty"})
        node.run("service-account", "create", "w", "--role", "role:worker", "--credentials", files / "worker.felix")
        node.run("service-account", "key", "add", "w", "--out", files / "key")
        credentials, key = (files / "worker.felix").read_text(), (files / "key").read_text().strip()
        dead_url = f"http://127.0.0.1:{dead.getsockname()[1]}"
        for name, text in {
            "token": node.token,
            "wrong.key": f"{key.rpartition('.')[0]}.{'A' * 43}",
            "empty.felix": credentials.replace('"default"', '"empty"'),
            "dead.felix": credentials.replace("controlplane = [", f'controlplane = ["{dead_url}", '),
            "short.felix": credentials[:-20],
        }.items():
            write_private(files / name, text)
        for name, text in {"token": node.token, "ca": Path(node.ca_file).read_text(), "worker.felix": credentials}.items():
            (files / f"{name}.utf-16").write_text(text + "\n", encoding="utf-16", newline="\r\n")
        addresses = {"broker": node.addresses[0], "url": node.controlplane_url, "ca": node.ca_file, "files": files}
        yield addresses | {"token": node.token, "key": key, "credentials": credentials}


def write_home(home, case, values):
    folder = home / ".config/felixctl"
    write_private(home / "token", values["token"])
    contexts = {name: it for name, it in {"current": case.current, "other": case.other}.items() if it}
    selected = 'current = "current"\n' if case.current else ""
    write_private(folder / "config.toml", f"{selected}contexts = {toml(filled(contexts, values))}\n")
    if case.session:
        write_private(folder / "credentials/current.json", json.dumps(saved_tokens(case.session, values)))


def saved_tokens(session, values):
    """What a sign-in leaves behind. The session is the service account's, which needs no identity provider."""
    routes, bearer = f"{values['url']}/v1/tenants/dev/token", {"Authorization": f"Bearer {values['key']}"}
    refresh = {"refresh_token": send("POST", f"{routes}/exchange", {"audience": "felix-broker"}, bearer)["refresh_token"]}
    if session == "ended":
        send("POST", f"{routes}/revoke", refresh, {})
    expired = {"token": "expired", "issued_at": 0, "expires_at": int(time.time()) - 1} | refresh
    return {"version": 1, "controlplane_url": values["url"], "tenant": "dev", "tokens": {"felix-broker": expired}}


def filled(value, values):
    if isinstance(value, dict):
        return {name: filled(it, values) for name, it in value.items()}
    return [filled(it, values) for it in value] if isinstance(value, list) else value.format(**values)


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {toml(it)}" for name, it in value.items()) + "}"
    return json.dumps(value)


def write_private(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(mode=0o600)
    file.write_text(text)
