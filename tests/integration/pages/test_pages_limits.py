"""The page of limits, and where other pages show them."""

from datetime import timedelta

import pytest
from sqlalchemy import update
from support.browsing import form_values_of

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
    assert "Concurrent runs: " in answer.text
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


def stored(client):
    return [(each["concurrency"], each["per_second"]) for each in client.get("/api/v1/limits").json["items"]]


def test_the_form_reads_numbers_as_people_type_them(client, send):
    assert send("/limits", name=" crm ", concurrency="01", per_second=".5").status_code == 303
    assert stored(client) == [(1, 0.5)]


@pytest.mark.parametrize("numbers", [{}, {"per_second": "nan"}, {"per_second": "inf"}, {"concurrency": "1.5"}])
def test_a_limit_without_a_valid_number_is_refused(client, send, numbers):
    assert send("/limits", name="crm", **numbers).status_code == 422
    assert stored(client) == []


def test_a_new_limit_overwrites_no_other_and_a_second_click_is_harmless(browser, client):
    form = form_values_of(browser.get("/limits").text) | {"name": "crm", "per_second": "2"}
    assert [browser.post("/limits", data=form).status_code for _ in range(2)] == [303, 303]
    answer = browser.post("/limits", data=form | {"once": "another", "concurrency": "7", "per_second": ""})
    assert "Limit crm already exists" in answer.text
    assert 'value="7"' in answer.text
    assert stored(client) == [(None, 2)]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_form_notices_a_concurrent_change(browser, client, is_deleted):
    client.put("/api/v1/limits/crm", json={"concurrency": 5, "per_second": 0.00001})
    form = form_values_of(browser.get("/limits?name=crm").text) | {"concurrency": "6"}
    if is_deleted:
        client.delete("/api/v1/limits/crm")
    else:
        client.put("/api/v1/limits/crm", json={"concurrency": 7, "per_second": 9})
    answer = browser.post("/limits", data=form)
    assert answer.status_code == (409 if is_deleted else 412)
    assert ("deleted" if is_deleted else "changed") + " this limit" in answer.text
    assert stored(client) == ([] if is_deleted else [(7, 9)])
    assert browser.post("/limits", data=form_values_of(answer.text)).status_code == 303
    assert stored(client) == [(6, 0.00001 if is_deleted else 9)]


def test_an_edit_keeps_a_concurrent_change_of_the_other_number(browser, client):
    client.put("/api/v1/limits/crm", json={"concurrency": 5, "per_second": 2})
    form = form_values_of(browser.get("/limits?name=crm").text) | {"concurrency": "6", "per_second": "2"}
    client.put("/api/v1/limits/crm", json={"concurrency": 5, "per_second": 9})
    assert browser.post("/limits", data=form).status_code == 303
    assert stored(client) == [(6, 9)]


def test_deleting_a_limit_names_its_tasks_and_keys(browser, client, register, viewer):
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    register(name="sync-contacts", limit="crm")
    register(name="unrelated")
    client.post("/api/v1/keys", json={"name": "sales-app", "role": "editor", "limit": "crm"})
    assert 'name="delete" value="crm"' in browser.get("/limits").text
    page = browser.get("/limits?delete=crm").text
    assert ("sync-contacts" in page, "sales-app" in page, "unrelated" in page) == (True, True, False)
    assert "sales-app" not in viewer.get("/limits?delete=crm").text


def test_the_page_of_a_task_marks_its_deleted_limit(browser, client, register):
    client.put("/api/v1/limits/crm", json={"concurrency": 1})
    page = f"/tasks/{register(limit='crm')['id']}"
    assert "(deleted)" not in browser.get(page).text
    client.delete("/api/v1/limits/crm")
    assert "limit crm (deleted)" in browser.get(page).text
