"""Manages a SCRAM user with `kafka-configs` and `kafka-acls`, and uses it from Java and librdkafka on three brokers."""

from __future__ import annotations

import pathlib
import subprocess

import pytest

from adapters.kafka.brokers import coordinator_of_new_groups
from rig.cluster import USUAL
from rig.kafka import jvm
from rig.kafka.jvm import TOOLS, tool

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

PASSWORD = "correct-horse"
CONFIGS, ACLS = "kafka.admin.ConfigCommand", f"{TOOLS}.AclCommand"
PRODUCER, CONSUMER = f"{TOOLS}.ConsoleProducer", f"{TOOLS}.consumer.ConsoleConsumer"
ALICE = ("--entity-type", "users", "--entity-name", "alice")


def at(node) -> tuple[str, str]:
    return "--bootstrap-server", node.kafka_bootstrap


def java_settings(directory: pathlib.Path, node, bits: int, password: str = PASSWORD) -> pathlib.Path:
    file = directory / f"{bits}-{password}.properties"
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    file.write_text(f"""
        bootstrap.servers={node.kafka_bootstrap}
        security.protocol=SASL_PLAINTEXT
        sasl.mechanism=SCRAM-SHA-{bits}
        sasl.jaas.config={module} required username="alice" password="{password}";
    """)
    return file


def kcat(node, bits: int, *arguments: str, data: str = "") -> str:
    login = [f"sasl.mechanism=SCRAM-SHA-{bits}", "sasl.username=alice", f"sasl.password={PASSWORD}"]
    options = [f"-X{one}" for one in ("security.protocol=sasl_plaintext", *login)]
    command = ["kcat", "-b", node.kafka_bootstrap, *options, *arguments]
    done = subprocess.run(command, input=data, capture_output=True, text=True, timeout=jvm.SECONDS)
    return done.stdout + done.stderr


def test_a_user_of_one_topic_and_one_group_is_refused_everywhere_else(start, tmp_path):
    cluster = start(3, failure_timeout=USUAL)
    victim, node, groups = coordinator_of_new_groups(cluster)
    group, topic, other = groups[0], node.create_stream(name="orders"), node.create_stream(name="orders2")
    for bits in (256, 512):
        tool(CONFIGS, *at(victim), *ALICE, "--alter", "--add-config", f"SCRAM-SHA-{bits}=[password={PASSWORD}]")
    rights = ("--allow-principal", "User:alice", "--producer", "--consumer", "--topic", topic, "--group", group)
    tool(ACLS, *at(victim), "--add", *rights)
    node.request("PUT", "/v1/tenants/dev/quotas/principals/sa:alice", {"publish_bytes_per_second": 1048576})
    sha256, sha512 = (java_settings(tmp_path, node, bits) for bits in (256, 512))

    def consume(topic: str, group: str, count: int, settings: pathlib.Path = sha512) -> str:
        options = ("--topic", topic, "--group", group, "--from-beginning", "--max-messages", count)
        command = jvm.command(CONSUMER, *at(node), "--command-config", settings, *options)
        done = subprocess.run(command, capture_output=True, text=True, timeout=jvm.SECONDS)
        return done.stdout + done.stderr

    tool(PRODUCER, *at(node), "--command-config", sha256, "--topic", topic, data=b"from-java\n")
    assert "from-java" in consume(topic, group, 1)
    cluster.kill(victim.entry)
    kcat(node, 512, "-P", "-t", topic, data="from-kcat\n")
    read = kcat(node, 256, "-G", group, "-c1", topic)
    assert "from-kcat" in read and "from-java" not in read, read

    kcat(node, 256, "-P", "-t", topic, data="by-pattern\n")
    by_pattern = tmp_path / "pattern.properties"
    by_pattern.write_text(f"{sha256.read_text()}\ngroup.id={group}")
    assert "by-pattern" in tool(str(pathlib.Path(__file__).with_name("PatternReader.java")), by_pattern, "ord.*", 1)

    assert "TopicAuthorizationException" in consume(other, group, 1)
    assert "GroupAuthorizationException" in consume(topic, groups[1], 1)
    assert "SaslAuthenticationException" in consume(topic, group, 1, java_settings(tmp_path, node, 256, "wrong"))
    assert "Topic authorization failed" in kcat(node, 256, "-P", "-t", other, data="x\n")
    refused = tool(ACLS, *at(node), "--command-config", sha256, "--add", *rights, ok=False)
    assert "ClusterAuthorizationException" in refused, refused

    described = tool(CONFIGS, *at(node), *ALICE, "--describe")
    assert "SCRAM-SHA-512=iterations=4096" in described and "producer_byte_rate=1048576" in described, described
    assert tool(ACLS, *at(node), "--list", "--principal", "User:alice").count("principal=User:alice") == 5
    tool(ACLS, *at(node), "--remove", "--force", *rights)
    assert "Topic authorization failed" in kcat(node, 256, "-P", "-t", topic, data="x\n")
    tool(CONFIGS, *at(node), *ALICE, "--alter", "--delete-config", "SCRAM-SHA-256")
    assert "password is wrong" in kcat(node, 256, "-L")
