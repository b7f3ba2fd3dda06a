"""An obstacle must be known: a call has none if it may succeed."""

from dataclasses import replace
from uuid import uuid4

import pytest

from app.monitoring import offers
from app.obstacles import rules
from punctual.execution import signatures

URL = "https://bank.example.com/{{secret.BANK}}"
MANUAL = {"type": "manual"}
OFFER = offers.Offer(
    targets={"pay": signatures.describe(lambda month: month)[1], "http.request": None, "shell.run": None},
    secrets={"BANK": ["https://bank.example.com"], "EMPTY": ["shell"]},
    secrets_with_values=["BANK"],
    external_targets=["shop.*"],
)
CALL = rules.Call(uuid4(), "payroll", "default", "pay", [], {}, {"type": "cron"}, "punctual", {}, None)


def request(url):
    return {"target": "http.request", "args": [url]}


@pytest.mark.parametrize(
    ("fields", "kinds"),
    [
        ({}, ["arguments"]),
        ({"args": [1]}, []),
        ({"args": [1, 2]}, ["arguments"]),
        ({"schedule": MANUAL}, []),
        ({"schedule": MANUAL, "kwargs": {"year": 1}}, ["arguments"]),
        ({"call_id": "deferred"}, []),
        ({"target": "shop.note"}, []),
        ({"args": ["{{secret.GONE}}"]}, []),
        (request(URL), []),
        (request(URL.replace("bank.", "other.")), ["secret"]),
        (request("https://bank.example.com/{{secret.GONE}}"), ["secret"]),
        (request("https://bank.example.com/{{literal:secret.GONE}}/{{caused_by.result.id}}"), ["placeholder"]),
        (request("https://bank.example.com/{{caused_by.result.id}}") | {"schedule": {"type": "after"}}, []),
        (request("http://[::1]/{{secret.BANK}}"), ["secret", "private_address"]),
        (request("http://localhost/{{task}}"), ["private_address"]),
        (request("http://only-dns-knows/"), []),
        (request("no URL {{secret.BANK}}"), []),
        (request(7), []),
        ({"target": "shell.run", "kwargs": {"argv": ["true"], "env": {"A": "{{secret.EMPTY}}"}}}, ["secret"]),
    ],
)
def test_a_call_has_only_certain_obstacles(fields, kinds):
    assert [each.kind for each in rules.find(CALL._replace(**fields), [OFFER])] == kinds


def test_one_worker_must_have_both_the_target_and_the_secret():
    halves = [replace(OFFER, targets={}), replace(OFFER, secrets_with_values=[])]
    [obstacle] = rules.find(CALL._replace(**request(URL)), halves)
    assert obstacle.message == "The secret BANK has no value on the workers."


def test_a_broken_module_is_only_suspected_if_the_name_of_the_target_does_not_show_it():
    [obstacle] = rules.find(CALL, [offers.Offer(broken_modules={"staff": "staff was not found."})])
    assert obstacle.message == "No worker offers pay in queue default, perhaps because the module staff is broken."


def test_equal_code_has_one_offer_although_the_texts_of_its_defaults_differ():
    first, second = (
        offers.describe_targets([{"name": "pay", "parameters": signatures.describe(lambda month=each: month)[1]}])
        for each in (object(), object())
    )
    assert first == second
