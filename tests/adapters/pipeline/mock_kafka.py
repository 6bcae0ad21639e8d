"""librdkafka's mock cluster, in which a test decides who leads a partition."""

from __future__ import annotations

import contextlib
import ctypes
from collections.abc import Callable, Iterator

from confluent_kafka import cimpl

NO_LEADER = -1
FETCH = 1


@contextlib.contextmanager
def start(topic: str, partitions: int) -> Iterator[tuple[str, Callable[[int, int], int]]]:
    """Gives the address of broker 1, and a function that sets the leader of a partition."""
    library, name = ctypes.CDLL(cimpl.__file__), topic.encode()
    library.rd_kafka_new.restype = library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
    library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
    client = ctypes.c_void_p(library.rd_kafka_new(0, None, None, ctypes.c_size_t(0)))
    cluster = ctypes.c_void_p(library.rd_kafka_mock_cluster_new(client, 1))
    try:
        # The mock crashes when it answers a newer Fetch for a partition without a leader.
        assert library.rd_kafka_mock_set_apiversion(cluster, FETCH, 0, 11) == 0
        assert library.rd_kafka_mock_topic_create(cluster, name, partitions, 1) == 0
        yield (
            library.rd_kafka_mock_cluster_bootstraps(cluster).decode(),
            lambda index, broker: library.rd_kafka_mock_partition_set_leader(cluster, name, index, broker),
        )
    finally:
        library.rd_kafka_mock_cluster_destroy(cluster)
        library.rd_kafka_destroy(client)
