"""Finds the changes of an OpenAPI document that a client which was generated from a release cannot handle.

Such a client fails at a value or type that it does not know, and then loses the whole page of a list.
"""

from collections import defaultdict

ANY = "any"


def find_breaks(released, present):
    """Describe each field of a response that has a new type or enum value, and each type that a request has lost."""
    breaks = []
    old, new = _read(released, _responses), _read(present, _responses)
    for path in old.keys() & new.keys():
        breaks += [f"{path} may now be {' '.join(each)}" for each in _uncovered(new[path], by=old[path])]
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


def _read(document, parts_of):
    """Return the forms of each field by its path. A form is a type, alone or with a format or an enum value."""
    forms = defaultdict(set)
    for address, methods in document["paths"].items():
        for method in methods.keys() - {"parameters"}:
            for name, reference in parts_of(methods[method]).items():
                part = _resolve(document, reference)
                for holder in (part, *part.get("content", {}).values()):
                    if "schema" in holder:
                        _collect(document, holder["schema"], f"{method.upper()} {address} {name} ", forms)
    return forms


def _collect(document, reference, path, forms):
    node = _resolve(document, reference)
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
            yield from ((type_, repr(value)) for value in values if value is not None)
        elif "format" in node:
            yield type_, node["format"]
        else:
            yield (type_,)


def _resolve(document, node):
    if "$ref" not in node:
        return node
    *_, kind, name = node["$ref"].split("/")
    return document["components"][kind][name]
