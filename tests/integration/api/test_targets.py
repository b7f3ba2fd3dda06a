"""Targets: how workers announce them, and how the API uses this to check tasks."""

import pytest
from celery import Celery
from kombu import Queue
from sqlalchemy import text

from app import db
from app.monitoring import nodes
from app.tasks.checks import arguments
from workers.attempt.task_class import TargetTask
from workers.node import announcements
from workers.targets import http, shell

URL = "/api/v1/tasks"
HOURLY = {"type": "interval", "every": 3600}
before, after = (Celery(name, set_as_current=False, task_cls=TargetTask) for name in ("before", "after"))


@before.task(name="billing.charge", bind=True, queue="billing", shared=False)
def charge(self, customer: str, amount: float, *, note: str | None = None):
    """Charges a customer.

    Not part of the first paragraph.
    """


@before.task(name="mail.send", queue=Queue("mail"), shared=False)
def send(to, *parts):
    """Sends a letter."""


@after.task(name="billing.charge", autoretry_for=(OSError,), shared=False)
def charge_anew(customer, cents):
    """Charges a customer otherwise."""


@pytest.fixture
def offered(database):
    """Announce these targets as a worker does."""
    announcements.announce_targets([charge, send])


@pytest.fixture
def age(database):
    """Return a function that makes the last announcement of a target look older."""

    def call(name, seconds):
        with db.transaction() as session:
            session.execute(
                text("UPDATE targets SET last_seen_at = now() - make_interval(secs => :seconds) WHERE name = :name"),
                {"name": name, "seconds": seconds},
            )

    return call


def listed(client, name="billing.charge"):
    [found_target] = [target for target in client.get("/api/v1/targets").json["items"] if target["name"] == name]
    return found_target


def refused(answer):
    assert answer.status_code == 422, answer.json
    return answer.json["errors"]


def test_a_worker_announces_the_name_queue_signature_and_documentation(offered, client):
    target = listed(client)
    target.pop("last_seen_at")
    assert target == {  # without `self`, although the task is bound
        "name": "billing.charge",
        "queue": "billing",
        "signature": "(customer: str, amount: float, *, note: str | None = None)",
        "parameters": [
            {"name": "customer", "kind": "positional_or_keyword", "default": None, "annotation": "str"},
            {"name": "amount", "kind": "positional_or_keyword", "default": None, "annotation": "float"},
            {"name": "note", "kind": "keyword_only", "default": "None", "annotation": "str | None"},
        ],
        "documentation": "Charges a customer.",
        "available": True,
    }


def test_changed_targets_are_announced_again(offered, client):
    announcements.announce_targets([charge_anew])
    target = listed(client)
    assert (target["queue"], target["signature"]) == ("default", "(customer, cents)")
    assert [parameter["name"] for parameter in target["parameters"]] == ["customer", "cents"]
    assert target["documentation"] == "Charges a customer otherwise."


def test_a_target_without_workers_is_shown_as_unavailable(offered, client, register, age):
    task = register(target="billing.charge", kwargs={"customer": "c", "amount": 1})
    address = f"{URL}/{task['id']}"
    assert client.get(address).json["target_available"] is True
    age("billing.charge", nodes.TARGET_TTL.total_seconds() + 1)
    assert listed(client)["available"] is False
    assert client.get(address).json["target_available"] is False
    assert listed(client, "debug.echo")["available"] is True
    announcements.announce_targets([charge])
    assert client.get(address).json["target_available"] is True


def test_a_lost_worker_is_noticed_within_a_minute_although_two_announcements_may_be_late():
    assert nodes.TARGET_TTL.total_seconds() <= 60
    assert nodes.TARGET_TTL.total_seconds() >= 3 * announcements.TARGETS_INTERVAL


def test_a_task_can_be_created_while_no_worker_offers_its_known_target(offered, client, age):
    age("billing.charge", 3600)
    body = {"target": "billing.charge", "args": ["c", 1], "schedule": HOURLY}
    assert client.post(URL, json=body).status_code == 201


def test_an_unknown_target_is_rejected(offered, client):
    body = {"target": "billing.refund", "schedule": HOURLY}
    assert refused(client.post(URL, json=body)) == {
        "target": [f"Unknown target 'billing.refund'. {arguments.unknown_target_advice()}"]
    }


MISFITS = [
    (
        [],
        {},
        {
            "kwargs": {
                "customer": ["billing.charge requires this argument."],
                "amount": ["billing.charge requires this argument."],
            }
        },
    ),
    (["c", 1, "x"], {}, {"args": ["billing.charge takes at most 2, but 3 are given."]}),
    (["c", 1], {"customer": "d"}, {"kwargs": {"customer": ["Given twice: args also contain it."]}}),
    (
        ["c"],
        {"ammount": 1},
        {
            "kwargs": {
                "ammount": ["billing.charge has no such argument. Did you mean amount?"],
                "amount": ["billing.charge requires this argument."],
            }
        },
    ),
]


@pytest.mark.parametrize(("args", "kwargs", "message"), MISFITS)
def test_arguments_that_do_not_match_the_signature_are_rejected_by_every_call(
    offered, client, register, args, kwargs, message
):
    fields = {"args": args, "kwargs": kwargs}
    body = {"target": "billing.charge", "schedule": HOURLY}
    assert refused(client.post(URL, json=body | fields)) == message
    valid_body = body | {"args": ["c", 1]}
    assert refused(client.post(f"{URL}/bulk", json={"items": [valid_body, body | fields]})) == {"items": {"1": message}}
    assert client.get(URL).json["items"] == []
    task = register(target="billing.charge", kwargs={"customer": "c", "amount": 1})
    assert refused(client.patch(f"{URL}/{task['id']}", json=fields)) == message
    assert refused(client.post(f"{URL}/{task['id']}/run", json=fields)) == message
    assert client.get(f"{URL}/{task['id']}/runs").json["items"] == []


def test_changed_arguments_are_checked_together_with_the_unchanged_ones(offered, client, register):
    task = register(target="billing.charge", kwargs={"customer": "c", "amount": 1})
    address = f"{URL}/{task['id']}"
    assert refused(client.patch(address, json={"args": ["d"]})) == {
        "kwargs": {"customer": ["Given twice: args also contain it."]}
    }
    assert set(refused(client.patch(address, json={"target": "mail.send"}))["kwargs"]) == {"customer", "amount", "to"}
    arguments = {"target": "mail.send", "kwargs": {"to": "d"}}
    assert client.patch(address, json=arguments).status_code == 200


def test_other_changes_are_accepted_even_if_the_signature_of_the_target_has_changed(offered, client, register):
    task = register(target="billing.charge", args=["c", 1], kwargs={"note": "x"})
    announcements.announce_targets([charge_anew])
    address = f"{URL}/{task['id']}"
    assert client.patch(address, json={"priority": 7}).status_code == 200
    assert client.post(f"{address}/run").status_code == 202
    assert set(refused(client.patch(address, json={"args": ["d", 2]}))["kwargs"]) == {"note"}


def test_arguments_are_not_checked_if_the_signature_is_unknown(database, client):
    with db.transaction() as session:
        session.execute(text("UPDATE targets SET parameters = NULL"))
    body = {"target": "debug.sleep", "kwargs": {"anything": 1}, "schedule": HOURLY}
    assert client.post(URL, json=body).status_code == 201
    assert listed(client, "debug.sleep")["parameters"] is None


@pytest.mark.parametrize(
    ("target", "kwargs", "message"),
    [
        ("http.request", {"url": "example.com/report"}, "must begin with http:// or https://"),
        ("http.request", {"url": "http://localhost:5000/{{task}}"}, "PUNCTUAL_HTTP_ALLOW_PRIVATE"),
        ("http.request", {"url": "https://example.com", "expect": 200}, "must be an array of statuses"),
        ("shell.run", {"argv": "df -h"}, "must be an array of strings"),
    ],
)
def test_values_that_would_fail_each_run_are_rejected_with_the_task(database, client, target, kwargs, message):
    announcements.announce_targets([http.request, shell.run])
    body = {"target": target, "kwargs": kwargs, "schedule": HOURLY}
    [[problem]] = refused(client.post(URL, json=body))["kwargs"].values()
    assert message in problem


def test_an_unusable_value_by_position_is_named(database, client):
    announcements.announce_targets([http.request])
    body = {"target": "http.request", "args": ["example.com"], "schedule": HOURLY}
    assert refused(client.post(URL, json=body)) == {"args": ["url must begin with http:// or https://."]}


def test_valid_values_are_accepted(database, client):
    announcements.announce_targets([http.request, shell.run])
    calls = [
        {"url": "https://example.com/{{scheduled_for:%Y}}", "json": {"a": 1}, "expect": [200], "timeout": 0.5},
        {"argv": ["df", "-h"], "env": {"LANG": "C"}, "cwd": "/"},
    ]
    items = [
        {"target": target, "kwargs": kwargs, "schedule": HOURLY}
        for target, kwargs in zip(("http.request", "shell.run"), calls, strict=True)
    ]
    answer = client.post(f"{URL}/bulk", json={"items": items})
    assert answer.status_code == 201, answer.json


def test_an_older_worker_keeps_a_target_available_without_restoring_its_old_description(client, age):
    announcements.announce_targets([charge_anew])
    age("billing.charge", 600)
    announcements.announce_targets([charge], describes=False)
    assert "cents" in listed(client)["signature"]
    assert listed(client)["available"]


def test_the_advice_for_an_unknown_target_keeps_the_present_modules(client, configure):
    configure(PUNCTUAL_TASK_MODULES="jobs,reports")
    response = client.post("/api/v1/tasks", json={"target": "gone", "schedule": {"type": "now"}})
    assert "PUNCTUAL_TASK_MODULES=jobs,reports,MODULE " in response.text
