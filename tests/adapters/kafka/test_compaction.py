"""How long compaction keeps a tombstone. Requests go through a broker that does not lead the topic."""

import contextlib
import time

import pytest

from adapters.kafka.brokers import OK, connect, create, shown
from adapters.kafka.clients import confluent
from adapters.kafka.clients.rows import fresh
from rig.cluster import Cluster
from rig.kafka import protocol
from rig.waiting import until

DAY_MS, SHORT_MS = 86_400_000, 1000
INVALID_CONFIG = {"error": 40}
KEY, VALUE = b"the key", b"the value"


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    """Three brokers that log each pass of compaction."""
    with Cluster(tmp_path_factory.mktemp("compaction"), 3, variables={"RUST_LOG": "info"}) as cluster:
        yield cluster


def compacted(retention_ms):
    return {"cleanup.policy": "compact", "delete.retention.ms": str(retention_ms)}


class Topic:
    """A compacted topic with one record, which the test then deletes."""

    def __init__(self, cluster, retention_ms):
        self.cluster, self.stream = cluster, fresh("topic")
        self.name = create(cluster, compacted(retention_ms), self.stream).topic
        self.write(KEY, VALUE)

    def leader(self):
        return self.cluster.assignments(self.stream)[0]["leader"]

    def entry(self):
        return self.cluster.through(self.cluster.others(self.leader())[0])

    def log(self):
        log = connect(self.entry(), self.name)
        until(lambda: log.list_offsets(-1)["error"] == 0, "a leader")
        return log

    def write(self, key, value, age_ms=0):
        response = self.log().produce(protocol.batch([(int(time.time() * 1000) - age_ms, value)], key=key))
        assert response["error"] == 0, response
        self.end = response["offset"] + 1
        return response["offset"]

    def compact(self, size):
        """Writes `size` bytes under new keys, and waits for the pass that they cause.

        They must be over 1 MiB, and more than the log had before.
        """
        leader = self.leader()

        def passes():
            # Unlike the metric, this line names the stream, and comes after the pass has been saved.
            return sum(self.stream in line and "cleaned_to" in line for line in self.cluster.log(leader).splitlines())

        before = passes()
        for _ in range(2):
            self.write(fresh("filler").encode(), bytes(size // 2))
        until(lambda: passes() > before, "a pass of compaction")

    def oldest(self):
        """The offset of the oldest record in the leader's log."""
        return self.end - self.cluster.json("stream", "info", self.stream)["records"]

    def move_leader(self):
        """The next leader has none of the records in memory."""
        self.cluster.make_leader(self.cluster.others(self.leader())[0], self.stream, "--shard", "0")

    def is_on_no_disk(self, data):
        with contextlib.suppress(FileNotFoundError):
            return all(copy and data not in copy for copy in self.cluster.replicas(self.stream))
        return False

    def serves(self, data):
        return any(data in batch for batch in self.log().batches())


def read_one(topic, group):
    """Resumes a group, and commits the key and value that it returns."""
    client = confluent.Client(topic.entry())
    with contextlib.closing(client.consumer(group)) as consumer:
        consumer.subscribe([topic.name])
        (record,) = client.take(consumer, 1)
        consumer.commit(record, asynchronous=False)
    return record.key(), record.value()


def test_a_consumer_that_read_the_value_sees_a_delete_with_an_old_timestamp(brokers):
    topic, group = Topic(brokers, 7 * DAY_MS), fresh("group")
    assert read_one(topic, group) == (KEY, VALUE)
    topic.write(KEY, None, age_ms=2 * DAY_MS)
    topic.compact(1_200_000)
    topic.move_leader()
    until(lambda: not topic.serves(VALUE), "the value to be removed")
    assert read_one(topic, group) == (KEY, None)


@pytest.mark.parametrize("is_killed", [False, True], ids=["running", "leader-killed"])
def test_a_tombstone_outlasts_the_first_pass_and_not_a_pass_after_its_retention(brokers, is_killed):
    topic = Topic(brokers, SHORT_MS)
    tombstone = topic.write(KEY, None, age_ms=2 * DAY_MS)
    topic.compact(1_200_000)
    assert topic.oldest() == tombstone
    if is_killed:
        leader = topic.leader()
        brokers.kill(leader)
        brokers.start(leader)
        brokers.await_shards()
        # Another broker would start the period again.
        brokers.make_leader(leader, topic.stream, "--shard", "0")
        assert topic.serves(KEY) and not topic.serves(VALUE)
    time.sleep(SHORT_MS / 1000)
    topic.compact(1_400_000)
    assert topic.oldest() > tombstone
    # A follower that leads before it has repeated the pass starts the period again.
    until(lambda: topic.is_on_no_disk(KEY), "the followers to lose the tombstone")
    topic.move_leader()
    until(lambda: not topic.serves(KEY), "the next leader to lose the tombstone")


def test_a_negative_retention_of_tombstones_is_refused(brokers):
    assert connect(brokers, "refused").create(replicas=-1, configs=compacted(-1)) == INVALID_CONFIG
    log = Topic(brokers, DAY_MS).log()
    assert log.alter("delete.retention.ms", "-1") == INVALID_CONFIG
    assert shown(log, "delete.retention.ms")[0] == str(DAY_MS)
    assert log.alter("delete.retention.ms", "0") == OK


def test_a_least_lag_above_the_greatest_is_refused(brokers):
    lags = {"min.compaction.lag.ms": "2000", "max.compaction.lag.ms": "1000"}
    assert connect(brokers, "lags").create(replicas=-1, configs=lags) == INVALID_CONFIG
    log = Topic(brokers, DAY_MS).log()
    assert log.alter("max.compaction.lag.ms", "1000") == OK
    assert log.alter("min.compaction.lag.ms", "1001") == INVALID_CONFIG
    assert log.alter("min.compaction.lag.ms", "1000") == OK
