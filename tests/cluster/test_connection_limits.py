"""A limit on connections that is reached is named by the broker and by the client."""

import contextlib

from rig.tcp import TcpClient
from rig.waiting import until

LIMIT = 8


def test_both_ends_name_the_limit_on_connections_from_one_address(start):
    node = start(1, variables={"FELIX_MAX_CONNECTIONS_PER_IP": str(LIMIT)})
    # Over TCP, a client sees only that the connection was closed.
    node.environment.pop("FELIX_TRANSPORT", None)
    with contextlib.ExitStack() as held:

        def refusal():
            # Takes every free place, including any that the node's own clients have given up since.
            with contextlib.suppress(OSError):
                for _ in range(LIMIT):
                    client = held.enter_context(contextlib.closing(TcpClient(node, node.brokers["dev"].address)))
                    client.log_in(node.ready["tenant"], node.ready["token"])
            done = node.attempt("pub", "orders", "one")
            return done.returncode != 0 and done.stderr

        assert "connections_per_ip" in until(refusal, "a refused connection")
    until(lambda: "connections_per_ip" in node.log("dev"), "the broker's warning")
