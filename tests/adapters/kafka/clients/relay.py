"""Relays a client's connections to the listeners and counts the fetches that are answered."""

from __future__ import annotations

import concurrent.futures
import contextlib
import copy
import socket
import socketserver
import struct
import threading
from collections.abc import Callable, Iterator

from adapters.kafka.clients import rows
from rig.cluster import Cluster
from rig.kafka.protocol import listeners
from rig.kafka.wire import FETCH, PRODUCE, Wire, batch_of, produce, produced, record
from rig.waiting import until


def waits_at_the_end(node: Cluster, read_one: Callable[[Cluster, str, int], int]) -> None:
    """A client at the end of a topic gets empty answers, and then the next record.

    `read_one` reads from the given offset and returns the offset of the first record.
    """
    topic = node.create_topic()
    append(node, topic)
    with relayed(node) as relays, concurrent.futures.ThreadPoolExecutor(1) as pool:
        entry = copy.copy(node)
        entry.kafka_bootstrap = relays[node.kafka_bootstrap].address
        reading = pool.submit(read_one, entry, topic, rows.end(node, topic))
        try:
            until(lambda: sum(relay.fetches for relay in relays.values()) >= 2 or reading.done())
            assert not reading.done(), reading.result()
        finally:
            append(node, topic)
        assert reading.result() == rows.offsets(node, topic)[1]


@contextlib.contextmanager
def relayed(node: Cluster, handler: type[Connection] | None = None) -> Iterator[dict[str, Relay]]:
    """A relay for each listener, by that listener's address."""
    relays: dict[str, Relay] = {}
    with Wire(node) as wire, contextlib.ExitStack() as stack:
        for listener in listeners(wire):
            relay = relays[listener] = stack.enter_context(Relay(listener, relays, handler or Connection))
            threading.Thread(target=relay.serve_forever, args=[0.05], daemon=True).start()
            stack.callback(relay.shutdown)
        yield relays


def append(node: Cluster, topic: str) -> None:
    with Wire(node) as wire:
        answer = wire.ask(PRODUCE, 7, produce(topic, batch_of(1, record(b"value"))))
    assert produced(answer, topic)[0] == 0


class Relay(socketserver.ThreadingTCPServer):
    """Puts the relays' ports in place of the listeners' in every answer, so that the client comes back to them."""

    daemon_threads = True

    def __init__(self, listener: str, relays: dict[str, Relay], handler: type[Connection]) -> None:
        host, port = listener.rsplit(":", 1)
        super().__init__((host, 0), handler)
        self.listener, self.relays, self.fetches = (host, int(port)), relays, 0
        self.address = f"{host}:{self.server_address[1]}"
        self.theirs, self.ours = (host.encode() + struct.pack(">i", one) for one in (int(port), self.server_address[1]))


class Connection(socketserver.BaseRequestHandler):
    server: Relay

    def handle(self) -> None:
        self.fetches: set[bytes] = set()
        with socket.create_connection(self.server.listener) as upstream, contextlib.suppress(OSError):
            threading.Thread(target=self.answer, args=[upstream], daemon=True).start()
            for frame in frames(self.request):
                if int.from_bytes(frame[4:6], "big") == FETCH:
                    self.fetches.add(frame[8:12])
                self.send_request(frame, upstream)
            upstream.shutdown(socket.SHUT_RDWR)

    def answer(self, upstream: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for frame in frames(upstream):
                self.server.fetches += frame[4:8] in self.fetches
                rewritten = frame
                for relay in self.server.relays.values():
                    rewritten = rewritten.replace(relay.theirs, relay.ours)
                self.send_response(rewritten)

    def send_request(self, frame: bytes, upstream: socket.socket) -> None:
        upstream.sendall(frame)

    def send_response(self, frame: bytes) -> None:
        self.request.sendall(frame)


def frames(source: socket.socket) -> Iterator[bytes]:
    """Each frame with its length in front."""
    with source.makefile("rb") as stream:
        while length := stream.read(4):
            yield length + stream.read(int.from_bytes(length, "big"))
