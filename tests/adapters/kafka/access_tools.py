"""Manages a SCRAM user with `kafka-configs` and `kafka-acls`, and uses it from Java and librdkafka on three brokers.

    python tests/kafka/access_tools.py DIRECTORY_OF_OUR_PROGRAMS

Needs tests/kafka/requirements.txt, kcat, and the Java part of tests/kafka/install in $FELIX_KAFKA_CLIENTS.
"""

from __future__ import annotations

import os
import pathlib
import signal
import subprocess

import cluster
import harness
import jvm
from access import PASSWORD
from harness import check
from java_tools import at
from jvm import TOOLS, tool
from node import scratch

CONFIGS, ACLS = "kafka.admin.ConfigCommand", f"{TOOLS}.AclCommand"
PRODUCER, CONSUMER = f"{TOOLS}.ConsoleProducer", f"{TOOLS}.consumer.ConsoleConsumer"
ALICE = ("--entity-type", "users", "--entity-name", "alice")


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


@check
def a_user_of_one_topic_and_one_group_is_refused_everywhere_else(nodes) -> None:
    address, groups = max(cluster.new_groups(nodes[0]).items(), key=lambda item: len(item[1]))
    victim, node, _ = sorted(nodes, key=lambda node: node.kafka_bootstrap != address)
    group, topic, other = groups[0], node.create_stream(name="orders"), node.create_stream(name="orders2")
    for bits in (256, 512):
        tool(CONFIGS, *at(victim), *ALICE, "--alter", "--add-config", f"SCRAM-SHA-{bits}=[password={PASSWORD}]")
    rights = ("--allow-principal", "User:alice", "--producer", "--consumer", "--topic", topic, "--group", group)
    tool(ACLS, *at(victim), "--add", *rights)
    node.request("PUT", "/v1/tenants/dev/quotas/principals/sa:alice", {"publish_bytes_per_second": 1048576})
    with scratch() as directory:
        sha256, sha512 = (java_settings(directory, node, bits) for bits in (256, 512))

        def consume(topic: str, group: str, count: int, settings: pathlib.Path = sha512) -> str:
            options = ("--topic", topic, "--group", group, "--from-beginning", "--max-messages", count)
            command = jvm.command(CONSUMER, *at(node), "--command-config", settings, *options)
            done = subprocess.run(command, capture_output=True, text=True, timeout=jvm.SECONDS)
            return done.stdout + done.stderr

        tool(PRODUCER, *at(node), "--command-config", sha256, "--topic", topic, data=b"from-java\n")
        assert "from-java" in consume(topic, group, 1)
        os.kill(victim.pid, signal.SIGKILL)
        kcat(node, 512, "-P", "-t", topic, data="from-kcat\n")
        read = kcat(node, 256, "-G", group, "-c1", topic)
        assert "from-kcat" in read and "from-java" not in read, read

        kcat(node, 256, "-P", "-t", topic, data="by-pattern\n")
        by_pattern = directory / "pattern.properties"
        by_pattern.write_text(f"{sha256.read_text()}\ngroup.id={group}")
        assert "by-pattern" in tool(str(pathlib.Path(__file__).with_name("PatternReader.java")), by_pattern, "ord.*", 1)

        assert "TopicAuthorizationException" in consume(other, group, 1)
        assert "GroupAuthorizationException" in consume(topic, groups[1], 1)
        assert "SaslAuthenticationException" in consume(topic, group, 1, java_settings(directory, node, 256, "wrong"))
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


if __name__ == "__main__":
    harness.SECONDS_PER_CHECK = 900
    raise SystemExit(harness.main(cluster.start))
