"""Turns rustdoc's JSON into one line for each public item and its type, following re-exports between our crates."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

Json = dict[str, Any]
# Compiler internals that stable Rust cannot name.
UNSTABLE_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone"}


@dataclass
class Api:
    """The public API of one crate. The member lists of exhaustive types are part of it."""

    documents: dict[str, Json]
    crate: str

    def lines(self) -> Iterator[str]:
        return self.describe(self.crate, self.item(self.documents[self.crate]["root"]))

    def item(self, number: int) -> Json:
        return self.documents[self.crate]["index"][str(number)]

    def describe(self, path: str, item: Json) -> Iterator[str]:
        ((kind, inner),) = item["inner"].items()
        yield f"{path}: {kind}"
        if kind == "module":
            for child in map(self.item, inner["items"]):
                if child["visibility"] == "public" and "use" in child["inner"]:
                    yield from self.reexport(path, child["inner"]["use"])
                elif child["visibility"] == "public":
                    yield from self.describe(f"{path}::{child['name']}", child)
        elif kind == "function":
            inputs = [of_type for _, of_type in inner["sig"]["inputs"]]
            header = [word for word in ("is_async", "is_unsafe") if inner["header"][word]]
            yield f"{path}({self.show(inputs)}) -> {self.show([inner['sig']['output'], inner['generics'], header])}"
        elif kind == "struct_field":
            yield f"{path}: {self.show(inner)}"
        elif kind in ("constant", "static", "type_alias", "assoc_const", "assoc_type"):
            yield f"{path}: {self.show(inner['type'])}"
        elif kind == "trait":
            for member in map(self.item, inner["items"]):
                yield from self.describe(f"{path}::{member['name']}", member)
        elif kind in ("struct", "enum", "variant"):
            yield from self.members(path, item)
            for block in inner.get("impls", []):
                yield from self.implementation(path, self.item(block)["inner"]["impl"])

    def members(self, path: str, item: Json) -> Iterator[str]:
        ((kind, inner),) = item["inner"].items()
        shape = inner["kind"] if isinstance(inner.get("kind"), dict) else {}
        numbers = (
            inner.get("variants") or shape.get("tuple") or shape.get("plain", shape.get("struct", {})).get("fields", [])
        )
        public = [member for member in map(self.item, numbers) if kind != "struct" or member["visibility"] == "public"]
        for member in public:
            yield from self.describe(f"{path}::{member['name']}", member)
        if len(public) == len(numbers) and "non_exhaustive" not in item["attrs"]:
            yield f"{path} has exactly {sorted(member['name'] for member in public)}"

    def implementation(self, path: str, block: Json) -> Iterator[str]:
        trait = self.show(block["trait"])
        if block["blanket_impl"] or block["is_negative"] or trait in UNSTABLE_TRAITS or "(private)" in trait:
            return
        if trait:
            yield f"{path} implements {trait}"
        for member in map(self.item, block["items"]):
            if member["visibility"] == "public" or "assoc_type" in member["inner"]:
                yield from self.describe(f"{path}::{member['name']}", member)

    def reexport(self, module: str, use: Json) -> Iterator[str]:
        path = module if use["is_glob"] else f"{module}::{use['name']}"
        document = self.documents[self.crate]
        if str(use["id"]) in document["index"]:
            yield from self.describe(path, self.item(use["id"]))
            return
        origin = document["paths"][str(use["id"])]
        other = replace(self, crate=origin["path"][0])
        if other.crate not in self.documents:
            yield f"{path}: {origin['kind']}"
            return
        paths = self.documents[other.crate]["paths"].items()
        number = next(
            number for number, entry in paths if (entry["path"], entry["kind"]) == (origin["path"], origin["kind"])
        )
        yield from other.describe(path, other.item(number))

    def show(self, value: Any) -> str:
        """Prints a type without module paths, so that moving a definition changes nothing."""
        if isinstance(value, list):
            return ", ".join(filter(None, map(self.show, value)))
        if not isinstance(value, dict):
            return str(value or "")
        if "id" in value and "path" in value:
            document, number = self.documents[self.crate], str(value["id"])
            name = document["paths"].get(number, {"path": value["path"].split("::")})["path"][-1]
            if document["index"].get(number, {}).get("visibility", "public") != "public":
                name += "(private)"
            arguments = self.show(value["args"])
            return f"{name}<{arguments}>" if arguments else name
        wrappers = ("resolved_path", "angle_bracketed", "args", "type", "primitive", "generic")
        parts = ((key, self.show(part)) for key, part in value.items())
        return " ".join(text if key in wrappers else f"{key}({text})" for key, text in parts if text)
