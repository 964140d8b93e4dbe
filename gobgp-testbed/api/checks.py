"""Writes, for each exported item, Rust code that compiles only while the item keeps its shape. None of it is run."""

from collections.abc import Iterator
from dataclasses import replace

from library import Export, Json, Library, split
from syntax import Syntax, angled, declared, merge, names

NO_GENERICS: Json = {"params": [], "where_predicates": []}
SELF_LIFETIME: Json = {"params": [{"name": "'this", "kind": {"lifetime": {"outlives": []}}}], "where_predicates": []}
AUTO_TRAITS = ("Send", "Sync")
# Two unstable traits that derives add, and one that no caller depends on.
IGNORED_TRAITS = ("StructuralPartialEq", "TrivialClone", "Drop")


def check(library: Library, export: Export) -> Iterator[str]:
    """Yields the checks of one path. Fields, variants and the methods of a trait are checked with their owner."""
    syntax = Syntax(library)
    kind, content = split(export.item["inner"])
    if export.owner:
        # Under another path of the same type, the members are the same.
        if export.impl and library.preferred[export.owner.item["id"]] == export.owner.path:
            yield from inherent_member(syntax, export)
        return

    path = f"vipcast::{export.path}"
    if kind == "function":
        yield from function(syntax, export.path, path, content, NO_GENERICS)
    elif kind == "constant":
        yield f"const _: {syntax.type(content['type'])} = {path};"
    elif kind == "static":
        yield f"const _: *const {syntax.type(content['type'])} = &raw const {path};"
    elif kind in ("module", "use"):
        yield f"use {path} as _;"
    elif kind == "type_alias":
        yield same_type(syntax, export, syntax.type(content["type"]))
    elif kind == "trait":
        yield from trait(syntax, export)
        yield from implementations(syntax, export, content["implementations"])
    elif library.preferred[export.item["id"]] != export.path:
        yield same_type(syntax, export, f"vipcast::{library.preferred[export.item['id']]}{names(content['generics'])}")
    else:
        yield from struct(syntax, export) if kind == "struct" else enum(syntax, export)
        yield from implementations(syntax, export, content["impls"])


def identifier(path: str) -> str:
    return path.replace("::", "__")


def with_value(syntax: Syntax, export: Export, body: str) -> str:
    """Returns a function whose parameter `value` refers to the exported type."""
    generics = split(export.item["inner"])[1]["generics"]
    parameter = f"value: &vipcast::{export.path}{names(generics)}"
    name = f"type_{identifier(export.path)}"
    return f"fn {name}{syntax.parameters(generics)}({parameter}){syntax.where(generics)} {{ {body} }}"


def has_type(reference: str, expected: str) -> str:
    # A reference would also accept any type that dereferences to the expected one.
    return f"let _: *const {expected} = {reference};"


def same_type(syntax: Syntax, export: Export, target: str) -> str:
    return with_value(syntax, export, has_type("value", target))


def destructure(syntax: Syntax, path: str, shape: Json) -> tuple[str, str]:
    """Returns a pattern for a struct or variant, and statements that check the types of its bindings."""
    form, content = split(shape["kind"])
    if content is None:
        return path, ""

    fields = syntax.library.fields(shape)
    bindings = [f"field{field['name']}" if form == "tuple" else field["name"] for field in fields]
    types = [syntax.type(field["inner"]["struct_field"]) for field in fields]
    statements = "".join(map(has_type, bindings, types))

    if form == "tuple" and None not in content:
        return f"{path}({', '.join(bindings)})", statements
    if form == "tuple":
        bindings = [f"{field['name']}: {binding}" for field, binding in zip(fields, bindings)]
    if form == "tuple" or content["has_stripped_fields"]:
        bindings.append("..")
    return f"{path} {{ {', '.join(bindings)} }}", statements


def struct(syntax: Syntax, export: Export) -> Iterator[str]:
    content = export.item["inner"]["struct"]
    path = f"vipcast::{export.path}"
    syntax = replace(syntax, self_type=path + names(content["generics"]))
    pattern, statements = destructure(syntax, path, content)

    # An opaque struct may become any kind of type.
    is_opaque = pattern.endswith("{ .. }")
    yield with_value(syntax, export, "" if is_opaque else f"let {pattern} = value; {statements}")


def enum(syntax: Syntax, export: Export) -> Iterator[str]:
    content = export.item["inner"]["enum"]
    syntax = replace(syntax, self_type=f"vipcast::{export.path}{names(content['generics'])}")
    arms = []
    for variant in map(syntax.library.item, content["variants"]):
        path = f"vipcast::{export.path}::{variant['name']}"
        shape = variant["inner"]["variant"]
        pattern, statements = destructure(syntax, path, shape)
        arms.append(f"{pattern} => {{ {statements} }}")
        if shape["discriminant"]:
            yield f"const _: () = assert!({path} as i128 == {shape['discriminant']['value']});"
    yield with_value(syntax, export, f"match value {{ {' '.join(arms)} }}")


def inherent_member(syntax: Syntax, export: Export) -> Iterator[str]:
    syntax = replace(syntax, self_type=syntax.type(export.impl["for"]))
    generics = export.impl["generics"]
    path = f"<{syntax.self_type}>::{export.item['name']}"
    kind, content = split(export.item["inner"])
    if kind == "function":
        yield from function(syntax, export.path, path, content, generics)
    else:
        yield f"const _: {syntax.type(content['type'])} = {path};"


def function(syntax: Syntax, name: str, path: str, content: Json, outer_generics: Json) -> Iterator[str]:
    """Coerces the function to a pointer where that is possible, and calls it from a copy of its signature otherwise."""
    header = content["header"]
    inputs = content["sig"]["inputs"]
    output = content["sig"]["output"]
    generics = merge(outer_generics, content["generics"])
    types = [syntax.type(each) for _, each in inputs]
    result = f" -> {syntax.type(output)}" if output else ""

    # Only methods elide a lifetime in favour of `self`, so here it needs a name.
    binder = ""
    if output and inputs and inputs[0][0] == "self":
        explicit = replace(syntax, elided="'this")
        if "'this" in explicit.type(output):
            types[0] = explicit.type(inputs[0][1])
            result = f" -> {explicit.type(output)}"
            binder = "for<'this> "

    is_generic = generics["params"] or "'_" in syntax.self_type
    fits_pointer = not (is_generic or header["is_async"] or "impl " in result)
    if fits_pointer:
        binding = f"_: {binder}fn({', '.join(types)}){result} = {path};"
        # Only `let` can infer a type that has no public name.
        is_complete = is_nameable(syntax.library, content["sig"])
        yield f"const {binding}" if is_complete else f"const _: () = {{ let {binding} }};"
    if fits_pointer and not header["is_const"]:
        return

    if binder:
        generics = merge(SELF_LIFETIME, generics)
    type_arguments = angled(each["name"] for each in declared(content["generics"]) if "type" in each["kind"])
    if type_arguments:
        path += f"::{type_arguments}"
    arguments = [f"p{position}" for position in range(len(types))]
    parameters = ", ".join(f"{argument}: {each}" for argument, each in zip(arguments, types))
    call = f"{path}({', '.join(arguments)})" + (".await" if header["is_async"] else "")
    signature = f"{identifier(name)}{syntax.parameters(generics)}({parameters}){result}{syntax.where(generics)}"
    yield f"{qualifiers(header)}fn {signature} {{ {call} }}"


def qualifiers(header: Json) -> str:
    return "".join(f"{word} " for word in ("const", "async") if header[f"is_{word}"])


def trait(syntax: Syntax, export: Export) -> Iterator[str]:
    """Checks the trait as its callers and its implementers see it."""
    content = export.item["inner"]["trait"]
    path = f"vipcast::{export.path}"
    name = identifier(export.path)
    members = [syntax.library.item(each) for each in content["items"]]
    methods = [member for member in members if "function" in member["inner"]]
    types = [member for member in members if "assoc_type" in member["inner"]]
    supertraits = syntax.bounds(content["bounds"])

    if content["is_dyn_compatible"]:
        yield f"const _: Option<&dyn {path}> = None;"
    if supertraits:
        yield f"trait Super_{name}: {supertraits} {{}}\nimpl<T: {path}> Super_{name} for T {{}}"
    for member in types:
        bounds = syntax.bounds(member["inner"]["assoc_type"]["bounds"])
        body = f"fn has<T: {bounds}>() {{}} has::<This::{member['name']}>();"
        yield f"fn {name}__{member['name']}<This: {path}>() {{ {body} }}"

    bound = {"trait_bound": {"trait": {"id": export.item["id"], "args": None}, "generic_params": []}}
    generics = {"params": [{"name": "This", "kind": {"type": {"bounds": [bound]}}}], "where_predicates": []}
    caller = replace(syntax, self_type="This")
    for method in methods:
        callee = f"<This as {path}>::{method['name']}"
        yield from function(caller, f"{export.path}::{method['name']}", callee, method["inner"]["function"], generics)

    required = [f"type {member['name']} = String;" for member in types]
    required += [stub(syntax, method) for method in methods if not method["inner"]["function"]["has_body"]]
    derive = "#[derive(Clone)]" if "Clone" in supertraits else ""
    yield f"{derive} struct Implements_{name};\nimpl {path} for Implements_{name} {{ {''.join(required)} }}"


def stub(syntax: Syntax, method: Json) -> str:
    content = method["inner"]["function"]
    generics = content["generics"]
    inputs = content["sig"]["inputs"]
    parameters = ", ".join(f"{'self' if name == 'self' else '_'}: {syntax.type(each)}" for name, each in inputs)
    output = syntax.type(content["sig"]["output"]) if content["sig"]["output"] else "()"
    body = "std::future::pending()" if output.startswith("impl std::future::Future") else "unreachable!()"
    signature = f"{method['name']}{syntax.parameters(generics)}({parameters}) -> {output}{syntax.where(generics)}"
    return f"{qualifiers(content['header'])}fn {signature} {{ {body} }}"


def implementations(syntax: Syntax, export: Export, identifiers: list[int]) -> Iterator[str]:
    """Implements a trait that has the released traits as supertraits, once for each type and set of bounds."""
    groups: dict[tuple[str, str, str], list[str]] = {}
    for impl in (syntax.library.item(each)["inner"]["impl"] for each in identifiers):
        if not is_promised(syntax.library, impl):
            continue
        generics = impl["generics"]
        subject = syntax.type(impl["for"])
        inner = replace(syntax, self_type=subject)
        target = f"{names(generics)} for {subject}{inner.where(generics)}"
        key = (names(generics), inner.parameters(generics), target)
        groups.setdefault(key, []).append(inner.path(impl["trait"], associated_types(inner, impl)))

    for number, ((arguments, parameters, target), traits) in enumerate(sorted(groups.items())):
        name = f"Traits{number}_{identifier(export.path)}"
        yield f"trait {name}{arguments}: {' + '.join(sorted(traits))} {{}}\nimpl{parameters} {name}{target} {{}}"


def is_promised(library: Library, impl: Json) -> bool:
    if impl["trait"] is None or impl["blanket_impl"] or impl["is_negative"]:
        return False
    if impl["is_synthetic"]:
        return impl["trait"]["path"] in AUTO_TRAITS
    return impl["trait"]["path"] not in IGNORED_TRAITS and is_nameable(library, [impl["trait"], impl["for"]])


def is_nameable(library: Library, node: Json) -> bool:
    """Whether every item of the library that the node mentions is exported."""
    if isinstance(node, list):
        return all(is_nameable(library, each) for each in node)
    if not isinstance(node, dict):
        return True
    if "id" in node and not library.is_nameable(node["id"]):
        return False
    return is_nameable(library, list(node.values()))


def associated_types(syntax: Syntax, impl: Json) -> Iterator[str]:
    for item in map(syntax.library.item, impl["items"]):
        if "assoc_type" in item["inner"]:
            yield f"{item['name']} = {syntax.type(item['inner']['assoc_type']['type'])}"
