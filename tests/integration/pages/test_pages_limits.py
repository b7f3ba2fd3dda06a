"""The page of limits, and where other pages show them."""

from datetime import timedelta

from sqlalchemy import update

from app import db
from app.models import Run


def test_a_limit_is_created_and_deleted_on_its_page(browser, client, send):
    assert send("/limits", name="crm", concurrency="20", per_second="").status_code == 303
    [limit] = client.get("/api/v1/limits").json["items"]
    assert (limit["name"], limit["concurrency"], limit["per_second"]) == ("crm", 20, None)
    assert 'value="20"' not in browser.get("/limits").text
    assert 'value="20"' in browser.get("/limits?name=crm").text
    assert send("/limits/crm/delete").status_code == 303
    assert client.get("/api/v1/limits").json["items"] == []


def test_an_invalid_limit_form_keeps_its_input(send):
    answer = send("/limits", name="crm", concurrency="0", per_second="2")
    assert answer.status_code == 422
    assert "concurrency: " in answer.text
    assert 'value="crm"' in answer.text


def test_pages_show_a_run_that_waits_for_its_limit(browser, client, register):
    client.put("/api/v1/limits/crm", json={"concurrency": 1, "per_second": None})
    run = client.post(f"/api/v1/tasks/{register(limit='crm')['id']}/run").json
    assert "waits for limit crm" in browser.get(f"/runs/{run['id']}").text
    assert "waits for limit crm" in browser.get("/runs?state=waiting").text
    assert "Limit crm" not in browser.get("/").text
    with db.transaction() as session:
        session.execute(update(Run).values(fired_at=Run.fired_at - timedelta(minutes=11)))
    assert "Limit crm" in browser.get("/").text
