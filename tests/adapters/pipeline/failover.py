"""Runs an effectively_once pipeline between replicated streams while one of three brokers is killed.

    failover.py BIN
"""

from __future__ import annotations

import os
import signal
import sys

from rig import Kafka, Pipeline, tally, until

# isort: split
import cluster
import harness
from harness import check
from node import Node

ALL = range(900)


@check
def effectively_once_survives_the_loss_of_a_broker(nodes: list[Node]) -> None:
    kafka = Kafka(",".join(node.kafka_bootstrap for node in nodes[:2]), replicas=3)
    source, copy = kafka.topic(), kafka.topic(6)
    file = {"source": {"stream": source, "session_timeout": "6s"}, "destinations": [{"stream": copy}]}
    kafka.numbered(source, ALL[:600])
    with Pipeline(nodes[0], delivery="effectively_once", max_in_flight=5, **file) as pipeline:
        instance = pipeline.start()
        until(lambda: instance.metric("records_delivered_total") > 0)
        os.kill(nodes[2].pid, signal.SIGKILL)
        kafka.numbered(source, ALL[600:])
        until(lambda: len(kafka.read(copy)) >= len(ALL), "every record")
        # Each new leader appends a control record, which is neither a loss nor a reason to start again.
        assert instance.metric("records_lost_total") == instance.metric("source_resets_total") == 0
        instance.stop()
    result = tally(kafka.read(copy), set(ALL))
    assert (result.lost, result.duplicates, result.reordered) == (0, 0, 0)


if __name__ == "__main__":
    sys.exit(harness.main(cluster.start))
