"""Runs the integration suites of kafka-go, franz-go and librdkafka, unmodified, on three brokers.

Each suite's TOML file lists the tests that fail, skip or are left out, and why. Every other test must pass.
aiokafka's suite is missing, because its published packages do not contain it.
"""

import os

import pytest
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion

from adapters.kafka.suites.suite import GoSuite, Librdkafka
from rig.cluster import NEVER, Cluster
from rig.namespaces import private_network

# kafka-go's own CI leaves out nettest too.
KAFKA_GO = {"KAFKA_VERSION": "4.3.1", "KAFKA_SKIP_NETTEST": "1"}
FRANZ_GO = {"KGO_TEST_RECORDS": "10000"}
LIBRDKAFKA_BROKER = {"FELIX_KAFKA_NUM_PARTITIONS": "4"}
SAMPLES = {
    "kafka-go": [
        "TestClientDeleteGroups",
        "TestClientDescribeGroups",
        "TestClientListOffsets",
        "TestClientProduceCompressed",
        "TestClientSyncGroup",
    ],
    "franz-go": ["TestAddRemovePartitions", "TestGroupSimple", "TestPauseIssue489"],
    "librdkafka": ["0012", "0017", "0054", "0073", "0177-do_test_committed_transaction"],
}


def test_a_sample_of_kafka_go_and_franz_go_passes(tmp_path):
    with UsualPort(tmp_path) as cluster:
        GoSuite("kafka-go", **KAFKA_GO).check(cluster, SAMPLES["kafka-go"], tmp_path)
        GoSuite("franz-go", **FRANZ_GO).check(cluster, SAMPLES["franz-go"], tmp_path)


def test_a_sample_of_librdkafka_passes(tmp_path):
    with UsualPort(tmp_path, variables=LIBRDKAFKA_BROKER) as cluster:
        Librdkafka("librdkafka").check(cluster, SAMPLES["librdkafka"], tmp_path)


@pytest.mark.long
def test_kafka_go_passes_except_as_listed(tmp_path):
    with UsualPort(tmp_path) as cluster:
        GoSuite("kafka-go", **KAFKA_GO).check_all(cluster, tmp_path)


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_franz_go_passes_except_as_listed(tmp_path):
    with UsualPort(tmp_path) as cluster:
        add_scram_user(cluster, "franz", "secret")
        login = {"KGO_TEST_SCRAM_SEEDS": cluster.kafka_bootstrap, "KGO_TEST_SCRAM": "franz:secret"}
        GoSuite("franz-go", **FRANZ_GO, **login).check_all(cluster, tmp_path)


@pytest.mark.long
@pytest.mark.timeout(5400)
def test_librdkafka_passes_except_as_listed(tmp_path):
    with UsualPort(tmp_path, variables=LIBRDKAFKA_BROKER) as cluster:
        Librdkafka("librdkafka").check_all(cluster, tmp_path)


class UsualPort(Cluster):
    """Three brokers in a private network, where the suites' fixed addresses reach nothing else.

    The first broker's Kafka listener has port 9092.
    """

    def __init__(self, home, **options):
        super().__init__(home, 3, failure_timeout=NEVER, **options)

    def set_up(self):
        self.cleanup.enter_context(private_network())
        self.port_base = 9087
        self.start_all()
        assert self.brokers["dev"].kafka_bootstrap == "127.0.0.1:9092"


def add_scram_user(cluster, user, password):
    admin = AdminClient({"bootstrap.servers": cluster.kafka_bootstrap, "log_level": 0})
    hashing = ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096)
    change = UserScramCredentialUpsertion(user, hashing, password.encode(), os.urandom(32))
    admin.alter_user_scram_credentials([change])[user].result(60)
    cluster.run("rbac", "grouping", "add", f"sa:{user}", "role:worker")
