"""The table of schedule types agrees with the parser, and the server's rules compare no type's name."""

import re

import pytest
from support.stores import ROOT

from app.schedules import serialization
from punctual import schedule_types

NAME = f"""["']({"|".join(schedule_types.TYPES)})["']"""
COMPARISON = re.compile(rf"""["']type["'][^:\n]{{0,20}} (==?|!=|<>|in|IN) [({{\[]?{NAME}""")


def test_each_type_that_can_be_parsed_has_a_row():
    assert schedule_types.TYPES.keys() == serialization._SCHEDULE_TYPES.keys()


@pytest.mark.parametrize("name", schedule_types.TYPES)
def test_a_row_agrees_with_the_fields_of_its_type(name):
    row, fields = schedule_types.TYPES[name], serialization._SCHEDULE_TYPES[name].fields
    assert row.has_local_times == ("timezone" in fields) == ("calendar" in fields)
    assert row.has_upstream == ("task" in fields)
    assert row.start_field in {None, *fields}


@pytest.mark.parametrize("schedule", [{}, {"type": "solar"}, {"type": ["manual"]}])
def test_an_invalid_type_is_left_to_the_parser(schedule):
    assert schedule_types.of(schedule).has_timetable


def test_only_the_parser_compares_the_name_of_a_type_in_the_core():
    files = [path for folder in ("app", "beat", "deploy", "workers") for path in (ROOT / folder).rglob("*.py")]
    comparing = [path.name for path in files if COMPARISON.search(path.read_text(encoding="utf-8"))]
    assert comparing == ["serialization.py"], "ask `schedule_types.of(schedule)` for a property"
