"""Relays a client's connections to the listener and counts the fetches that are answered."""

from __future__ import annotations

import concurrent.futures
import contextlib
import dataclasses
import socket
import socketserver
import struct
import threading
from collections.abc import Callable, Iterator

import robot
from node import Node

from clients import rows


def waits_at_the_end(node: Node, read_one: Callable[[Node, str], int]) -> None:
    """A client at the end of a topic gets empty answers, and then the next record.

    `read_one` reads from offset 1 and returns the offset of the first record.
    """
    topic = node.create_stream()
    append(node, topic)
    with Relay(node.kafka_bootstrap) as relay, concurrent.futures.ThreadPoolExecutor(1) as pool:
        threading.Thread(target=relay.serve_forever, daemon=True).start()
        reading = pool.submit(read_one, dataclasses.replace(node, kafka_bootstrap=relay.address), topic)
        try:
            rows.until(lambda: relay.fetches >= 2 or reading.done())
            assert not reading.done(), reading.result()
            append(node, topic)
            assert reading.result() == 1
        finally:
            relay.shutdown()


def append(node: Node, topic: str) -> None:
    with robot.Wire(node) as wire:
        answer = wire.ask(robot.PRODUCE, 7, robot.produce(topic, robot.batch_of(1, robot.record(b"value"))))
    assert robot.produced(answer, topic)[0] == 0


class Relay(socketserver.ThreadingTCPServer):
    """Puts its own port in place of the listener's in every answer, so that the client comes back to it."""

    daemon_threads = True

    def __init__(self, listener: str) -> None:
        host, port = listener.rsplit(":", 1)
        super().__init__((host, 0), Connection)
        self.listener, self.fetches = (host, int(port)), 0
        self.address = f"{host}:{self.server_address[1]}"
        self.theirs, self.ours = (host.encode() + struct.pack(">i", one) for one in (int(port), self.server_address[1]))


class Connection(socketserver.BaseRequestHandler):
    server: Relay

    def handle(self) -> None:
        self.fetches: set[bytes] = set()
        with socket.create_connection(self.server.listener) as upstream, contextlib.suppress(OSError):
            threading.Thread(target=self.answer, args=[upstream], daemon=True).start()
            for frame in frames(self.request):
                if int.from_bytes(frame[4:6], "big") == robot.FETCH:
                    self.fetches.add(frame[8:12])
                upstream.sendall(frame)
            upstream.shutdown(socket.SHUT_RDWR)

    def answer(self, upstream: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for frame in frames(upstream):
                self.server.fetches += frame[4:8] in self.fetches
                self.request.sendall(frame.replace(self.server.theirs, self.server.ours))


def frames(source: socket.socket) -> Iterator[bytes]:
    """Each frame with its length in front."""
    with source.makefile("rb") as stream:
        while length := stream.read(4):
            yield length + stream.read(int.from_bytes(length, "big"))
