"""`search=` finds tasks by words in any order, and never by values that may be secret."""

import pytest


@pytest.mark.parametrize(
    ("query", "is_found"),
    [
        ("search=PAYOUTS billing", True),
        ("search=sellers team:money", True),
        ("search=bank.example http.request", True),
        ("search=billing refunds", False),
        ("search=hunter2", False),
        ("search=https://", False),
        ("search=%25", False),
        ("q=payouts billing", False),
    ],
)
def test_a_search(client, register, query, is_found):
    call = {"target": "http.request", "kwargs": {"url": "https://bank.example/hunter2?token=hunter2"}}
    register(name="billing: payouts", description="Pays the sellers.", labels={"team": "money"}, **call)
    register(name="other")
    names = [task["name"] for task in client.get(f"/api/v1/tasks?{query}").json["items"]]
    assert names == ["billing: payouts"] * is_found
