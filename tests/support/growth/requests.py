"""Measures each route. A route that no `_change_*` or `_submit_*` calls gets a request with an empty body."""

import re
from urllib.parse import urlencode, urlsplit

import pytest
from sqlalchemy import text

from app import db
from bench import growth
from support import app_entries, routes
from support.browsing import FORM, form_values_of, token
from support.callers import KEY
from web.access import auth

API = "/api/v1"

DAILY = {"type": "cron", "expression": "0 9 * * *"}
TASK = {"target": "debug.echo", "schedule": DAILY}

FILTERED = (
    *growth.ADDRESSES,
    *("/?period=1h", "/?period=7d", "/incidents?state=resolved", "/tasks/deleted?search=reminder"),
    *("/tasks?health=cannot_run", "/tasks?due_with=daily-20", "/tasks?search=zz", "/runs?target=debug.sleep"),
    *("/runs?state=running", "/runs?state=waiting", "/runs?cause=crm+cannot+be+resolved"),
    *(f"{API}/tasks?{each}" for each in ("cannot_run=1", "cannot_run=0", "with_last_runs=1")),
    *(f"{prefix}/tasks?queue={queue}" for prefix in ("", API) for queue in ("default", "rare", "no-such-queue")),
    *(f"{API}/tasks/export?{each}" for each in ("state=paused", "label=customer:7", "label=team:7")),
    *(f"{API}/runs?state={each}" for each in ("succeeded", "running", "pending", "cancelled")),
    *(f"{API}/audit?{each}" for each in ("actor=nobody", "action=revoke", "action=delete", "subject=calendar")),
    *("/audit?action=revoke", f"{API}/incidents?open=1", f"{API}/incidents?open=0", f"{API}/ids?prefix=0123abcd"),
    *("/readyz?deep=1", "/readyz?process=1"),
    *("/api/docs/assets/swagger-ui.css", "/bootstrap/static/css/bootstrap.min.css", "/manual/index.md"),
)

MISSING = (
    "{route} cannot be measured: {reason}. Call it with valid arguments in tests/support/growth/requests.py,"
    " or add its arguments to the subject there."
)

OLD_RUN = """
    SELECT task_id, id AS run_id FROM runs WHERE task_name LIKE 'daily-%' AND state = 'failed' AND attempt = 1
    ORDER BY scheduled_for LIMIT 1
"""


class Visitor:
    """Sends requests that must succeed. Each route with its query is a case."""

    def __init__(self, meter, app, key=KEY, title="", url=None):
        self.meter, self.app, self.title = meter, app, title
        self.url = url
        """The address of a receiver."""
        self.client = routes.sign_in(app, key)
        self.form = {"csrf_token": token(self.client.get("/tasks").text)}
        self.called = set()

    def get(self, address, case=None):
        return self.send("GET", address, case=case, writes=False)

    def api(self, method, path, body=None, **options):
        return self.send(method, f"{API}{path}", json=body, **options).get_json(silent=True)

    def submit(self, address, form=None, **options):
        return self.send("POST", address, data=self.form | (form or {}), **options)

    def send(self, method, address, *, case=None, writes=True, **options):
        """`case` replaces the query in the name. `writes` is required because pages redirect after errors too."""
        path, query = urlsplit(address)[2:4]
        rule, _ = self.app.url_map.bind("localhost").match(path, method, return_rule=True)
        if case is None:
            case = f"?{query}" if query else ""
        with self.meter.case(f"{name_of(method, rule)}{case}{self.title}") as call:
            response = self.client.open(address, method=method, buffered=True, **options)
        route = f"{method} {address}{self.title}"
        if response.status_code >= 400:
            reason = f"it has answered {response.status_code}, {response.text[-300:]}"
            pytest.fail(MISSING.format(route=route, reason=reason))
        if writes and not call.has_written:
            pytest.fail(MISSING.format(route=route, reason="it has changed nothing"))
        self.called.add(name_of(method, rule))
        return response


def name_of(method, rule):
    return f"{method} {re.sub(r'<[a-z]+:', '<', rule.rule)}"


def call_every_route(meter, system, app, name, url, provider):
    visitor = Visitor(meter, app, url=url)
    with db.transaction() as session:
        subject = session.execute(text(OLD_RUN)).one()._asdict() | {"name": name}
    system.create(name=name, schedule=DAILY)
    for address in FILTERED:
        visitor.get(address)
    visitor.get(f"{API}/runs?task_id={subject['task_id']}", case="?task_id=…")
    visitor.get(f"{API}/stats?task_id={subject['task_id']}", case="?task_id=…")
    visitor.get(f"{API}/stats?{urlencode({'since': system.clock.at(-30 * 86_400)})}", case="?since=…")
    visitor.get(re.search(r'/calendar/[^"]+\.ics', visitor.get(f"/tasks/{subject['task_id']}").text)[0])
    visitor.get(re.search(r'/ui/[^"?]+', visitor.get("/").text)[0])
    for change in (_change_task, _change_many_tasks, _change_runs, _change_definitions, _change_source):
        change(visitor, system, f"{name}-api")
    for change in (_submit_task, _submit_many_tasks, _submit_runs, _submit_definitions):
        change(visitor, system, f"{name}-page")
    _sign_in_and_out(Visitor(meter, app), visitor.called, provider)
    for method, rule in routes.all_routes(app):
        _call_if_new(visitor, method, rule, subject)
    for title, restrictions in growth.KEYS.items():
        key = system.post("/keys", name=title, role="viewer", **restrictions)["key"]
        restricted = Visitor(meter, app, key, f" with the key of a {title}")
        for address in _lists(app):
            restricted.get(address)


def _call_if_new(visitor, method, rule, subject):
    if name_of(method, rule) in visitor.called and (method != "GET" or not _is_plain(rule, subject)):
        return
    address = routes.address_of(rule, subject)
    if address is None:
        pytest.fail(MISSING.format(route=name_of(method, rule), reason="its arguments are unknown"))
    if method == "GET":
        visitor.get(address)
    elif address.startswith(API):
        visitor.send(method, address, json={})
    else:
        visitor.send(method, address, data=visitor.form)


def _is_plain(rule, subject):
    """Return whether a route that was called with filters is also measured without them."""
    special = {"tasks.export", "ids.index", "docs.asset", "ui.begin_sign_on", "ui.finish_sign_on"}
    return rule.arguments <= subject.keys() and rule.endpoint not in special


def _lists(app):
    """Return the addresses without arguments that a viewer may read."""
    addresses = dict.fromkeys(growth.RESTRICTED)
    for method, rule in routes.all_routes(app):
        if method == "GET" and _is_plain(rule, {}) and rule.endpoint in auth.VIEWER:
            addresses[rule.rule] = None
    return addresses


def _change_task(visitor, system, name):
    visitor.api("POST", "/tasks?dry_run=1", TASK, writes=False)
    task = visitor.api("POST", "/tasks", TASK | {"name": name}, headers={"Idempotency-Key": name})
    path = f"/tasks/{task['id']}"
    visitor.api("PATCH", f"{path}?dry_run=1", {"priority": 1}, writes=False)
    visitor.api("PATCH", path, {"priority": 1})
    visitor.api("POST", f"{path}/restore", {"version": task["version"]})
    for action in ("skip", "unskip"):
        visitor.api("POST", f"{path}/{action}", {"slot": task["next_run_at"]})
    for action in ("pause", "resume", "run"):
        visitor.api("POST", f"{path}/{action}", {})
    visitor.api("POST", f"{path}/backfill", {"since": system.clock.at(-3 * 86_400), "until": system.clock.at(0)})
    visitor.api("DELETE", path)
    visitor.api("PUT", f"/tasks/by-name/{name}", TASK)
    visitor.api("PATCH", f"/tasks/by-name/{name}", {"priority": 1})
    visitor.api("DELETE", f"/tasks/by-name/{name}")
    visitor.api("POST", "/schedules/preview", {"schedule": DAILY}, writes=False)
    visitor.api("POST", "/schedules/days", {"text": "2090-12-24"}, writes=False)


def _change_many_tasks(visitor, _system, name):
    items = [TASK | {"name": f"{name} {number}", "labels": {"batch": name}} for number in range(50)]
    visitor.api("POST", "/tasks/bulk?dry_run=1", {"items": items}, writes=False)
    visitor.api("POST", "/tasks/bulk", {"items": items})
    visitor.api("POST", "/tasks/search", {"name_starts": [name]}, writes=False)
    for action in ("pause", "resume", "delete"):
        visitor.api("POST", f"/tasks/bulk/{action}", {"label": f"batch:{name}"})
    visitor.api("POST", "/tasks/import", {"items": items, "owner": name})
    visitor.api("POST", "/tasks/import?dry_run=1", {"items": items[:9], "owner": name, "prune": True}, writes=False)
    visitor.api("POST", "/tasks/import", {"items": items[:9], "owner": name, "prune": True})


def _failed_run(system, target="debug.fail", **fields):
    task = system.create(target=target, **fields)
    system.beat.fire()
    system.worker.step()
    [run] = system.runs(task)
    if run["state"] != "failed":
        [run] = system.ended(task)
    return run


def _change_runs(visitor, system, _name):
    run = _failed_run(system)
    [incident] = system.get("/incidents", task_id=run["task_id"])["items"]
    visitor.api("POST", f"/incidents/{incident['id']}/dismiss")
    visitor.api("POST", f"/runs/{run['id']}/retry", {})
    visitor.api("POST", f"/runs/{run['id']}/cancel")
    for filters in ({"task_id": _failed_run(system)["task_id"]}, {"since": system.clock.at(-60)}):
        visitor.api("POST", "/runs/bulk/retry", filters | {"skip_repeated": True, "dry_run": True}, writes=False)
        visitor.api("POST", "/runs/bulk/retry", filters)
        visitor.api("POST", "/runs/bulk/cancel", filters)
        _failed_run(system)


def _change_definitions(visitor, system, name):
    visitor.api("PUT", f"/limits/{name}", {"concurrency": 1})
    visitor.api("DELETE", f"/limits/{name}")
    visitor.api("PUT", f"/calendars/{name}", {"weekend": []})
    task = system.create(schedule=DAILY | {"calendar": name})
    visitor.api("PUT", f"/calendars/{name}", {"weekend": ["SUN"]})
    system.call("DELETE", f"/tasks/{task['id']}")
    visitor.api("DELETE", f"/calendars/{name}")
    key = visitor.api("POST", "/keys", {"name": name, "role": "editor", "labels": {"customer": "7"}})
    visitor.api("DELETE", f"/keys/{key['id']}")
    visitor.api("POST", "/notifications/test", {})


def _change_source(visitor, _system, name):
    path, process = f"/sources/{name}", {"process": "beat"}
    entries = [app_entries.entry(f"{name} entry {number}", target="debug.fail") for number in range(5)]
    visitor.api("POST", f"{path}/lease", process)
    visitor.api("POST", f"{path}/sync", process | {"version": None, "entries": entries})
    visitor.api("POST", f"{path}/sync", process | {"version": None, "entries": entries[1:]})
    visitor.api("POST", f"{path}/report", process | {"has_fallback": True})
    visitor.api("POST", f"{path}/release", {})


def _submit_task(visitor, system, name):
    system.advance(1)  # otherwise all earlier entries of the audit log would have the same time
    visitor.submit("/tasks/new", FORM | {"name": name})
    task = system.get(f"/tasks/by-name/{name}")
    path = f"/tasks/{task['id']}"
    for action in ("skip", "unskip"):
        visitor.submit(f"{path}/{action}?{urlencode({'slot': task['next_run_at']})}", case="")
    form = form_values_of(visitor.get(f"{path}/edit").text) | {"description": "edited"}
    visitor.submit(f"{path}/edit", form | {"look": "yes"}, case=" as a preview", writes=False)
    visitor.submit(f"{path}/edit", form | {"save": "yes"})
    for action in ("pause", "resume", "run", "delete", "restore", "delete"):
        visitor.submit(f"{path}/{action}")
    visitor.submit("/tasks/deleted", {"task": task["id"]})
    period = {"since": system.clock.at(-3 * 86_400)[:16], "until": system.clock.at(0)[:16], "confirmed": "3"}
    visitor.submit(f"/tasks/{system.create(schedule=DAILY)['id']}/backfill", period)


def _submit_many_tasks(visitor, system, name):
    system.create_all([TASK | {"labels": {"batch": name}}] * 5)
    for action in ("run", "pause", "resume", "delete"):
        visitor.submit(f"/tasks/selection?action={action}", {"matching": f"/tasks?label=batch:{name}"})
    visitor.submit("/tasks/pause-all", {"note": name})
    for address in ("/", "/tasks"):
        visitor.get(address, case=" during a maintenance")
    visitor.submit(f"/tasks/resume-all?maintenance={name}", case="")


def _submit_runs(visitor, system, _name):
    run = _failed_run(system)
    visitor.submit(f"/tasks/{run['task_id']}/dismiss")
    visitor.submit(f"/runs/{run['id']}/retry")
    visitor.submit(f"/runs/{run['id']}/cancel")
    run = _failed_run(system, target="http.request", kwargs={"url": visitor.url, "method": "GET"})  # answers 501
    [incident] = system.get("/incidents", task_id=run["task_id"])["items"]
    visitor.submit(f"/incidents/dismiss?{urlencode({'cause': incident['cause']})}", case="")
    visitor.submit(f"/runs/retry?task_id={run['task_id']}", case="")
    visitor.submit("/runs/cancel?state=waiting")
    run = system.post(f"/tasks/{system.create(schedule=DAILY)['id']}/run", args=[1])
    visitor.submit(f"/runs/{run['id']}/save-arguments")


def _submit_definitions(visitor, system, name):
    visitor.submit("/limits", {"name": name, "concurrency": "1"})
    visitor.submit(f"/limits/{name}/delete")
    visitor.submit("/new-calendar", {"name": name})
    visitor.submit(f"/calendars/{name}/edit", {"closed": "2090-12-24"})
    visitor.submit(f"/calendars/{name}/delete")
    visitor.submit("/keys", {"name": name, "role": "viewer"})
    visitor.submit(f"/keys/{system.post('/keys', name=name, role='viewer')['id']}/revoke", case="")
    visitor.submit("/notifications/test")


def _sign_in_and_out(visitor, called, provider):
    visitor.called = called
    visitor.submit("/sign-out", writes=False)
    visitor.form = {"csrf_token": token(visitor.get("/sign-in").text)}
    visitor.submit("/sign-in", {"key": KEY}, writes=False)
    callback = urlsplit(provider.authorize(visitor.get("/sign-in/oidc").location))
    visitor.get(f"{callback.path}?{callback.query}", case="")
