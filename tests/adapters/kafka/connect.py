"""Settings and requests for Kafka Connect, with its file source and file sink."""

from __future__ import annotations

import contextlib
import pathlib
import re
import urllib.error

from adapters.kafka.java_tools import expect
from rig.api import send
from rig.waiting import until

WORKERS = "org.apache.kafka.connect.cli"
CONNECTORS = "org.apache.kafka.connect.file"


def properties(file: pathlib.Path, /, **settings) -> pathlib.Path:
    file.write_text("".join(f"{name.replace('_', '.')}={value}\n" for name, value in settings.items()))
    return file


def worker(node, directory: pathlib.Path) -> dict[str, str]:
    text = "org.apache.kafka.connect.storage.StringConverter"
    return {
        "bootstrap_servers": node.kafka_bootstrap, "key_converter": text, "value_converter": text,
        "listeners": "http://127.0.0.1:0", "offset_flush_interval_ms": "500", "plugin_path": directory,
        # Scanning every jar for plugins takes most of a worker's start.
        "plugin_discovery": "service_load",
    }


def source(topic: str, file: pathlib.Path) -> dict[str, str]:
    connector = f"{CONNECTORS}.FileStreamSourceConnector"
    return {"connector_class": connector, "tasks_max": "1", "topic": topic, "file": file}


def sink(topic: str, file: pathlib.Path) -> dict[str, str]:
    connector = f"{CONNECTORS}.FileStreamSinkConnector"
    return {"connector_class": connector, "tasks_max": "1", "topics": topic, "file": file}


def carried(into: pathlib.Path, lines: list[str], output: pathlib.Path) -> None:
    expect(lambda: into.exists() and into.read_text().splitlines() == lines, output)


def add_connectors(url: str, name: str, topic: str, read: pathlib.Path, write: pathlib.Path) -> None:
    for what, settings in (("in", source(topic, read)), ("out", sink(topic, write))):
        add_connector(url, f"lines-{what}-{name}", settings)


def add_connector(url: str, name: str, settings: dict) -> None:
    config = {key.replace("_", "."): str(value) for key, value in settings.items()}
    until(lambda: posted(url, {"name": name, "config": config}), "the worker to take the connector")


def address(output: pathlib.Path) -> str | None:
    found = re.search(r"REST resources initialized; server is started and ready", output.read_text(errors="replace"))
    where = re.search(r"Advertised URI: (http://\S+)", output.read_text(errors="replace"))
    return where.group(1) if found and where else None


def posted(url: str, body: dict) -> bool:
    """The worker refuses while it joins its group."""
    with contextlib.suppress(AssertionError, urllib.error.URLError, TimeoutError):
        send("POST", f"{url}connectors", body, {})
        return True
    return False
