"""Replica assignments, reassignments and elections, on four brokers."""

import json

import pytest
from confluent_kafka import ElectionType, TopicPartition
from confluent_kafka.admin import NewPartitions, NewTopic

from adapters.kafka.clients import confluent
from adapters.kafka.clients.rows import VALUES, fresh
from adapters.kafka.java_tools import at
from adapters.kafka.test_access import Admin, error_of
from rig.cluster import Cluster
from rig.kafka import jvm
from rig.waiting import PATIENCE, until

CLUSTER_REFUSED, INVALID_REPLICA_ASSIGNMENT, INVALID_CONFIG, ELECTION_NOT_NEEDED = 31, 39, 40, 84


@pytest.fixture(scope="module")
def four(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("four"), 4) as cluster:
        yield cluster.through("dev-4")


def ids(admin):
    return sorted(admin.list_topics(timeout=PATIENCE).brokers)


def placed(admin, topic):
    """Each partition's leader and replicas."""
    partitions = admin.list_topics(topic, PATIENCE).topics[topic].partitions
    return [(one.leader, set(one.replicas)) for _, one in sorted(partitions.items())]


def create(admin, assignment, **options):
    topic = fresh("topic")
    made = admin.create_topics([NewTopic(topic, len(assignment), replica_assignment=assignment, **options)])
    return topic, error_of(made[topic])


def test_new_partitions_are_on_the_brokers_that_the_client_names(four):
    admin = Admin(four)
    a, b, c, d = ids(admin)
    assignment = [[d, c], [d, a], [b, a]]
    topic, error = create(admin, assignment[:2])
    assert error == 0
    assert error_of(admin.create_partitions([NewPartitions(topic, 3, assignment[2:])])[topic]) == 0
    until(lambda: placed(admin, topic) == [(one[0], set(one)) for one in assignment], "the assignment")


def test_a_wrong_assignment_creates_nothing(four):
    admin = Admin(four)
    a, b, *_ = ids(admin)
    for assignment in [[a, a]], [[a, 7]], [[a, b], [a]]:
        topic, error = create(admin, assignment)
        assert error == INVALID_REPLICA_ASSIGNMENT
        assert topic not in admin.list_topics(timeout=PATIENCE).topics


def test_an_assignment_without_the_right_to_move_shards_creates_nothing(four):
    admin = Admin(four)
    a, b, *_ = ids(admin)
    user = Admin(four, admin.new_user(("CREATE", "TOPIC", "*"), ("ALTER", "TOPIC", "*")))
    topic, error = create(user, [[a, b]])
    assert error == CLUSTER_REFUSED
    assert error_of(user.create_topics([NewTopic(topic, 1, 2)])[topic]) == 0
    assert error_of(user.create_partitions([NewPartitions(topic, 2, [[a, b]])])[topic]) == CLUSTER_REFUSED
    assert len(placed(admin, topic)) == 1


def test_more_replicas_in_sync_than_a_majority_are_refused(four):
    admin = Admin(four)
    three = [ids(admin)[:3]]
    assert create(admin, three, config={"min.insync.replicas": "3"})[1] == INVALID_CONFIG
    assert create(admin, three, config={"min.insync.replicas": "2"})[1] == 0


def test_kafkas_tool_moves_every_replica_of_a_partition_with_its_records(four):
    admin, client = Admin(four), confluent.Client(four)
    a, b, c, d = ids(admin)
    topic, _ = create(admin, [[a, b]])
    client.produce(topic)
    plan = four.home / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": [d, c]}]}))
    tool = f"{jvm.TOOLS}.reassign.ReassignPartitionsCommand", *at(four), "--reassignment-json-file", plan
    jvm.tool(*tool, "--execute")
    until(lambda: placed(admin, topic) == [(d, {c, d})], "the reassignment")
    assert "is completed" in jvm.tool(*tool, "--verify")
    assert [one.value() for one in client.read(topic, len(VALUES))] == VALUES
    (result,) = admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(topic, 0)]).result(PATIENCE).values()
    assert result.code() == ELECTION_NOT_NEEDED
