"""A channel's name in another spelling gets advice that works."""

from app.tasks.checks.arguments import channel_errors


def test_nobody_is_told_to_set_a_variable_that_is_set():
    assert channel_errors(["ON_CALL", "on-call", "on_call"], ["on_call"]) == [
        "Unknown channel 'ON_CALL'. Write on_call.",
        "Unknown channel 'on-call'. Write on_call.",
    ]


def test_a_name_with_a_hyphen_is_refused_with_the_allowed_characters(client):
    task = {"target": "debug.echo", "schedule": {"type": "now"}, "notify": {"channels": ["on-call"]}}
    assert "lower-case letters, digits and _" in client.post("/api/v1/tasks", json=task).text
