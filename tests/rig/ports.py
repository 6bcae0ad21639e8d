"""Hands out loopback ports that no other test or outgoing connection takes, even while their server is down."""

import contextlib
import functools
import itertools
import socket
import threading

# Above Linux's ports for outgoing connections.
BLOCKS = range(61_000, 65_200, 350)
LOCK = threading.Lock()
RESERVATIONS = []


@functools.cache
def own_ports():
    """Reserves a block until this process ends, by binding its first port. Returns the others in an endless cycle."""
    for base in BLOCKS:
        reservation = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            reservation.bind(("127.0.0.1", base))
        except OSError:
            reservation.close()
            continue
        RESERVATIONS.append(reservation)
        return itertools.cycle(range(base + 1, base + BLOCKS.step))
    raise OSError("too many test processes: every block of ports is reserved")


def free_ports(count):
    """Consecutive ports that are free for TCP and UDP."""
    with LOCK:
        found = []
        for port in itertools.islice(own_ports(), 2 * BLOCKS.step):
            if found and port != found[-1] + 1:
                found = []
            if is_free(port):
                found.append(port)
            if len(found) == count:
                return found
    raise OSError(f"no {count} consecutive ports are free")


def is_free(port):
    with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        tcp.bind(("127.0.0.1", port))
        udp.bind(("127.0.0.1", port))
        return True
    return False


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
