"""Topics, records and groups on a cluster of the rig, made with single Kafka requests."""

from adapters.kafka.clients.rows import fresh
from rig.kafka import protocol
from rig.kafka.protocol import Partition, Reader
from rig.kafka.wire import FIND_COORDINATOR, Wire, text
from rig.waiting import until

PARTITIONS = 6
OK = {"error": 0}
# Where the value of a topic's setting comes from.
SET, DEFAULT = 1, 5


def views(cluster):
    """A view through each broker. Its `entry` is the broker's name."""
    return [cluster.through(name) for name in cluster.brokers]


def set_history_store(cluster):
    """Names a directory as the store for history, and returns it."""
    store = cluster.home / "history"
    cluster.run("history", "set", store)
    return store


def connect(cluster, topic):
    """A topic's first partition, over a new connection that ends with the cluster or namespace."""
    return Partition(cluster.cleanup.enter_context(Wire(cluster)), topic)


def create(cluster, configs=None, name=""):
    """Creates a topic with one partition in the cluster's namespace, and connects to it."""
    log = connect(cluster, cluster.topic(name or fresh("topic")))
    assert log.create(replicas=-1, configs=configs) == OK
    return log


def create_partitions(cluster, wire):
    """Creates a topic with several partitions, and returns them once each has a leader."""
    topic = cluster.topic(fresh("topic"))
    assert Partition(wire, topic).create(PARTITIONS, replicas=-1) == OK
    partitions = [Partition(wire, topic, index) for index in range(PARTITIONS)]
    until(lambda: all(one.metadata()["error"] == 0 for one in partitions), f"the leaders of {topic}")
    return partitions


def append(log, count):
    """Appends one batch of `count` records, and returns its offset."""
    response = log.produce(protocol.batch([(1, b"value")] * count))
    assert response["error"] == 0, response
    return int(response["offset"])


def shown(log, name):
    """The value of a topic's setting, and where it comes from."""
    found = log.config(name)
    return found["value"], found["source"]


def new_groups(cluster):
    """Unused group names, by the address of their coordinator."""
    groups = {}
    with Wire(cluster) as wire:
        for group in (fresh("group") for _ in range(40)):
            found = Reader(wire.ask(FIND_COORDINATOR, 0, text(group))).skip(6).fields(host="text", port="i")
            groups.setdefault(f"{found['host']}:{found['port']}", []).append(group)
    return groups


def coordinator_of_new_groups(cluster):
    """Returns a view through a coordinator, a view through another broker, and unused groups of that coordinator."""
    address, groups = max(new_groups(cluster).items(), key=lambda item: len(item[1]))
    coordinator, other, *_ = sorted(views(cluster), key=lambda view: view.kafka_bootstrap != address)
    return coordinator, other, groups
