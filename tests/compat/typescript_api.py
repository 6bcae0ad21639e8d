"""Lets the TypeScript compiler check that the browser package can stand in for the released one.

Every export must still exist. Functions and classes must be assignable to the released ones. Types may gain members,
but keep those they had, and options may gain only optional ones.
"""

import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from release import ROOT, check_out, report

PACKAGE = "clients/typescript"
HELPERS = """
type Holds<T extends true> = T;
type Fits<A, B> = [A] extends [B] ? true : false;
type Related<A, B> = Fits<A, B> extends true ? true : Fits<B, A>;
type Mandatory<T> = { [K in keyof T]-?: {} extends Pick<T, K> ? never : K }[keyof T];
type IsUnion<T, All = T> = T extends unknown ? ([All] extends [T] ? false : true) : never;
type Members<O, N> = { [K in keyof O]-?: K extends keyof N ? Related<O[K], N[K]> : false }[keyof O];
type Cases<O, N> = O extends unknown ? (true extends (N extends unknown ? Related<O, N> : never) ? true : false) : never;
type Keeps<O, N> = true extends IsUnion<O> ? Cases<O, N> : [keyof O] extends [never] ? Related<O, N> : Members<O, N>;
"""


def assertions(declarations: str) -> Iterator[str]:
    """Yields one line of TypeScript for each promise of an entry point."""
    for kind, listed, single in re.findall(
        r"^export (type|interface|declare \w+|) ?(?:\{(.*?)\}|(\w+))", declarations, re.M
    ):
        for name in re.findall(r"(\w+) *(?:,|$)", listed or single):
            if kind not in ("type", "interface"):
                yield f"const {name}: typeof Old.{name} = New.{name};"
                continue
            yield f"type {name} = Holds<Keeps<Old.{name}, New.{name}>>;"
            if name.endswith("Options"):
                yield f"type {name}Required = Holds<Fits<Mandatory<New.{name}>, Mandatory<Old.{name}>>>;"


def check(work: Path, old: str, new: str) -> list[str]:
    lines = [
        f'import * as {side} from "./{side}/{path.removesuffix(".d.ts")}.js";'
        for side, path in (("Old", old), ("New", new))
    ]
    lines += [*HELPERS.splitlines(), *assertions((work / "Old" / old).read_text())]
    (work / "check.mts").write_text("\n".join(lines))
    # A function that takes a client takes the new client, so parameters are compared in both directions.
    options = "--noEmit --strict --strictFunctionTypes false --skipLibCheck --module nodenext --target esnext"
    tsc = subprocess.run(
        ["node_modules/.bin/tsc", *options.split(), "check.mts"], cwd=work, capture_output=True, text=True
    )
    if tsc.returncode == 0:
        return []
    output = re.sub(r"^check\.mts\((\d+),\d+\):", lambda at: lines[int(at[1]) - 1], tsc.stdout + tsc.stderr, flags=re.M)
    return output.splitlines() or [f"tsc exited with status {tsc.returncode}"]


def entry_points(package: Path) -> dict[str, str]:
    exports = json.loads((package / "package.json").read_text())["exports"]
    return {name: target["types"] for name, target in exports.items() if isinstance(target, dict)}


def main() -> int:
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        check_out(work / "Old", PACKAGE)
        shutil.copytree(ROOT / PACKAGE, work / "New", ignore=shutil.ignore_patterns("node_modules"))
        # Private members would make two copies of the same class incompatible.
        for file in work.rglob("*.d.ts"):
            file.write_text(re.sub(r"^ *(#private|private|protected)\b.*;$", "", file.read_text(), flags=re.M))
        (work / "node_modules").symlink_to(ROOT / PACKAGE / "node_modules")
        old, new = entry_points(work / "Old"), entry_points(work / "New")
        return report({name: check(work, old[name], new[name]) if name in new else ["removed"] for name in old})


if __name__ == "__main__":
    sys.exit(main())
