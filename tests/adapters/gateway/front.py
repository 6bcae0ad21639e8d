"""What the tests of the browser gateway share: an identity provider, a gateway in front of a cluster, and boards."""

from __future__ import annotations

import contextlib
import itertools
import json
import pathlib
import random
import socket
import struct
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from adapters.gateway.browser import Browser, Closed, b64, get, provider
from rig.api import stream_of
from rig.cluster import STRETCHED, Cluster
from rig.leaders import move_leaders, start_move
from rig.ports import free_ports
from rig.processes import Home, stop

BOARDS = itertools.count()
PRESENCE_SHARDS = 2
MOVE_EVERY_SECONDS = 0.2

# Runs a test with the `world` of three brokers, and again with that of one.
on_each_size = pytest.mark.parametrize("world", ["three_brokers", "one_broker"], indirect=True)

SCOPE = """
{top}
[scope]
field = "board"

[[scope.streams]]
alias = "edits"
name = "board-{{scope}}-edits"
actions = ["publish", "subscribe"]

[[scope.streams]]
alias = "cursors"
name = "board-{{scope}}-cursors"
actions = ["publish", "subscribe"]
stamp_sender = true

[[scope.streams]]
alias = "news"
name = "board-{{scope}}-news"
actions = ["subscribe"]

[[scope.streams]]
alias = "secret"
name = "secret-{{scope}}"
actions = ["publish", "subscribe"]
optional = true

[[scope.streams]]
alias = "limited"
name = "board-{{scope}}-limited"
actions = ["publish"]
writes_per_s = 1
write_burst = 2

[[scope.caches]]
alias = "presence"
name = "board-{{scope}}-presence"
actions = ["read", "write", "watch"]
ttl_s = 15

[[scope.caches]]
alias = "brief"
name = "board-{{scope}}-brief"
actions = ["read", "write", "watch"]
ttl_s = 1

[[scope.caches]]
alias = "readonly"
name = "board-{{scope}}-readonly"
actions = ["read"]

[[scope.counters]]
alias = "seq"
name = "board-{{scope}}-seq"
actions = ["add"]

[[scope.counters]]
alias = "votes"
name = "board-{{scope}}-seq"
actions = ["add", "list", "delete"]

[[scope.counters]]
alias = "hits"
name = "board-{{scope}}-seq"
actions = ["add"]
ttl_s = 60

[limits]
max_payload_bytes = 4096
sessions_per_ip = {per_ip}
sessions_per_principal = {per_person}
[limits.session]
writes_per_s = {rate}
write_burst = {burst}
byte_burst = 1073741824
bytes_per_s = 1073741824
[limits.principal]
writes_per_s = {rate}
write_burst = {person_burst}
bytes_per_s = 1073741824
byte_burst = 1073741824
"""


@dataclass
class Gateway:
    address: str
    process: subprocess.Popen
    # The name of its log.
    name: str

    @property
    def url(self) -> str:
        return f"http://{self.address}"


class World(Home):
    """Entering its `with` block starts an identity provider, and a gateway for the namespace of `cluster`.

    With `moves`, the leaders of the boards keep moving.
    """

    def __init__(self, home: pathlib.Path, cluster: Cluster, moves: bool = False):
        super().__init__(home)
        self.cluster, self.moves = cluster, moves

    def set_up(self) -> None:
        self.provider = self.cleanup.enter_context(provider(self.home))
        cluster, issuer = self.cluster, self.provider.issuer
        tenant, role = f"/v1/tenants/{cluster.tenant}", f"role:painters-{cluster.namespace}"
        cluster.request("POST", f"{tenant}/idp-issuers", {"issuer": issuer, "audiences": ["page"]})
        for over, actions in (
            (f"stream:dev/{cluster.namespace}/board-*", ("stream.publish", "stream.subscribe")),
            (f"cache:dev/{cluster.namespace}/*", ("cache.read", "cache.write")),
        ):
            for action in actions:
                cluster.request("POST", f"{tenant}/rbac/policies", {"subject": role, "object": over, "action": action})
        cluster.request("POST", f"{tenant}/rbac/groupings", {"user": f"group:{issuer}#people", "role": role})
        self.gateway = self.cleanup.enter_context(gateway(self))
        if self.moves:
            self.cleanup.enter_context(moving_boards(self))

    def token(self, person: str = "ann", **more) -> str:
        return self.provider.sign_in(person, groups=more.pop("groups", ["people"]), **more)

    def board(self, *, but: tuple[str, ...] = ()) -> str:
        """A board whose streams and caches exist, but those named. The gateway's broker leads none of them."""
        board = f"b{next(BOARDS)}"
        copies = self.cluster.replicated()
        streams = [
            stream_of(f"board-{board}-{name}", copies if durable else {"durable": False})
            for name, durable in (("edits", True), ("cursors", False), ("news", True), ("limited", False))
            if name not in but
        ]
        caches = [
            {"cache": f"board-{board}-{name}", **settings}
            for name, settings in (
                ("presence", {"shards": PRESENCE_SHARDS, **copies}),
                ("brief", copies),
                ("readonly", {"durable": False}),
                ("seq", copies),
            )
            if name not in but
        ]
        self.cluster.request("POST", f"{self.cluster.path()}/resources", {"streams": streams, "caches": caches})
        if others := self.cluster.others("dev"):
            move_leaders(self.cluster, f"board-{board}-", others)
        return board

    def shards(self) -> list[dict]:
        """The shards of every board."""
        own = [shard for shard in self.cluster.assignments() if shard["namespace"] == self.cluster.namespace]
        return [shard for shard in own if shard["stream"].startswith("board-")]

    def delete_boards(self) -> None:
        """Frees the brokers of the replicas of earlier tests."""
        for kind in ("stream", "cache"):
            for item in self.cluster.request("GET", f"{self.cluster.path()}/{kind}s")["items"]:
                if item[kind].startswith("board-"):
                    self.cluster.request("DELETE", f"{self.cluster.path()}/{kind}s/{item[kind]}")

    def join(
        self, board: str, person: str = "ann", features: tuple[str, ...] = (), gateway: Gateway | None = None
    ) -> Browser:
        browser = Browser((gateway or self.gateway).address)
        more = {"features": list(features)} if features else {}
        browser.say("join", board=board, token=self.token(person), **more)
        browser.hello = browser.expect("hello")
        return browser

    def refused(self, gateway: Gateway | None = None, **join) -> tuple[dict, Closed]:
        """What a join is answered with that is refused, and how the socket is closed."""
        with Browser((gateway or self.gateway).address) as browser:
            browser.say("join", **join)
            return browser.hear(), browser.closed()


def publish(browser: Browser, payload: bytes, number: int) -> int:
    """Publishes, and returns the offset. Offsets have gaps, because each new leader of a replicated log takes one."""
    browser.say("publish", stream="edits", payload=b64(payload), ack=True, id=number)
    return browser.expect("ack", id=number)["offset"]


def offsets(events: list[dict]) -> list[int]:
    return [event["offset"] for event in events]


def assert_alive(browser: Browser) -> None:
    browser.say("counter_add", counter="seq", key="alive", delta=0, id=424242)
    browser.expect("counter", id=424242)


def beacon(world: World, at: Gateway | None = None, **body) -> tuple[int, bytes]:
    url = (at or world.gateway).url + "/members/leave"
    status, text, _ = get(url, json.dumps(body).encode(), **{"Content-Type": "text/plain"})
    return status, text


def delete_records(world: World, stream: str, *, before: int) -> None:
    """Deletes what lies below an offset, with the request that Kafka has for it."""
    host, port = world.cluster.brokers["dev"].kafka_bootstrap.rsplit(":", 1)
    name = world.cluster.topic(stream).encode()
    body = struct.pack(f">ih{len(name)}siiqi", 1, len(name), name, 1, 0, before, 10_000)
    head = struct.pack(">hhih", 21, 1, 7, -1)
    with socket.create_connection((host, int(port)), 20) as kafka:
        kafka.sendall(struct.pack(">i", len(head) + len(body)) + head + body)
        answer = b""
        while len(answer) < 4 or len(answer) < 4 + struct.unpack(">i", answer[:4])[0]:
            answer += kafka.recv(4096)
    assert answer[-2:] == b"\0\0", f"Kafka's error {answer[-2:].hex()}"


@contextlib.contextmanager
def gateway(
    world: World, *, top: str = "", per_ip: int = 0, per_person: int = 0, rate: int = 5000, burst: int = 100, **more
) -> Iterator[Gateway]:
    name = f"gateway-{next(BOARDS)}"
    directory = world.home / name
    directory.mkdir()
    (directory / "web").mkdir()
    (directory / "web" / "index.html").write_text("<p>here</p>")
    scope = directory / "scope.toml"
    # A hundred at once and twice that for a person are what holds by default.
    bursts = {"burst": max(rate, burst), "person_burst": 2 * max(rate, burst)}
    scope.write_text(SCOPE.format(top=top, per_ip=per_ip, per_person=per_person, rate=rate, **bursts))
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    variables = {
        "GATEWAY_SCOPE_FILE": str(scope),
        "GATEWAY_TENANT": world.cluster.tenant,
        "GATEWAY_NAMESPACE": world.cluster.namespace,
        "GATEWAY_OIDC_CLIENT_ID": "page",
        "GATEWAY_OIDC_ISSUER": world.provider.issuer,
        "GATEWAY_LISTEN": address,
        "GATEWAY_FELIX_BROKERS": ",".join(world.cluster.addresses),
        "GATEWAY_FELIX_SERVER_NAME": world.cluster.server_name,
        "GATEWAY_FELIX_CA_FILE": world.cluster.ca_file,
        "GATEWAY_FELIX_CONTROL_PLANE": world.cluster.controlplane_url,
        "GATEWAY_WEB_DIR": str(directory / "web"),
        **more,
    }

    def answers() -> bool:
        with contextlib.suppress(OSError):
            return bool(get(f"http://{address}/oidc"))
        return False

    process = world.spawn(name, ["felix-gateway"], variables)
    try:
        world.started(name, process, answers)
        yield Gateway(address, process, name)
    finally:
        stop(process)


@contextlib.contextmanager
def moving_boards(world: World) -> Iterator[None]:
    """Keeps moving every replicated shard of the boards. The rig moves only three streams or caches at a time."""
    ended = threading.Event()

    def keep_moving() -> None:
        while not ended.wait(MOVE_EVERY_SECONDS):
            if replicated := [shard for shard in world.shards() if shard["replicas"]]:
                shard = random.choice(replicated)
                start_move(world.cluster, shard, random.choice(shard["replicas"]))

    with ThreadPoolExecutor(1) as pool:
        mover = pool.submit(keep_moving)
        try:
            yield
        finally:
            ended.set()
        mover.result()


@contextlib.contextmanager
def own_world(
    home: pathlib.Path, brokers: int, *, failure_timeout: int = STRETCHED, moves: bool = False
) -> Iterator[World]:
    """A world with a cluster of its own."""
    with Cluster(home, brokers, failure_timeout=failure_timeout) as cluster, World(home, cluster, moves) as world:
        yield world
