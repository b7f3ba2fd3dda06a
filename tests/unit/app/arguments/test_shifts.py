"""Placeholders for yesterday or last month, and the warnings about placeholders in a body."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from app.arguments import placeholders, shifts
from app.db import placeholder_texts
from app.tasks.warnings import advice as task_advice
from punctual import CurrentRun

SLOT = datetime(2025, 3, 31, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))
"""The day before had 23 hours."""


def sent(text):
    run = CurrentRun(id="1", task_id="2", task_name="export", scheduled_for=SLOT)
    return placeholders.fill("http.request", {"body": text}, run)["body"]


def warnings(body, content_type="text/plain"):
    kwargs = {"body": body, "headers": {"Content-Type": content_type}}
    return " ".join(task_advice.warnings("http.request", [], kwargs))


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("{{scheduled_for-1d}}", "2025-03-30T00:30:00+01:00"),
        ("{{scheduled_for-24h}}", "2025-03-29T23:30:00+01:00"),
        ("{{planned_for-1mo:%Y-%m-%d}}", "2025-02-28"),
        ("{{scheduled_for-1d:%F %T}}", "2025-03-30 00:30:00"),
        ("{{scheduled_for-3months:%Y-%m}}", "2024-12"),
        ("{{url:scheduled_for+1w:%d/%m}}", "07%2F04"),
        ("{{literal:scheduled_for-1d}}", "{{scheduled_for-1d}}"),
    ],
)
def test_a_shift_counts_in_the_zone_of_the_task(text, value):
    assert (sent(text), warnings(text)) == (value, "")


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("{{scheduled_for-1m:%m}}", "-1mo"),
        ("{{scheduled_for-1M:%m}}", "-1mo"),
        ("{{scheduled_for-1}}", "one unit"),
        ("{{ scheduled_at - 1D:%Y-%m }}", "write {{scheduled_for-1d:%Y-%m}}."),
        ("{{yesterday}}", "write {{planned_for-1d:%Y-%m-%d}}."),
    ],
)
def test_an_unclear_shift_stays_text_with_advice(text, advice):
    assert sent(text) == text
    assert advice in warnings(text)


@pytest.mark.parametrize("unit", shifts.UNITS)
def test_the_migration_keeps_the_text_of_each_unit(unit):
    text = "{{scheduled_for-1UNIT:%Y_%m}} {{literal:url:planned_for+12UNIT}}".replace("UNIT", unit)
    stored = placeholder_texts.escape(text, placeholder_texts.NEW_NAMES["0130"])
    assert (sent(stored), warnings(stored)) == (text, "")


@pytest.mark.parametrize(
    ("body", "breaks"),
    [
        ('{"a": "{{caused_by.result.stdout}}"}', True),
        ('{"a": "\\" {{caused_by.result.name}}"}', True),
        ('{"a": "{{caused_by.error}}"}', True),
        ('{"a": "{{json:caused_by.result.stdout}}"}', False),
        ('{"a": "{{caused_by.state}}", "b": {{caused_by.result}} }', False),
    ],
)
def test_a_result_inside_of_a_json_string_needs_its_encoding(body, breaks):
    assert ("would break the JSON" in warnings(body, "application/json")) == breaks
