"""Separates requests from responses in the OpenAPI document, so that generated clients have the right types.

One marshmallow schema describes both. But a request may omit a field with a default, and a response always has it.
"""

import json
from typing import Any

Json = dict[str, Any]

PREFIX = "#/components/schemas/"

OPTIONAL = {
    ("Backfilled", "slots"),
    ("Cancelled", "items"),
    ("DoneMany", "items"),
    ("DoneMany", "total"),
    ("Imported", "warnings"),
    ("Readiness", "canaries"),
    ("Retried", "items"),
    ("SavedTask", "warnings"),
}
"""The schemas and names of fields that only some responses have."""


def separate(original: Json) -> Json:
    """Return a copy of the document in which requests and responses have their own schemas."""
    document: Json = json.loads(json.dumps(original))
    schemas = document["components"]["schemas"]
    operations = [each for path in document["paths"].values() for each in path.values() if isinstance(each, dict)]
    responses = [document["components"]["responses"], *(operation["responses"] for operation in operations)]
    in_requests = _objects([operation.get("requestBody") for operation in operations], schemas)
    names = {name: f"{name}Response" if name in in_requests else name for name in sorted(_objects(responses, schemas))}
    for operation in operations:
        if "requestBody" in operation:
            operation["requestBody"] = _inline(operation["requestBody"], schemas)
    for name, response_name in names.items():
        schema = schemas[response_name] = _rename(schemas[name], names)
        schema["required"] = [field for field in schema["properties"] if (name, field) not in OPTIONAL]
    for response in responses:
        response.update(_rename(response, names))
    return document


def _objects(node: Any, schemas: Json) -> set[str]:
    """Return the names of all schemas of objects that a part of the document uses."""
    if name := _reference(node):
        return _objects(schemas[name], schemas) | ({name} if "properties" in schemas[name] else set())
    if isinstance(node, dict):
        node = list(node.values())
    if not isinstance(node, list):
        return set()
    return {name for child in node for name in _objects(child, schemas)}


def _inline(node: Any, schemas: Json) -> Any:
    """Replace references by their content, because generators require the fields with defaults of a named schema."""
    if isinstance(node, list):
        return [_inline(child, schemas) for child in node]
    if not isinstance(node, dict):
        return node
    if name := _reference(node):
        node = schemas[name] | {key: value for key, value in node.items() if key != "$ref"}
    return {key: _inline(child, schemas) for key, child in node.items() if not _is_read_only(child)}


def _rename(node: Any, names: dict[str, str]) -> Any:
    if isinstance(node, list):
        return [_rename(child, names) for child in node]
    if not isinstance(node, dict):
        return node
    if (name := _reference(node)) in names:
        return node | {"$ref": PREFIX + names[name]}
    return {key: _rename(child, names) for key, child in node.items()}


def _reference(node: Any) -> str:
    reference = str(node.get("$ref", "")) if isinstance(node, dict) else ""
    return reference.removeprefix(PREFIX) if reference.startswith(PREFIX) else ""


def _is_read_only(node: Any) -> bool:
    return isinstance(node, dict) and node.get("readOnly") is True
