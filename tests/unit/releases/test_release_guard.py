"""The comparison with a released OpenAPI document notices the changes at which generated clients fail."""

import json

import pytest
import releases
from releases import field_types


def released():
    return json.loads((releases.FOLDER / releases.NAMES[-1] / "openapi.json").read_bytes())


def breaks_after(schema, field, change):
    document = released()
    change(document["components"]["schemas"][schema]["properties"].setdefault(field, {}))
    return field_types.find_breaks(released(), document)


@pytest.mark.parametrize(
    ("schema", "field", "change", "expected"),
    [
        ("Run", "attempt", lambda node: node.update(type="number"), ".attempt may now be number"),
        ("Run", "attempt", lambda node: node.update(type=["integer", "null"]), ".attempt may now be null"),
        ("Run", "attempt", dict.clear, ".attempt may now be any"),
        ("Run", "scheduled_for", lambda node: node.pop("format"), ".scheduled_for may now be string"),
        ("ListedTask", "labels", lambda node: node.update(additionalProperties={}), ".labels.* may now be any"),
    ],
)
def test_a_new_type_in_a_response_is_a_break(schema, field, change, expected):
    assert any(each.endswith(expected) for each in breaks_after(schema, field, change))


def test_a_response_that_loses_a_field_is_a_break():
    document = released()
    del document["components"]["schemas"]["Run"]["properties"]["lateness_ms"]
    expected = "GET /api/v1/runs 200 .items[].lateness_ms has disappeared"
    assert expected in field_types.find_breaks(released(), document)


def test_an_enum_is_found_in_a_list_and_in_a_variant():
    document = released()
    variant = {"type": "object", "properties": {"shape": {"type": "string", "const": "round"}}}
    colours = {"type": "array", "items": {"type": "string", "enum": ["red"]}}
    document["components"]["schemas"]["Run"]["properties"] |= {"colours": colours, "form": {"oneOf": [variant]}}
    enums = field_types.find_enums(document)
    assert (enums["colours[]"], enums["shape"]) == ({"'red'"}, {"'round'"})


def test_another_type_in_a_request_is_a_break():
    document = released()
    [limit] = [each for each in document["paths"]["/api/v1/runs"]["get"]["parameters"] if each["name"] == "limit"]
    limit["schema"] = {"type": "string"}
    [found] = field_types.find_breaks(released(), document)
    assert found.endswith("no longer accepts integer")


def test_a_new_field_is_no_break():
    assert breaks_after("Run", "colour", lambda node: node.update(type="string")) == []
