"""Generates commands.md and permissions.md in docs/reference from felixctl. To write them:

    tests/python -m ci.docs.reference
"""

import json
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from rig.help import listed_commands
from rig.processes import PROGRAMS, ROOT

PAGE = ROOT / "docs/reference/commands.md"
HEAD = """# Commands

This table is generated from `felixctl --help`. Add `--help` to a command for its options and examples.

| command | what it does | its own options |
|---|---|---|
"""
PERMISSIONS = ROOT / "docs/reference/permissions.md"
PERMISSIONS_HEAD = """# Actions, objects and roles

A rule allows a role one action on one object: `felixctl rbac policy add ROLE OBJECT ACTION`. This table is generated from
`felixctl rbac actions`. [Security](../security.md) explains how rules become tokens.

In an object, T is a tenant and NS a namespace. Any name after the tenant can be `*`, and then so must those after it.
A stream, a cache or a key can also be a prefix, as in `room.*`. Any right on a stream or cache also lists it and shows its settings.
A queue is a stream, and [its calls](work-queues.md#permissions) need rights only on that stream.

ID is a transactional id, which belongs to the tenant and to no namespace. It may contain `/` and `:`, and may be a prefix or `*`.
Kafka Streams, Flink and Connect add to the name that you configure, so grant a prefix, as in `transaction:T/billing-*`.
A transaction also needs the usual rights on everything that it writes or acknowledges.

The actions that begin with `kafka.` are the operations of [Kafka's ACLs](kafka-api.md#acls). A Kafka group is named like an ID.
They allow nothing on schedules, atomic commits or entity state: those need `stream.publish` or `stream.subscribe` itself.

| action | objects | allows | also allowed by | built-in roles |
|---|---|---|---|---|
"""
# These pass their arguments on to another program.
LAUNCHERS = {"pipeline"}


@dataclass
class Command:
    usage: str
    summary: str
    flags: list[str]
    subcommands: dict[str, "Command"]


def describe(words: list[str]) -> Command:
    text = subprocess.check_output([PROGRAMS / "felixctl", *words, "--help"], text=True, env={})
    listed = listed_commands(text)
    return Command(
        usage=text.partition("Usage: ")[2].partition("\n")[0].replace(" [OPTIONS]", ""),
        summary=" ".join(text.partition("\n\n")[0].split()),
        flags=re.findall(r"^  (?:-\w, |    )(--[\w-]+)", text, re.M),
        subcommands={name: describe([*words, name]) for name in listed if name != "help" and name not in LAUNCHERS},
    )


def rows(command: Command, inherited: list[str]) -> Iterator[str]:
    for subcommand in command.subcommands.values():
        if subcommand.subcommands and "<COMMAND>" in subcommand.usage:
            yield from rows(subcommand, inherited)
            continue
        flags = " ".join(f"`{flag}`" for flag in subcommand.flags if flag not in inherited)
        cells = (f"`{subcommand.usage.removeprefix('felixctl ')}`", subcommand.summary, flags)
        yield "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |\n"
        yield from rows(subcommand, inherited)


def permission_rows() -> Iterator[str]:
    listing = subprocess.check_output([PROGRAMS / "felixctl", "rbac", "actions", "--json"], env={})
    for item in json.loads(listing)["items"]:
        objects, implied_by, roles = (" ".join(f"`{name}`" for name in item[key]) for key in ("objects", "implied_by", "roles"))
        yield f"| `{item['action']}` | {objects} | {item['meaning']} | {implied_by} | {roles} |\n"


def tables(root: Command) -> dict[Path, str]:
    """The text of each generated page."""
    return {PAGE: HEAD + "".join(rows(root, root.flags)), PERMISSIONS: PERMISSIONS_HEAD + "".join(permission_rows())}


if __name__ == "__main__":
    for page, table in tables(describe([])).items():
        page.write_text(table)
