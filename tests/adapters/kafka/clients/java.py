"""Kafka's own clients for Java."""

from __future__ import annotations

from adapters.kafka.clients.remote import Remote
from rig.kafka import jvm

TITLE = "Java kafka-clients"


class Client(Remote):
    # Tests are collected even where the Java programs are not installed.
    PROGRAM = jvm.command("Driver") if jvm.is_there() else []
