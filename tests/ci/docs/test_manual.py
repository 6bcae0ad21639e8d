"""The generated reference matches felixctl, and the manual uses only real commands and flags."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ci.docs.reference import LAUNCHERS, Command, describe, tables
from rig.processes import ROOT

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def felixctl() -> Command:
    return describe([])


def mistakes(page: Path, root: Command) -> Iterator[str]:
    """Finds commands and flags in a page's code that felixctl does not have."""
    text = page.read_text().replace("\\\n", " ")
    blocks = re.findall(r"^ *```.*?\n(.*?)^ *```", text, re.M | re.S)
    for code in blocks + re.findall(r"^    .*|`felixctl [^`\n]*`", text, re.M):
        unquoted = re.sub(r"'[^'\n]*'|\"[^\"\n]*\"|#.*", "X", code)
        for line in re.findall(r"(?<![\w./-])(?<!-p )felixctl ([a-z][^\n|&;`)]*)", unquoted):
            command, words = root, line.partition(" -- ")[0].split()
            if words[0] in LAUNCHERS:
                continue
            while words and words[0] in command.subcommands:
                command = command.subcommands[words.pop(0)]
            flags = re.findall(r"--[\w-]+", " ".join(words))
            unknown = [flag for flag in flags if flag not in command.flags + root.flags]
            if command.subcommands:
                unknown = words[:1] if words and re.fullmatch(r"[a-z][a-z-]*", words[0]) else []
            yield from (f"{page.relative_to(ROOT)}: `felixctl {line.strip()}` has no {word}" for word in unknown)


def test_the_generated_reference_is_up_to_date(felixctl):
    for page, table in tables(felixctl).items():
        assert page.read_text() == table, f"{page.name} is out of date; run `tests/python -m ci.docs.reference`"


def test_the_manual_uses_only_real_commands_and_flags(felixctl):
    pages = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    problems = sorted({mistake for page in pages for mistake in mistakes(page, felixctl)})
    assert not problems, "\n".join(problems)
