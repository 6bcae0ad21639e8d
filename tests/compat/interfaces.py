"""Compares the HTTP API, commands and flags, configuration keys and metrics with the released ones.

    python tests/compat/interfaces.py DIRECTORY_OF_OUR_PROGRAMS [--record]

Each interface becomes a list of lines. Every released line must still be there, and no released command or request may
require anything new. `--record` writes the lists for a new release.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from release import RELEASED, ROOT, missing, report

sys.path.insert(0, str(ROOT / "tests/conformance"))

import node  # noqa: E402

PROGRAMS = ("felixctl", "felix-broker", "felix-controlplane", "felix-gateway", "felix-kafka")
REQUIRES = " requires "
Json = dict[str, Any]


def http_api() -> Iterator[str]:
    with node.start() as running:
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
    if required := schema.get("required"):
        verb = REQUIRES if " request" in at else " always has "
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
    text = subprocess.check_output([Path(sys.argv[1], words[0]), *words[1:], "--help"], text=True, env={})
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
    for subcommand in re.findall(r"^  ([\w-]+)", text.partition("\nCommands:\n")[2].partition("\n\n")[0], re.M):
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


def breaks(released: set[str], current: set[str]) -> list[str]:
    found = missing({line for line in released if REQUIRES not in line}, current)
    for line in sorted(current - released):
        subject, requires, _ = line.partition(REQUIRES)
        if requires and released & {subject, f"{subject} is object"}:
            found.append(f"newly required: {line}")
    return found


def main() -> int:
    interfaces = {
        "http-api": set(http_api()),
        "commands": {line for program in PROGRAMS for line in command([program])},
        "configuration": set(table("config")),
        "metrics": set(table("metrics")),
    }
    problems = {}
    for name, current in interfaces.items():
        file = RELEASED / f"{name}.txt"
        if "--record" in sys.argv:
            file.write_text("".join(f"{line}\n" for line in sorted(current)))
        problems[name] = breaks(set(file.read_text().splitlines()), current)
    return report(problems)


if __name__ == "__main__":
    sys.exit(main())
