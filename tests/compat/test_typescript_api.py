"""Lets the TypeScript compiler check that the browser and Node.js packages can stand in for those of the last release.

Every export must still exist. Functions and classes must be assignable to the released ones. Types may gain members,
but keep those they had, and options may gain only optional ones.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from compat.release import LAST_RELEASE, ROOT

PACKAGES = ("clients/typescript", "clients/node")
# The endings of the names of the types that users fill in.
INPUTS = ("Options", "Settings", "Policy")
# A released declaration, and what it has become. CHANGELOG.md has the upgrade step.
CHANGED = ('| "cancelled" | "unknown";', '| "cancelled" | "expired" | "unknown";')
HELPERS = """
type Holds<T extends true> = T;
type Fits<A, B> = [A] extends [B] ? true : false;
type Related<A, B> = Fits<A, B> extends true ? true : Fits<B, A>;
type Mandatory<T> = { [K in keyof T]-?: {} extends Pick<T, K> ? never : K }[keyof T];
type IsUnion<T, All = T> = T extends unknown ? ([All] extends [T] ? false : true) : never;
type Members<O, N> = { [K in keyof O]-?: K extends keyof N ? Related<O[K], N[K]> : false }[keyof O];
type Cases<O, N> = O extends unknown ? (true extends (N extends unknown ? Related<O, N> : never) ? true : false) : never;
type Keeps<O, N> = true extends IsUnion<O> ? Cases<O, N> : [keyof O] extends [never] ? Related<O, N> : Members<O, N>;
type Arity<F> = F extends ((...given: infer A) => unknown) | (abstract new (...given: infer A) => unknown) ? A["length"] : never;
type Instance<C> = C extends { prototype: infer I } ? I : unknown;
type Methods<O, N> = { [K in keyof O & keyof N]-?: Fits<Arity<O[K]>, Arity<N[K]>> }[keyof O & keyof N];
type Calls<O, N> = Fits<Arity<O>, Arity<N>> | Methods<O, N> | Methods<Instance<O>, Instance<N>>;
"""


def assertions(entry: Path) -> Iterator[str]:
    """Yields one line of TypeScript for each promise of an entry point."""
    declarations = entry.with_suffix(entry.suffix.replace(".", ".d.").replace("js", "ts")).read_text()
    for module in re.findall(r'^export \* from "(.*)"', declarations, re.M):
        yield from assertions(entry.parent / module)
    for kind, listed, single in re.findall(
        r"^export (type|interface|declare (?:abstract )?\w+|) ?(?:\{(.*?)\}|(\w+))", declarations, re.M
    ):
        for name in re.findall(r"(\w+) *(?:,|$)", listed or single):
            if kind not in ("type", "interface"):
                yield f"const {name}: typeof Old.{name} = New.{name};"
                # Assignability lets an optional parameter become required.
                yield f"type {name}Calls = Holds<Calls<typeof Old.{name}, typeof New.{name}>>;"
                continue
            yield f"type {name} = Holds<Keeps<Old.{name}, New.{name}>>;"
            if name.endswith(INPUTS):
                yield f"type {name}Required = Holds<Fits<Mandatory<New.{name}>, Mandatory<Old.{name}>>>;"


def check(work: Path, old: str, new: str) -> list[str]:
    lines = [f'import * as {side} from "./{side}/{path}";' for side, path in (("Old", old), ("New", new))]
    promises = list(assertions(work / "Old" / old))
    assert promises, f"{old} exports nothing"
    lines += [*HELPERS.splitlines(), *promises]
    (work / "check.mts").write_text("\n".join(lines))
    # A function that takes a client takes the new client, so parameters are compared in both directions.
    options = (
        "--noEmit --strict --strictFunctionTypes false --skipLibCheck --module nodenext --target esnext --types node"
    )
    tsc = subprocess.run(
        ["node_modules/.bin/tsc", *options.split(), "check.mts"], cwd=work, capture_output=True, text=True
    )
    if tsc.returncode == 0:
        return []
    output = re.sub(r"^check\.mts\((\d+),\d+\):", lambda at: lines[int(at[1]) - 1], tsc.stdout + tsc.stderr, flags=re.M)
    return output.splitlines() or [f"tsc exited with status {tsc.returncode}"]


def entry_points(package: Path) -> dict[str, str]:
    exports = json.loads((package / "package.json").read_text())["exports"]
    return {
        f"{name} ({condition})": file
        for name, target in exports.items()
        if isinstance(target, dict)
        for condition, file in target.items()
        if condition != "types"
    }


def compare(package: str, work: Path) -> dict[str, list[str]]:
    LAST_RELEASE.check_out(work / "Old", package)
    shutil.copytree(ROOT / package, work / "New", ignore=shutil.ignore_patterns("node_modules", "*.node"))
    (work / "node_modules").symlink_to(ROOT / package / "node_modules")
    # The compiled files of the Node.js package are not committed.
    if not (work / "Old/dist").exists():
        for side in ("Old", "New"):
            shutil.rmtree(work / side / "dist", ignore_errors=True)
            subprocess.run(["node_modules/.bin/tsc", "--project", side, "--emitDeclarationOnly"], cwd=work, check=True)
    # Private members would make two copies of the same class incompatible.
    for file in work.glob("*/dist/**/*.d.ts"):
        file.write_text(re.sub(r"^ *(#private|private|protected)\b.*;$", "", file.read_text(), flags=re.M))
    for file in work.glob("Old/dist/jobs.d.ts"):
        file.write_text(file.read_text().replace(*CHANGED))
    old, new = entry_points(work / "Old"), entry_points(work / "New")
    return {name: check(work, old[name], new[name]) if name in new else ["removed"] for name in old}


@pytest.mark.parametrize("package", PACKAGES)
def test_a_package_can_stand_in_for_the_released_one(package, tmp_path):
    entry_points = compare(package, tmp_path)
    found = [f"{name}: {problem}" for name, problems in entry_points.items() for problem in problems]
    assert entry_points and not found, "\n".join(found)
