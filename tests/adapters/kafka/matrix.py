"""The Kafka clients that test_matrix.py tries, and their table in docs/kafka.md.

`tests/python -m adapters.kafka.matrix` rewrites the table.
"""

import importlib

from adapters.kafka.clients import rows
from rig.processes import ROOT

CLIENTS = ("kcat", "confluent", "kafka_python", "aio", "kafkajs", "franz", "sarama", "java")
PAGE = ROOT / "docs" / "kafka.md"
START, END = "<!-- matrix -->\n\n", "\n<!-- end -->"


def load(name: str):
    return importlib.import_module(f"adapters.kafka.clients.{name}")


def is_tried(name: str, row: str) -> bool:
    client = load(name).Client
    return getattr(client, row, None) is not None and row not in getattr(client, "LACKS", ())


def table() -> str:
    """A cell says `yes` where a test tries that row with that client."""
    lines = ["| | " + " | ".join(f"{one.TITLE} {one.Client.version()}" for one in map(load, CLIENTS)) + " |"]
    lines.append("|---" * (len(CLIENTS) + 1) + "|")
    for row, title in rows.ROWS.items():
        lines.append(f"| {title} | " + " | ".join("yes" if is_tried(name, row) else "–" for name in CLIENTS) + " |")
    return "\n".join(lines) + "\n"


def table_in_the_docs() -> str:
    return PAGE.read_text().partition(START)[2].partition(END)[0]


if __name__ == "__main__":
    PAGE.write_text(PAGE.read_text().replace(START + table_in_the_docs(), START + table()))
