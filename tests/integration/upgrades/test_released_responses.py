"""A generated client can read the responses of later releases."""

import json

import pytest
import releases
from releases import field_types


@pytest.fixture
def document(client):
    return client.get("/api/v1/openapi.json").json


def test_no_field_has_disappeared_or_has_another_type(document):
    released = json.loads((releases.FOLDER / releases.NAMES[-1] / "openapi.json").read_bytes())
    assert field_types.find_breaks(released, document) == []


def test_a_response_has_an_enum_only_if_it_can_never_grow(document):
    days = {repr(day) for day in ("MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN")}
    assert field_types.find_enums(document) == {"weekend[]": days}


def test_responses_name_the_known_values_and_requests_keep_their_enums(document):
    schemas = document["components"]["schemas"]
    assert "Values: `schedule`, `manual`, `backfill`." in schemas["Run"]["properties"]["trigger"]["description"]
    assert "`cron`" in schemas["ScheduleResponse"]["properties"]["type"]["description"]
    assert (schemas["Run"]["additionalProperties"], schemas["Task"]["additionalProperties"]) == (True, False)
    assert schemas["Task"]["properties"]["overlap"]["enum"] == ["allow", "skip", "queue", "cancel"]
    assert schemas["CronSchedule"]["properties"]["on_closed"]["enum"] == ["skip", "next", "previous", None]
