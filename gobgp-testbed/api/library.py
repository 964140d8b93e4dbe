"""Reads rustdoc's JSON output and lists what a library exports."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any

# Structs, enums and aliases share a kind, because an alias may stand in for a type that was renamed.
KINDS = {
    "struct": "type",
    "enum": "type",
    "type_alias": "type",
    "struct_field": "field",
    "assoc_const": "constant",
    "assoc_type": "type",
}


def split(tagged: Json) -> tuple[str, Json]:
    """Returns the variant and the content of one of rustdoc's enums."""
    if isinstance(tagged, str):
        return tagged, None
    return next(iter(tagged.items()))


@dataclass(frozen=True, order=True)
class Name:
    """A public path without the crate's name. The kind tells a field from a method of the same name."""

    path: str
    kind: str


@dataclass(frozen=True)
class Export:
    """An item under one of its public paths."""

    path: str
    item: Json
    is_hidden: bool = False
    # The type or trait that the item is a member of.
    owner: "Export | None" = None
    # The inherent `impl` block that declares the item.
    impl: Json = None

    @property
    def name(self) -> Name:
        kind, _ = split(self.item["inner"])
        return Name(self.path, KINDS.get(kind, kind))


class Library:
    """One build of the library. Paths are resolved through re-exports, wherever an item is defined."""

    def __init__(self, file: Path) -> None:
        document = json.loads(file.read_text())
        self.index: dict[str, Json] = document["index"]
        self.definitions: dict[str, Json] = document["paths"]

        items = list(self._module(self.item(document["root"]), "", False))
        members = [member for export in items for member in self._members(export, export.item)]
        self.exports = {export.name: export for export in items + members}

        # The path by which signatures refer to each item: the shortest one that is not a hidden alias.
        self.preferred: dict[int, str] = {}
        for export in sorted(items, key=lambda export: (export.is_hidden, export.path.count("::"), export.path)):
            self.preferred.setdefault(export.item["id"], export.path)

    def item(self, identifier: int) -> Json:
        return self.index[str(identifier)]

    def is_nameable(self, identifier: int) -> bool:
        """Whether the item is exported or foreign. A signature can also mention a type of a private module."""
        definition = self.definitions.get(str(identifier))
        return identifier in self.preferred or (definition is not None and definition["crate_id"] != 0)

    def fields(self, shape: Json) -> list[Json]:
        """Returns the public fields of a struct or variant."""
        form, content = split(shape["kind"])
        if content is None:
            return []
        identifiers = content if form == "tuple" else content["fields"]
        return [self.item(identifier) for identifier in identifiers if identifier is not None]

    def _module(self, module: Json, prefix: str, is_hidden: bool) -> Iterator[Export]:
        for name, item, is_hidden_here in self._children(module):
            export = Export(prefix + name, item, is_hidden or is_hidden_here)
            yield export
            if "module" in item["inner"]:
                yield from self._module(item, f"{export.path}::", export.is_hidden)

    def _children(self, module: Json) -> Iterator[tuple[str, Json, bool]]:
        for item in map(self.item, module["inner"]["module"]["items"]):
            is_hidden = {"other": "#[doc(hidden)]"} in item["attrs"]
            kind, content = split(item["inner"])
            if item["visibility"] != "public":
                continue
            if kind != "use":
                yield item["name"], item, is_hidden
            elif str(content["id"]) not in self.index:
                # An item of another crate, of which only the path is known.
                yield content["name"], item, is_hidden
            elif content["is_glob"]:
                yield from self._children(self.item(content["id"]))
            else:
                yield content["name"], self.item(content["id"]), is_hidden

    def _members(self, owner: Export, item: Json) -> Iterator[Export]:
        def member(child: Json, impl: Json = None) -> Export:
            return Export(f"{owner.path}::{child['name']}", child, owner.is_hidden, owner, impl)

        kind, content = split(item["inner"])
        if kind == "type_alias":
            target = str(content["type"].get("resolved_path", {}).get("id"))
            if target in self.index:
                yield from self._members(owner, self.index[target])
        elif kind == "struct":
            yield from map(member, self.fields(content))
        elif kind == "enum":
            yield from map(member, map(self.item, content["variants"]))
        elif kind == "trait":
            yield from map(member, map(self.item, content["items"]))

        for identifier in content.get("impls", []):
            impl = self.item(identifier)["inner"]["impl"]
            if impl["trait"] is None:
                yield from (member(self.item(child), impl) for child in impl["items"])
