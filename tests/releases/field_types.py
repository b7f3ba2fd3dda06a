"""Finds the changes of an OpenAPI document that a client which was generated from a release cannot handle.

Such a client fails at a missing field, or at an unknown value or type, and then loses the whole page of a list.
"""

from collections import defaultdict
from typing import NamedTuple

ANY = "any"


class Value(NamedTuple):
    """The form of one value of an enum."""

    type: str
    text: str


def find_breaks(released, present):
    """Describe each field that a response has lost or given a new type, and each type that a request has lost."""
    breaks = []
    old, new = _read(released, _responses, with_values=False), _read(present, _responses, with_values=False)
    for path in old:
        if path in new:
            breaks += [f"{path} may now be {' '.join(each)}" for each in _uncovered(new[path], by=old[path])]
        else:
            breaks.append(f"{path} has disappeared")
    old, new = _read(released, _requests), _read(present, _requests)
    for path in old.keys() & new.keys():
        breaks += [f"{path} no longer accepts {' '.join(each)}" for each in _uncovered(old[path], by=new[path])]
    return sorted(breaks)


def _uncovered(forms, by):
    """Return the forms that `by` does not permit. A type covers its formats and its enum values."""
    if (ANY,) in by:
        return []
    return [form for form in forms if form not in by and form[:1] not in by]


def _responses(operation):
    return operation["responses"]


def _requests(operation):
    parameters = {f"{each['in']} {each['name']}": each for each in operation.get("parameters", ())}
    return parameters | {"body": operation.get("requestBody", {})}


def _read(document, parts_of, *, with_values=True):
    """Return the forms of each field by its path. A form is a type, alone or with a format or an enum value."""
    forms = defaultdict(set)
    for address, methods in document["paths"].items():
        for method in methods.keys() - {"parameters"}:
            for name, reference in parts_of(methods[method]).items():
                part = _resolve(document, reference)
                for holder in (part, *part.get("content", {}).values()):
                    if "schema" in holder:
                        _collect(document, holder["schema"], f"{method.upper()} {address} {name} ", forms)
    if with_values:
        return forms
    return {path: {form[:1] if isinstance(form, Value) else form for form in found} for path, found in forms.items()}


def find_enums(document):
    """Return the values of each field of a response that has an enum, by its name."""
    enums = defaultdict(set)
    for path, forms in _read(document, _responses).items():
        for form in forms:
            if isinstance(form, Value):
                enums[path.rpartition(".")[2]].add(form.text)
    return dict(enums)


def _collect(document, reference, path, forms):
    node = _resolve(document, reference)
    if reference.get("deprecated"):  # its release has announced the removal
        return
    variants = [*node.get("allOf", ()), *node.get("anyOf", ()), *node.get("oneOf", ())]
    for variant in variants:
        _collect(document, variant, path, forms)
    if not variants:
        forms[path].update(_forms(node))
    for name, inner in node.get("properties", {}).items():
        _collect(document, inner, f"{path}.{name}", forms)
    for key, suffix in (("items", "[]"), ("additionalProperties", ".*")):
        if isinstance(node.get(key), dict):
            _collect(document, node[key], f"{path}{suffix}", forms)


def _forms(node):
    types = node.get("type", ANY)
    values = [node["const"]] if "const" in node else node.get("enum")
    for type_ in [types] if isinstance(types, str) else types:
        if type_ == "null":
            yield (type_,)
        elif values:
            yield from (Value(type_, repr(value)) for value in values if value is not None)
        elif "format" in node:
            yield type_, node["format"]
        else:
            yield (type_,)


def _resolve(document, node):
    if "$ref" not in node:
        return node
    *_, kind, name = node["$ref"].split("/")
    return document["components"][kind][name]
