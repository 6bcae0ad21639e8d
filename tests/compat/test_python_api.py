"""Compares the Python package with the last release.

The source becomes one line for each export, member, parameter and type. Parameters may accept more types, and results
may gain literal values. Nothing is imported, so no native library has to be built.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from compat.release import LAST_RELEASE, REQUIRES, ROOT, breaks

PACKAGE = "clients/python/felix"
Function = ast.FunctionDef | ast.AsyncFunctionDef
# The types that stand for the type variables of a generic class.
Bindings = dict[str, str]
# These private bases decide whether an `operation` blocks or is awaited.
MARKERS = {"Blocking", "Async"}
# Only the package can call a constructor that takes one of these.
INTERNAL_PARAMETERS = {"connection", "handle", "row"}
# CHANGELOG.md has the upgrade step for this.
CHANGED = "Connection.offset_for_time(shard=0)"


class Package:
    """The top-level names of all modules, which are treated as one namespace."""

    def __init__(self, folder: Path) -> None:
        self.definitions: dict[str, ast.ClassDef | Function] = {}
        self.aliases: dict[str, ast.expr] = {}
        for file in sorted(folder.glob("*.py")):
            self.collect(ast.parse(file.read_text()).body)
        self.root = ast.parse((folder / "__init__.py").read_text())
        self.exports: list[str] = ast.literal_eval(self.aliases["__all__"])

    def collect(self, statements: list[ast.stmt]) -> None:
        for node in statements:
            match node:
                case ast.If():
                    self.collect(node.body)
                case ast.ClassDef() | ast.FunctionDef() | ast.AsyncFunctionDef():
                    self.definitions[node.name] = node
                case ast.Assign(targets=[ast.Name(name)]):
                    self.aliases[name] = node.value

    def lines(self) -> Iterator[str]:
        bound = {node.asname or node.name for node in ast.walk(self.root) if isinstance(node, ast.alias)}
        bound |= {node.id for node in ast.walk(self.root) if isinstance(node, ast.Name)}
        for name in bound.intersection(self.exports):
            yield name
            definition = self.definitions.get(self.show(ast.Name(name), {}))
            if isinstance(definition, ast.ClassDef):
                yield from self.members(name, definition, {}, set())
            elif definition:
                yield from self.function(name, definition, {})

    def members(self, path: str, node: ast.ClassDef, bindings: Bindings, seen: set[str]) -> Iterator[str]:
        """Describes a class and then its bases, without the members that are `seen` in a subclass."""
        decorators = " ".join(map(ast.unparse, node.decorator_list))
        yield from (f"{path} has {ast.unparse(keyword)}" for keyword in node.keywords)
        fields = [member for member in node.body if isinstance(member, ast.AnnAssign)]
        for position, field in enumerate(fields):
            if is_public(name := ast.unparse(field.target)):
                # Users fill in a TypedDict, and read everything else.
                describe = self.accepts if "TypedDict" in map(ast.unparse, node.bases) else self.gives
                yield from describe(f"{path}.{name}", field.annotation, bindings)
                if "dataclass" in decorators:
                    yield f"{path}.{name} is field {position}"
        for method in [member for member in node.body if isinstance(member, Function)]:
            for part in ast.walk(method):
                match part:
                    case ast.Attribute(ast.Name("self"), name, ast.Store()) if is_public(name):
                        yield f"{path}.{name}"
            is_internal = method.name == "__init__" and INTERNAL_PARAMETERS & {it.arg for it in method.args.args}
            if is_public(method.name) and method.name not in seen and not is_internal:
                yield from self.function(f"{path}.{method.name}", method, bindings)
        for member in node.body:
            match member:
                case ast.Assign(targets=[ast.Name(name)]) if is_public(name):
                    yield f"{path}.{name}"
                case ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                    seen.add(name)
        for base in node.bases:
            name = ast.unparse(base).partition("[")[0]
            parent = self.definitions.get(name)
            if name in self.exports or name in MARKERS or not (parent or name == "Generic"):
                yield f"{path} extends {name}"
            if isinstance(parent, ast.ClassDef):
                variables = [ast.unparse(it) for own in parent.bases for it in arguments(own) if self.is_variable(it)]
                given = [self.show(argument, bindings) for argument in arguments(base)]
                yield from self.members(path, parent, dict(zip(variables, given, strict=False)), seen)

    def function(self, path: str, node: Function, bindings: Bindings) -> Iterator[str]:
        yield path
        yield f"{path} is {[*map(ast.unparse, node.decorator_list), type(node).__name__]}"
        yield from self.gives(f"{path}()", node.returns, bindings)
        given = node.args
        positional = given.posonlyargs + given.args
        yield from (f"{path} has {it.arg} at position {number}" for number, it in enumerate(positional))
        yield from (f"{path} has the keyword {it.arg}" for it in given.args + given.kwonlyargs)
        defaults = [None] * (len(positional) - len(given.defaults)) + given.defaults + given.kw_defaults
        for parameter, default in zip(positional + given.kwonlyargs, defaults, strict=True):
            yield f"{path}({parameter.arg}={ast.unparse(default)})" if default else path + REQUIRES + parameter.arg
            yield from self.accepts(f"{path}({parameter.arg})", parameter.annotation, bindings)
        for stars, rest in (("*", given.vararg), ("**", given.kwarg)):
            if rest:
                yield from self.accepts(f"{path}({stars})", rest.annotation, bindings)

    def accepts(self, path: str, annotation: ast.expr | None, bindings: Bindings) -> Iterator[str]:
        yield path
        yield from (f"{path} accepts {case}" for case in self.cases(annotation, bindings))

    def gives(self, path: str, annotation: ast.expr | None, bindings: Bindings) -> Iterator[str]:
        cases = self.cases(annotation, bindings)
        literals = {case for case in cases if case.startswith("Literal[")}
        yield path
        yield f"{path} gives {sorted(cases - literals)}"
        yield from (f"{path} may be {literal}" for literal in literals)

    def cases(self, annotation: ast.expr | None, bindings: Bindings) -> set[str]:
        """Splits a union into its types, and a `Literal` into its values."""

        def split(node: ast.expr) -> set[str]:
            match node:
                case ast.BinOp(left, ast.BitOr(), right):
                    return split(left) | split(right)
                case ast.Subscript(ast.Name("Literal")):
                    return {f"Literal[{ast.unparse(value)}]" for value in arguments(node)}
            return {ast.unparse(node)}

        return split(ast.parse(self.show(annotation, bindings), mode="eval").body) if annotation else set()

    def show(self, annotation: ast.expr, bindings: Bindings) -> str:
        """Prints a type with its aliases and bound type variables replaced."""

        def expand(word: re.Match[str]) -> str:
            alias = self.aliases.get(word[0])
            is_type = isinstance(alias, ast.Name | ast.Subscript | ast.BinOp)
            return bindings.get(word[0]) or (self.show(alias, {}) if is_type else word[0])

        return re.sub(r"'[^']*'|[\w.]+", expand, ast.unparse(annotation))

    def is_variable(self, node: ast.expr) -> bool:
        alias = self.aliases.get(ast.unparse(node))
        return isinstance(alias, ast.Call) and ast.unparse(alias.func) == "TypeVar"


def arguments(node: ast.expr) -> list[ast.expr]:
    """The expressions between the brackets of a generic type."""
    if not isinstance(node, ast.Subscript):
        return []
    return node.slice.elts if isinstance(node.slice, ast.Tuple) else [node.slice]


def is_public(name: str) -> bool:
    return not name.startswith("_") or (name.endswith("__") and name not in ("__slots__", "__del__"))


def test_the_python_package_keeps_the_released_api(tmp_path):
    LAST_RELEASE.check_out(tmp_path, PACKAGE)
    released = {line for line in Package(tmp_path).lines() if not line.endswith(CHANGED)}
    found = breaks(released, set(Package(ROOT / PACKAGE).lines()))
    assert not found, "\n".join(found)
