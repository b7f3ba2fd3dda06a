"""Adapts the OpenAPI document of the marshmallow schemas to the generators of clients."""

import copy
import json
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

PREFIX = "#/components/schemas/"

OPTIONAL = {
    ("Backfilled", "slots"),
    ("Cancelled", "as_of"),
    ("Cancelled", "items"),
    ("DoneMany", "as_of"),
    ("DoneMany", "items"),
    ("DoneMany", "warnings"),
    ("DoneMany", "total"),
    ("DryRunResult", "warnings"),
    ("EditedCalendar", "affected_tasks"),
    ("Imported", "calendars"),
    ("Imported", "links"),
    ("Imported", "warnings"),
    ("PreviewResult", "closed_days"),
    ("Readiness", "canaries"),
    ("Retried", "as_of"),
    ("Retried", "items"),
    ("Retried", "repeated"),
    ("Retried", "warnings"),
    ("RunDetail", "args"),
    ("RunDetail", "remarks"),
    ("RunDetail", "kwargs"),
    ("RunPage", "durations_ms"),
    ("SavedTask", "warnings"),
    ("StartedRun", "downstream_tasks"),
    ("StartedRun", "warnings"),
    ("TaskPage", "last_runs"),
}
"""The schemas and names of fields that only some responses have."""

INPUT_RULES = ("default", "readOnly", "pattern", "minLength", "maxLength", "minimum", "maximum", "maxProperties")
"""The keywords that responses do not have. Clients would reject a system task, for example, for its reserved name."""

CLOSED = {"weekend"}
"""The fields of responses whose values can never grow. Clients would reject a new value in the `enum` of any other."""


def adapt(original: Json) -> Json:
    """Return a copy of the document from which generators make working clients."""
    document: Json = json.loads(json.dumps(original))
    schemas = document["components"]["schemas"]
    operations = [each for path in document["paths"].values() for each in path.values() if isinstance(each, dict)]
    _separate_responses(document, operations)
    roots = list(schemas.values())
    for operation in operations:
        _widen_first_response(operation["responses"], schemas)
        roots += [parameter["schema"] for parameter in operation.get("parameters", ())]
    for root in roots:
        for schema in _walk(root):
            _describe_default(schema)
            _unwrap_reference(schema)
    return document


def _separate_responses(document: Json, operations: list[Json]) -> None:
    """Give responses their own schemas, because they always have the fields that a request may omit."""
    schemas = document["components"]["schemas"]
    schemas["ScheduleResponse"] = _merge_variants(schemas["Schedule"], schemas)
    responses = [document["components"]["responses"], *(operation["responses"] for operation in operations)]
    in_requests = _objects([operation.get("requestBody") for operation in operations], schemas)
    names = {name: f"{name}Response" if name in in_requests else name for name in sorted(_objects(responses, schemas))}
    references = names | {"Schedule": "ScheduleResponse"}
    for name, response_name in names.items():
        schema = schemas[response_name] = _rename(schemas[name], references)
        schema["required"] = [field for field in schema["properties"] if (name, field) not in OPTIONAL]
    for name in references.values():
        _loosen(schemas[name])
    for response in responses:
        response.update(_rename(response, references))


def _merge_variants(union: Json, schemas: Json) -> Json:
    """Return one object with the fields of all schedule types, because clients would reject a new variant."""
    fields: Json = {}
    for variant in union["oneOf"]:
        fields = copy.deepcopy(schemas[_reference(variant)]["properties"]) | fields
    fields["type"]["enum"] = list(union["discriminator"]["mapping"])
    return {"type": "object", "description": "Its fields depend on `type`.", "properties": fields, "required": ["type"]}


def _loosen(schema: Json) -> None:
    """Remove the rules that only requests must follow, and let later releases add fields and values."""
    schema["additionalProperties"] = True
    for name, field in schema["properties"].items():
        for part in _walk(field):
            for keyword in INPUT_RULES:
                part.pop(keyword, None)
            if "enum" in part and name not in CLOSED:
                known = ", ".join(f"`{value}`" for value in part.pop("enum") if value is not None)
                field["description"] = f"{field.get('description', '')} Values: {known}. Releases may add more.".strip()


def _widen_first_response(responses: Json, schemas: Json) -> None:
    """Let the schema of status 200 also fit status 201, because some clients parse both with the first schema."""
    if not responses.keys() >= {"200", "201"}:
        return
    content = responses["200"]["content"]["application/json"]
    first_name = _reference(content["schema"])
    created_name = _reference(responses["201"]["content"]["application/json"]["schema"])
    first, created = schemas[first_name], schemas[created_name]
    if first["required"] == created["required"]:
        return
    name = f"{created_name}Or{first_name}"
    schemas[name] = {
        "type": "object",
        "description": f"The fields of {created_name} with status 201, and those of {first_name} with status 200.",
        "properties": created["properties"] | first["properties"],
        "additionalProperties": True,
    }
    content["schema"] = {"$ref": PREFIX + name}


def _describe_default(schema: Json) -> None:
    """Move a default into the description, because clients would send it, also in a PATCH."""
    default = schema.pop("default", None)
    if default is not None:
        sentence = f"Default: `{json.dumps(default)}`."
        schema["description"] = f"{schema.get('description', '')} {sentence}".strip()


def _unwrap_reference(schema: Json) -> None:
    """Replace `allOf` by its only reference, because generators would merge the variants of a schedule."""
    if "allOf" in schema:
        [reference] = schema.pop("allOf")
        del schema["type"], schema["additionalProperties"]
        schema.update(reference)


def _walk(schema: Any) -> Iterator[Json]:
    """Yield a schema and the schemas inside it, without following references."""
    if not isinstance(schema, dict):
        return
    yield schema
    parts = [schema.get("items"), schema.get("additionalProperties"), *schema.get("properties", {}).values()]
    for part in [*parts, *schema.get("anyOf", ()), *schema.get("oneOf", ())]:
        yield from _walk(part)


def _objects(node: Any, schemas: Json) -> set[str]:
    """Return the names of the object schemas that a part of the document uses, except for schedules."""
    if name := _reference(node):
        if "properties" not in schemas[name]:
            return set()
        return {name} | _objects(schemas[name], schemas)
    if isinstance(node, dict):
        node = list(node.values())
    if not isinstance(node, list):
        return set()
    return {name for child in node for name in _objects(child, schemas)}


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
