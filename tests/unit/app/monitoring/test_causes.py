"""Causes that failed or late runs of several tasks have in common. `test_failure_causes.py` has real errors."""

import pytest

from app.monitoring import causes


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        (
            "503 Server Error: Busy for url: https://billing:hunter2@api.example.com/x",
            "https://api.example.com answers 503",
        ),
        (
            "Server error '503 Busy' for url 'https://billing:p@ss@api.example.com/x'",
            "https://api.example.com answers 503",
        ),
        ("division by zero", None),
    ],
)
def test_a_cause_contains_no_password(message, cause):
    assert causes.failure_cause({"type": "RuntimeError", "message": message}) == cause


@pytest.mark.parametrize(
    ("stage", "served", "cause"),
    [
        ("started", {"default"}, "Queue default is behind"),
        ("started", {"other"}, "Queue default has no worker"),
        ("fired", {"default"}, "Beats were late"),
        ("published", {"default"}, "The broker did not accept messages in time"),
        ("held", {"default"}, None),
    ],
)
def test_late_runs_get_the_cause_of_their_first_late_stage(stage, served, cause):
    found = causes.late_run_cause(stage, "default", served)
    assert (found and found.text) == cause


def test_a_target_that_no_worker_has_is_the_cause_only_if_the_queue_has_workers():
    assert causes.late_run_cause("started", "default", {"default"}, "a.b").text == "No worker has the target a.b"
    assert causes.late_run_cause("started", "default", set(), "a.b").text == "Queue default has no worker"
