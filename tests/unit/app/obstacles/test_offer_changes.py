"""The survey and the reload skip tasks by `changes`. It must agree with the rules, which it does not call."""

import random
from uuid import uuid4

import pytest

from app.monitoring.offers import FITTING, Offer, describe_targets
from app.obstacles import changes, rules
from punctual.execution import signatures

BANK = "https://bank.example.com"
FUNCTIONS = [
    lambda: 0,
    lambda month: month,
    lambda month=1: month,
    lambda month, year=1: (month, year),
    lambda month, year: (month, year),
    lambda **_: 0,
]
SIGNATURES = [describe_targets([{"name": "", "parameters": signatures.describe(each)[1]}])[""] for each in FUNCTIONS]
CHOICES = {
    "targets": [{}, {"http.request": None}, *({"pay": each, "http.request": None} for each in [None, *SIGNATURES])],
    "broken_modules": [{}, {"staff": "staff is broken."}],
    "secrets": [{}, {"BANK": [BANK]}, {"BANK": ["shell"]}, {"BANK": [BANK, "shell"], "CRM": [BANK]}],
    "secrets_with_values": [[], ["BANK"], ["BANK", "CRM"]],
    "allows_private": [False, True],
    "external_targets": [[], ["p*"]],
    "is_complete": [True, False],
    "former_targets": [[], ["pay"]],
}
ARGUMENTS = [
    *(("pay", args, {}) for args in ([], [1], [1, 2])),
    *(("pay", [], {name: 1}) for name in ("month", "year")),
    *(("http.request", [url], {}) for url in (BANK, f"{BANK}/{{{{secret.BANK}}}}", "http://localhost/")),
]
CALLS = [rules.Call(uuid4(), "", "default", *each, {"type": "cron"}, "punctual", {}, None) for each in ARGUMENTS]


def test_a_skipped_task_has_the_same_findings_on_random_deploys():
    choose = random.Random(1).choice
    skipped = 0
    for _ in range(1500):
        before = [Offer(**{name: choose(values) for name, values in CHOICES.items()}) for _ in range(choose([1, 2]))]
        name = choose(list(CHOICES))
        changed = Offer(**vars(before[0]) | {name: choose(CHOICES[name])})
        after = choose([[changed, *before[1:]], [changed, *before], [changed]])
        for call in CALLS:
            old, new = rules.judge(call, before), rules.judge(call, after)
            if not changes.may_differ(call.target, before, after):
                skipped += 1
                assert new in (old, rules.judge(call, before[::-1])), (call, before, after)
            if not old and not changes.may_break(call.target, before, after):
                assert not new, (call, before, after)
    assert skipped > 5000


@pytest.mark.parametrize(
    ("target", "change", "differs", "breaks"),
    [
        ("pay", {"targets": {"pay": SIGNATURES[1], "other": None}}, False, False),
        ("pay", {"secrets": {"BANK": [BANK]}, "broken_modules": {"staff": "broken"}}, False, False),
        ("pay", {"targets": {"pay": SIGNATURES[3]}}, True, False),
        ("pay", {"targets": {"pay": SIGNATURES[4]}}, True, True),
        ("pay", {"targets": {}}, True, True),
        ("other", {"targets": {"other": None}}, True, False),
        ("http.request", {"secrets": {"BANK": [BANK]}, "secrets_with_values": ["BANK"]}, True, False),
        ("http.request", {"files": {"directory": "/srv/v2"}}, False, False),
        ("shell.run", {"files": {"directory": "/srv/v2"}}, True, True),
    ],
)
def test_a_deploy_concerns_only_the_targets_that_it_changes(target, change, differs, breaks):
    before = Offer(targets={"pay": SIGNATURES[1], "http.request": None, "shell.run": None})
    after = Offer(**vars(before) | change)
    assert changes.may_differ(target, [before], [after]) == differs
    assert changes.may_break(target, [before], [after]) == breaks
    assert not changes.may_break(target, [before], [FITTING])
