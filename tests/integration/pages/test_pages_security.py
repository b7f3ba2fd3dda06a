"""What holds for all pages: roles, tokens, escaping, headers, errors."""

import base64
import gzip
import json
import re
from uuid import UUID

import pytest
from support.browsing import FOR_SOME, FORM, HOSTILE, KEY, KNOWN, PAGES, Tags, fail_all, record, token

from app import clock, db, queries
from app.enums import IncidentKind, Role
from app.monitoring import incidents
from web.access import auth


def test_forms_without_a_csrf_token_are_rejected(app, browser, task):
    routes = {
        rule.rule for rule in app.url_map.iter_rules() if rule.endpoint.startswith("ui.") and "POST" in rule.methods
    }
    assert len(routes) >= 12
    for rule in routes:
        address = re.sub(r"<uuid:\w+>", task["id"], rule)
        answer = browser.post(address, data={"key": KEY, "action": "delete", "task": task["id"]})
        assert answer.status_code == 400, rule
        assert "form" in answer.text
    with db.transaction() as session:
        assert queries.task(session, UUID(task["id"])).version == 1


def test_a_viewer_sees_no_actions_and_cannot_send_them(app, viewer, send, task, run):
    for address in (*PAGES, f"/tasks/{task['id']}", f"/runs/{run['id']}"):
        if address not in FOR_SOME:
            tags = Tags(viewer.get(address).text).found
            sent = {attrs.get("action") for tag, attrs in tags if tag == "form" and attrs.get("method") == "post"}
            assert sent | {attrs["formaction"] for _, attrs in tags if "formaction" in attrs} <= {
                "/sign-out",
                "/tasks/selection",
            }, address
    page = viewer.get("/tasks").text
    routes = {
        rule.rule for rule in app.url_map.iter_rules() if rule.endpoint.startswith("ui.") and "POST" in rule.methods
    }
    for rule in routes - {"/sign-in", "/sign-out"}:
        address = rule.replace("<uuid:task_id>", task["id"]).replace("<uuid:run_id>", run["id"])
        address = address.replace("<string:key_id>", "any")
        answer = viewer.post(address, data={"csrf_token": token(page), "action": "pause", "task": task["id"]})
        assert answer.status_code == 403, rule
        assert "requires the role" in answer.text
    for address in FOR_SOME:
        assert viewer.get(address).status_code == 403
        assert f'href="{address}"' not in viewer.get("/").text


def test_pages_load_only_our_own_files(browser, task, run):
    for address in (*PAGES, f"/tasks/{task['id']}", f"/tasks/{task['id']}/edit", f"/runs/{run['id']}", "/sign-in"):
        answer = browser.get(address)
        assert answer.status_code == 200, address
        policy = answer.headers["Content-Security-Policy"]
        assert "unsafe" not in policy
        assert {"default-src 'none'", "script-src 'self'", "frame-ancestors 'none'"} <= set(policy.split("; "))
        assert answer.headers["X-Content-Type-Options"] == "nosniff"
        assert answer.headers["Referrer-Policy"] == "same-origin"
        for tag, attrs in Tags(answer.text).found:
            assert "style" not in attrs, (address, tag)
            assert not [name for name in attrs if name.startswith("on")], (address, tag)
            assert tag != "style", address
            assert tag != "script" or attrs["src"].startswith("/ui/"), address
            for name in ("src", "href", "action"):
                value = attrs.get(name) or ""
                # links to calendars and to Flower are whole addresses, and load nothing
                assert not value.startswith(("http:", "//")) or (tag == "a" and value.startswith("http://localhost"))


def test_text_from_users_is_escaped_on_every_page(client, browser, register):
    task = register(
        name=HOSTILE, description=HOSTILE, labels={"</td>": HOSTILE}, kwargs={HOSTILE: HOSTILE}, target="debug.echo"
    )
    client.post(f"/api/v1/tasks/{task['id']}/pause", json={"note": HOSTILE})
    run = client.post(f"/api/v1/tasks/{task['id']}/run", json={"kwargs": {"x": HOSTILE}}).json
    error = {"type": HOSTILE, "message": HOSTILE, "traceback": HOSTILE}
    fail_all(error=error, result={"x": HOSTILE}, worker=HOSTILE)
    with db.transaction() as session:
        problem = incidents.Problem(task_id=task["id"], run_id=run["id"], slot=db.now(session), note=HOSTILE)
        incidents.report(session, IncidentKind.PAUSED, [problem])
    for address in (
        "/",
        "/tasks",
        "/runs",
        "/cluster",
        f"/tasks/{task['id']}",
        f"/tasks/{task['id']}/edit",
        f"/tasks/{task['id']}/pipeline",
        f"/tasks/new?like={task['id']}",
        f"/runs/{run['id']}",
        f"/tasks?q={HOSTILE}&label=a:{HOSTILE}",
        f"/runs?since={HOSTILE}&target={HOSTILE}",
    ):
        answer = browser.get(address)
        assert answer.status_code == 200, address
        tags = Tags(answer.text).found
        assert [tag for tag, _ in tags].count("script") == 2 + ("task-form.js" in answer.text), address
        # what breaks out of an attribute becomes one
        assert {name for _, attrs in tags for name in attrs} <= KNOWN, address


def test_an_unchanged_part_of_a_page_is_not_sent_again(browser, task):
    page = browser.get(f"/tasks/{task['id']}").text
    part = browser.get(f"/tasks/{task['id']}", headers={"X-Part": "live"})
    assert part.text.strip() in page
    assert "<html" not in part.text
    repeated = browser.get(f"/tasks/{task['id']}", headers={"X-Part": "live", "If-None-Match": part.headers["ETag"]})
    assert (repeated.status_code, repeated.data) == (304, b"")


def test_pages_and_styles_are_compressed(browser, task):
    for address in ("/tasks", "/ui/punctual.css"):
        uncompressed = browser.get(address, headers={"X-Part": "live"}, buffered=True)
        gzip_headers = {"X-Part": "live", "Accept-Encoding": "gzip"}
        compressed = browser.get(address, headers=gzip_headers, buffered=True)
        assert (compressed.headers["Content-Encoding"], compressed.content_length) == ("gzip", len(compressed.data))
        assert len(compressed.data) < len(uncompressed.data) / 2
        assert gzip.decompress(compressed.data) == uncompressed.data
        unchanged = gzip_headers | {"If-None-Match": compressed.headers["ETag"]}
        repeated = browser.get(address, headers=unchanged, buffered=True)
        assert (repeated.status_code, repeated.data) == (304, b"")


def test_pages_with_buttons_are_not_sent_again_if_unchanged(client, browser, task, run, monkeypatch):
    fail_all(error={"type": "E", "message": "", "traceback": None})
    now = clock.now()
    monkeypatch.setattr(clock, "now", lambda: now)  # the links to the periods of `/runs` change every minute
    for address in ("/tasks", "/runs", f"/runs/{run['id']}"):
        first = browser.get(address, headers={"X-Part": "live"})
        assert "formaction" in first.text or address == "/runs"
        assert "csrf" not in first.text
        repeated = browser.get(address, headers={"X-Part": "live", "If-None-Match": first.headers["ETag"]})
        assert repeated.status_code == 304, address


def test_error_pages_have_the_same_security_headers(browser):
    for answer in (
        browser.get("/nothing", headers={"Accept": "text/html"}),
        browser.delete("/tasks", headers={"Accept": "text/html"}),
        browser.get(f"/tasks/{UUID(int=1)}"),
    ):
        assert answer.status_code in {404, 405}
        assert "frame-ancestors 'none'" in answer.headers["Content-Security-Policy"]
        assert answer.headers["Cache-Control"] == "no-cache, private"


@pytest.mark.slow
@pytest.mark.parametrize("address", ["/", "/tasks", "/runs", "/cluster", "/forecast"])
def test_the_number_of_queries_does_not_grow_with_the_rows(browser, register, statements, address):
    def count():
        with statements() as executed:
            assert browser.get(address).status_code == 200
        return len(executed)

    register()
    count_before = count()
    for number in range(30):
        task = register(name=f"task-{number}")
        with db.transaction() as session:
            record(session, db.now(session), UUID(task["id"]), 3)
    assert count() == count_before
    assert count_before < 25


NUL = base64.urlsafe_b64encode(json.dumps(["\0", str(UUID(int=0))]).encode()).decode().rstrip("=")
"""A cursor that no page gave: behind a name that no task can have."""


@pytest.mark.parametrize(
    "address",
    [
        "/tasks?q=%00",
        "/runs?target=%00",
        "/tasks?after=x",
        "/tasks/new?like=%00",
        "/tasks/new?target=%00",
        "/incidents?cause=%00",
        "/incidents?after=x",
        "/keys?after=%00",
        f"/tasks?order=name&after={NUL}",
        "/tasks?order=x&state=y&label=z",
        "/runs?task_id=x&state=y&until=z",
    ],
)
def test_a_malformed_address_returns_an_error_page(browser, address):
    assert browser.get(address).status_code in {200, 404, 422}
    assert browser.get(address, headers={"X-Part": "content"}).status_code in {200, 404, 422}


def test_a_form_for_a_name_with_nul_is_not_found(send):
    for address in ("/limits/a%00/delete", "/keys/a%00/revoke"):
        assert send(address).status_code == 404


def test_a_form_that_is_too_large_is_rejected(send):
    assert send("/tasks/new", **FORM, description="x" * 300_000).status_code == 413


def test_the_page_of_an_unknown_address_has_the_menu(browser):
    assert "Audit log" in browser.get("/nothing", headers={"Accept": "text/html"}).text


def test_unknown_addresses_and_outages_return_error_pages(browser, no_database, caplog):
    missing = browser.get("/nothing", headers={"Accept": "text/html"})
    assert (missing.status_code, missing.content_type) == (404, "text/html; charset=utf-8")
    answer = browser.get("/tasks")
    assert answer.status_code == 503
    assert "Service temporarily unavailable" in answer.text
    assert answer.headers["Retry-After"]
    assert "GET /tasks returns status 503" in caplog.text


def test_pages_show_a_restricted_key_only_its_tasks(visitor, register, client):
    register(name="mine-alone", labels={"team": "billing"})
    hidden = register(name="not-for-you")
    run = client.post(f"/api/v1/tasks/{hidden['id']}/run").json
    guest = visitor("editor", labels={"team": "billing"})
    for address in ("/", "/tasks", "/runs", "/cluster"):
        assert "not-for-you" not in guest.get(address).text, address
    assert "mine-alone" in guest.get("/tasks").text
    assert guest.get(f"/tasks/{hidden['id']}").status_code == 404
    assert guest.get(f"/runs/{run['id']}").status_code == 404


@pytest.mark.slow
@pytest.mark.parametrize("role", [*Role])
def test_each_page_and_form_enforces_its_role(app, visitor, task, run, role):
    guest = visitor(role)
    rules = [rule for rule in app.url_map.iter_rules() if auth.RULES.get(rule.endpoint) and rule.endpoint[:3] == "ui."]
    for rule in sorted(
        rules, key=lambda rule: (rule.endpoint == "ui.sign_out", rule.endpoint == "ui.delete_task", rule.rule)
    ):
        address = rule.rule.replace("<uuid:task_id>", task["id"]).replace("<uuid:run_id>", run["id"])
        address = address.replace("<string:key_id>", "any")
        if "POST" in rule.methods:
            form = {"csrf_token": token(guest.get("/tasks").text), "action": "pause", "task": task["id"]}
            status = guest.post(address, data=form).status_code
        else:
            status = guest.get(address).status_code
        allowed = role.includes(auth.RULES[rule.endpoint])
        assert (status == 403) is not allowed, (rule.rule, status)
        assert status != 500


def test_pages_show_secrets_in_arguments_to_editors_only(client, register, visitor):
    task = register(kwargs={"headers": {"X-Api-Key": "s3cr3t"}})
    run = client.post(f"/api/v1/tasks/{task['id']}/run").json
    for role in ("viewer", "operator", "editor"):
        browser = visitor(role)
        for address in (f"/tasks/{task['id']}", f"/runs/{run['id']}"):
            page = browser.get(address).text
            assert "X-Api-Key" in page
            assert ("s3cr3t" in page) == (role == "editor"), (address, role)


def test_links_repeat_no_parameter_that_would_change_their_address(browser, run):
    query = f"endpoint=x&_external=1&_scheme=javascript&_anchor=x&run_id={run['id']}"
    for address in ("/", "/tasks", "/runs?state=failed", f"/runs/{run['id']}"):
        answer = browser.get(f"{address}{'&' if '?' in address else '?'}{query}")
        assert answer.status_code == 200, address
        assert "javascript:" not in answer.text
