"""Each field of the task's schema reaches the audit log and the form."""

from datetime import timedelta
from types import SimpleNamespace

import marshmallow as ma
import pytest
from support.browsing import Tags

from app import schemas
from app.access import audit_log
from app.models import Task
from app.schemas.fields import Boolean, Integer, Seconds, Text
from app.schemas.tasks import NESTED_COLUMNS
from web.ui.fields import forms, plain, wording

OF_A_PAUSE = {"state", "note", "resumes_at", "disabled_reason"}
"""The logged fields that clients change by actions."""


def writable_paths():
    """Return the paths of the fields that clients may set. `catchup` and `retry` have one for each part."""
    paths = []
    for name, field in schemas.TaskSchema().load_fields.items():
        if name in NESTED_COLUMNS:
            paths.extend((name, part) for part in field.schema.load_fields)
        else:
            paths.append((name,))
    return paths


def test_the_audit_log_has_each_field_of_the_schema_and_no_other(client, register):
    task = register()
    [entry] = client.get("/api/v1/audit", query_string={"subject_id": task["id"]}).json["items"]
    writable = {".".join(path) for path in writable_paths()}
    assert set(entry["after"]) == writable | OF_A_PAUSE


def test_the_audit_log_reads_each_part_of_an_object_from_its_column():
    for name, columns in NESTED_COLUMNS.items():
        for part, column in columns.items():
            assert audit_log.LOGGED_COLUMNS[Task][column] == f"{name}.{part}"


def test_the_form_has_one_input_for_each_field_of_the_schema(browser):
    page = browser.get("/tasks/new").text
    inputs = [attrs.get("name") for tag, attrs in Tags(page).found if tag in {"input", "select", "textarea"}]
    for path in writable_paths():
        if path != ("schedule",):  # it has several inputs for each type
            assert inputs.count(forms.FIELDS_BY_PATH.get(path, path[0])) == 1, path


def test_the_form_sends_each_field_of_the_schema(app):
    with app.test_request_context():
        typed = {"target": "debug.echo", "kind": "now", "timeout": "9", "catchup_policy": "all"}
        sent = forms.TaskForm(formdata=None, data=typed).to_json()
    assert set(sent) == set(schemas.TaskSchema().load_fields)
    for name, columns in NESTED_COLUMNS.items():
        assert set(sent[name]) == set(columns)


class ExampleSchema(ma.Schema):
    copies = Integer(0, 9, load_default=2)
    grace = Seconds(0, 60, load_default=timedelta(seconds=1.5))
    is_loud = Boolean(load_default=False)
    ticket = Text(allow_none=True, load_default=None)
    counted = Integer(0, 9, dump_only=True)
    anything = ma.fields.Dict()


def test_only_writable_fields_of_plain_types_are_plain():
    assert list(plain.find(ExampleSchema())) == ["copies", "grace", "is_loud", "ticket"]


@pytest.mark.parametrize(
    ("name", "stored", "text"),
    [("copies", 0, "0"), ("grace", timedelta(seconds=0.25), "0.25"), ("ticket", "007", "007"), ("ticket", None, "")],
)
def test_a_plain_value_survives_the_form(name, stored, text):
    field = plain.find(ExampleSchema())[name]
    assert field.to_form(stored) == text
    assert ExampleSchema().load({name: field.from_text(text)})[name] == stored


def test_an_empty_input_means_the_default():
    fields = plain.find(ExampleSchema())
    assert fields["copies"].from_text("") == 2
    assert fields["grace"].from_text("") == 1.5


def test_a_task_states_further_fields_that_differ_from_their_defaults(monkeypatch):
    monkeypatch.setattr(plain, "FIELDS", plain.find(ExampleSchema()))
    task = SimpleNamespace(copies=2, grace=timedelta(seconds=30), is_loud=True, ticket="OPS-7")
    assert wording.further_settings(task) == ["grace: 30 s", "is loud: yes", "ticket: OPS-7"]
