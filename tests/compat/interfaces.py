"""Describes the HTTP API, commands and their output, configuration keys, metrics and pipeline keys as lists of lines.

    tests/python -m compat.interfaces    writes the lists into the folder of the last release
"""

import json
import re
import subprocess
from collections.abc import Iterator
from typing import Any

from compat.felixctl_output import felixctl_output
from compat.release import LAST_RELEASE, REQUIRES, ROOT
from rig import processes
from rig.cluster import Cluster
from rig.help import listed_commands

PROGRAMS = (
    "felixctl",
    "felix-broker",
    "felix-controlplane",
    "felix-gateway",
    "felix-kafka",
    "felix-pipeline",
    "felix-host",
)
Json = dict[str, Any]


def http_api() -> Iterator[str]:
    with processes.scratch() as home, Cluster(home, 1) as running:
        document = running.request("GET", "/v1/openapi.json")
    schemas = document["components"]["schemas"]
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {path}"
            yield route
            for parameter in operation.get("parameters", []):
                name = f"{parameter['in']}:{parameter['name']}"
                yield from fields(f"{route} {name}", parameter.get("schema", {}), schemas)
                if parameter.get("required"):
                    yield route + REQUIRES + name
            request = operation.get("requestBody", {})
            if request.get("required"):
                yield f"{route}{REQUIRES}a body"
            for part, body in {"request": request, **operation["responses"]}.items():
                if body:
                    yield f"{route} {part}"
                for content in body.get("content", {}).values():
                    # All routes share one error body.
                    at = "error" if part == "default" else f"{route} {part}"
                    yield from fields(at, content.get("schema", {}), schemas)


def pipeline_keys() -> Iterator[str]:
    schema = json.loads(subprocess.check_output([processes.PROGRAMS / "felix-pipeline", "schema"]))
    return fields("pipeline", schema, schema["$defs"])


def fields(at: str, schema: Json, schemas: Json, parents: tuple[str, ...] = ()) -> Iterator[str]:
    """Describes a JSON schema. References are followed, since a schema's name is not part of the API."""
    if name := schema.get("$ref", "").rpartition("/")[2]:
        if name not in parents:
            yield from fields(at, schemas[name], schemas, (*parents, name))
        return
    kinds = schema.get("type", [])
    for kind in [kinds] if isinstance(kinds, str) else kinds:
        yield f"{at} is {kind}"
    for value in schema.get("enum", []):
        yield f"{at} may be {value}"
    if "const" in schema:
        yield f"{at} may be {schema['const']}"
    if required := schema.get("required"):
        verb = REQUIRES if " request" in at or at.startswith("pipeline") else " always has "
        yield from (at + verb + name for name in required)
    for name, field in schema.get("properties", {}).items():
        yield from list(fields(f"{at}.{name}", field, schemas, parents)) or [f"{at}.{name}"]
    for element in (schema.get("items"), schema.get("additionalProperties")):
        if isinstance(element, dict):
            yield from fields(f"{at}[]", element, schemas, parents)
    for part in schema.get("allOf", []) + schema.get("oneOf", []) + schema.get("anyOf", []):
        yield from fields(at, part, schemas, parents)


def command(words: list[str], inherited: frozenset[str] = frozenset()) -> Iterator[str]:
    """Describes a command and its subcommands from their help. Global flags are listed once."""
    text = subprocess.check_output([processes.PROGRAMS / words[0], *words[1:], "--help"], text=True, env={})
    name = " ".join(words)
    yield name
    usage = text.partition("Usage: ")[2].partition("\n")[0]
    flag_with_value = r" (--[\w-]+)(?: <[^>]+>)?"
    yield from (name + REQUIRES + flag for flag in re.findall(flag_with_value, usage))
    arguments = re.findall(r" ([<\[])(?!OPTIONS|COMMAND)", re.sub(flag_with_value, "", usage))
    for number, bracket in enumerate(arguments, 1):
        yield f"{name} argument {number}"
        if bracket == "<":
            yield f"{name}{REQUIRES}argument {number}"
    own = frozenset(flags(text))
    yield from (f"{name} {flag}" for flag in own - inherited)
    for subcommand in listed_commands(text):
        if subcommand != "help":
            yield from command([*words, subcommand], inherited or own)


def flags(text: str) -> Iterator[str]:
    for short, flag, rest in re.findall(r"^  (?:(-\w), |    )(--[\w-]+)(.*(?:\n+ {8}.*)*)", text, re.M):
        if not rest.startswith(" <"):
            yield flag
        if re.match(r" <| ?\[=?<", rest):
            yield f"{flag} VALUE"
        if short:
            yield f"{flag} or {short}"
        yield from (f"{flag} or ${variable}" for variable in re.findall(r"\[env: (\w+)", rest))
        listed = ", ".join(re.findall(r"\[possible values: (.*?)\]", rest) + re.findall(r"^ +- ([\w-]+)", rest, re.M))
        yield from (f"{flag} may be {value}" for value in listed.split(", ") if value)


def table(kind: str) -> Iterator[str]:
    """Reads the first two columns of the manual's generated tables. `cargo xtask tidy` keeps those equal to the code."""
    manual = (ROOT / "docs/reference/configuration.md").read_text()
    for program, rows in re.findall(rf"<!-- generated:{kind} ([\w-]+)(.*?)<!-- end -->", manual, re.S):
        for name, second in re.findall(r"^\| `(.+?)` \|(.*?)\|", rows, re.M):
            yield from [f"{program} {name} {word}" for word in re.findall(r"\w+", second)]
            if kind == "config":
                yield f"{program} {name}"


INTERFACES = {
    "http-api": http_api,
    "commands": lambda: (line for program in PROGRAMS for line in command([program])),
    "felixctl-output": felixctl_output,
    "configuration": lambda: table("config"),
    "metrics": lambda: table("metrics"),
    "pipeline-keys": pipeline_keys,
}

if __name__ == "__main__":
    for name, describe in INTERFACES.items():
        (LAST_RELEASE.folder / f"{name}.txt").write_text("".join(f"{line}\n" for line in sorted(set(describe()))))
