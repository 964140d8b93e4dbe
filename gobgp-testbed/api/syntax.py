"""Writes rustdoc's types, bounds and generics as Rust source that compiles outside the library."""

from collections.abc import Iterable
from dataclasses import dataclass

from library import Json, Library, split

# Rustdoc reports where an item is defined, which is often a private module. These are the public parents.
PUBLIC_PARENTS = {
    "bytes": "bytes",
    "futures_core::stream": "futures::stream",
    "k8s_openapi::_resource": "k8s_openapi",
    "k8s_openapi::v1_33::api::authorization": "k8s_openapi::api::authorization::v1",
    "kube_client::client": "kube",
    "kube_client::config::incluster_config": "kube::config",
    "kube_client::error": "kube",
    "kube_core::resource": "kube",
    "rtnetlink::errors": "rtnetlink",
    "serde_core::de": "serde::de",
    "serde_core::ser": "serde",
    "std::os::fd": "std::os::fd",
    "tokio::net": "tokio::net",
    "tokio::sync::mpsc::bounded": "tokio::sync::mpsc",
}
RENAMED = {"kube_client::config::incluster_config::Error": "kube::config::InClusterError"}
PRELUDE = set("Box Clone Copy Default Eq From Into Option Ord PartialEq PartialOrd Send String Sync Vec".split())


def external_path(segments: list[str]) -> str:
    path = "::".join(segments)
    name = segments[-1]
    if path in RENAMED:
        return RENAMED[path]
    for private, public in PUBLIC_PARENTS.items():
        if path.startswith(f"{private}::"):
            return f"{public}::{name}"
    if segments[0] in ("alloc", "core", "std"):
        return name if name in PRELUDE else f"std::{segments[1]}::{name}"
    return path


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


def merge(*generics: Json) -> Json:
    return {key: [entry for each in generics for entry in each[key]] for key in ("params", "where_predicates")}


def declared(generics: Json) -> list[Json]:
    """Returns the parameters that appear between angle brackets: lifetimes first, and no `impl Trait`."""
    parameters = [each for each in generics["params"] if not each["kind"].get("type", {}).get("is_synthetic")]
    return sorted(parameters, key=lambda each: "lifetime" not in each["kind"])


def names(generics: Json) -> str:
    return angled(each["name"] for each in declared(generics))


@dataclass(frozen=True)
class Syntax:
    """The context in which a type is written."""

    library: Library
    # What replaces `Self`.
    self_type: str = "Self"
    # What replaces an elided lifetime.
    elided: str = "'_"

    def type(self, node: Json) -> str:
        kind, content = split(node)
        match kind:
            case "resolved_path":
                return self.path(content)
            case "generic":
                return self.self_type if content == "Self" else content
            case "primitive":
                return "!" if content == "never" else content
            case "tuple":
                return "(" + "".join(f"{self.type(each)}, " for each in content) + ")"
            case "slice":
                return f"[{self.type(content)}]"
            case "array":
                return f"[{self.type(content['type'])}; {content['len']}]"
            case "borrowed_ref":
                return self._reference(content)
            case "impl_trait":
                return f"impl {self.bounds(content)}"
            case "dyn_trait":
                bounds = [self._trait(each) for each in content["traits"]]
                if content["lifetime"]:
                    bounds.append(self._lifetime(content["lifetime"]))
                return f"dyn {' + '.join(bounds)}"
            case "function_pointer":
                inputs = [each for _, each in content["sig"]["inputs"]]
                return f"fn{self._call(inputs, content['sig']['output'])}"
            case "qualified_path":
                return f"<{self.type(content['self_type'])} as {self.path(content['trait'])}>::{content['name']}"
        raise NotImplementedError(f"type {kind}")

    def path(self, node: Json, constraints: Iterable[str] = ()) -> str:
        if not self.library.is_nameable(node["id"]):
            return "_"
        if node["id"] in self.library.preferred:
            path = f"vipcast::{self.library.preferred[node['id']]}"
        else:
            path = external_path(self.library.definitions[str(node["id"])]["path"])

        kind, content = split(node["args"] or "none")
        if kind == "parenthesized":
            return path + self._call(content["inputs"], content["output"])
        arguments = []
        if kind == "angle_bracketed":
            arguments += map(self._argument, content["args"])
            arguments += map(self._constraint, content["constraints"])
        return path + angled([*arguments, *constraints])

    def bounds(self, nodes: list[Json]) -> str:
        return " + ".join(map(self._bound, nodes))

    def parameters(self, generics: Json) -> str:
        """Returns the generic parameters with their bounds."""
        parameters = []
        for parameter in declared(generics):
            kind, content = split(parameter["kind"])
            bounds = " + ".join(content["outlives"]) if kind == "lifetime" else self.bounds(content["bounds"])
            parameters.append(f"{parameter['name']}: {bounds}" if bounds else parameter["name"])
        return angled(parameters)

    def where(self, generics: Json) -> str:
        predicates = [each["bound_predicate"] for each in generics["where_predicates"]]
        clauses = [f"{self.type(each['type'])}: {self.bounds(each['bounds'])}" for each in predicates]
        return f" where {', '.join(clauses)}" if clauses else ""

    def _lifetime(self, name: str | None) -> str:
        return self.elided if name in (None, "'_") else name

    def _reference(self, node: Json) -> str:
        lifetime = self._lifetime(node["lifetime"])
        prefix = "&" if lifetime == "'_" else f"&{lifetime} "
        if node["is_mutable"]:
            prefix += "mut "
        target = self.type(node["type"])
        is_ambiguous = target.startswith(("dyn ", "impl ")) and " + " in target
        return f"{prefix}({target})" if is_ambiguous else prefix + target

    def _call(self, inputs: list[Json], output: Json) -> str:
        # `Fn(..)` and `fn(..)` elide lifetimes in a scope of their own.
        inner = Syntax(self.library, self.self_type)
        result = f" -> {inner.type(output)}" if output else ""
        return f"({', '.join(map(inner.type, inputs))}){result}"

    def _argument(self, node: Json) -> str:
        kind, content = split(node)
        return self._lifetime(content) if kind == "lifetime" else self.type(content)

    def _constraint(self, node: Json) -> str:
        return f"{node['name']} = {self.type(node['binding']['equality']['type'])}"

    def _trait(self, node: Json) -> str:
        binder = angled(each["name"] for each in node["generic_params"])
        prefix = f"for{binder} " if binder else ""
        if node.get("modifier") == "maybe":
            prefix += "?"
        return prefix + self.path(node["trait"])

    def _bound(self, node: Json) -> str:
        kind, content = split(node)
        if kind == "trait_bound":
            return self._trait(content)
        if kind == "outlives":
            return self._lifetime(content)
        captured = [split(each)[1] for each in content]
        return f"use<{', '.join(map(self._lifetime, captured))}>"
