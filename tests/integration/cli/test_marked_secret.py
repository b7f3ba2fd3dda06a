"""One marked secret passes through the commands and pages that compare or report tasks."""

import json
import re

import pytest
from support import terminals
from support.callers import KEY

pytestmark = pytest.mark.slow

SECRET = "hush4711"
"""It is short, so that no table cuts or wraps it."""

PAYROLL = {
    "name": "payroll",
    "target": "shop.pay",
    "args": [{"password": SECRET, "path": "/first"}],
    "kwargs": {"token": SECRET, "path": "/first", "body": json.dumps({"api_key": SECRET})},
    "message_headers": {"X-Token": SECRET, "path": "/first"},
}
REQUEST = {
    "name": "request",
    "target": "http.request",
    "kwargs": {"url": "https://example.com/first", "headers": {"Authorization": f"Bearer {SECRET}"}},
}
REPORTS = (
    "tasks versions payroll",
    "tasks versions request",
    "tasks pause --label owner:pay --dry-run",
    "tasks delete --label owner:pay --dry-run",
    "runs list",
    "audit list",
    "incidents",
)
WHOLE_TASKS = ("tasks list", "tasks show payroll", "tasks show request", "tasks pause payroll", "tasks resume payroll")
"""These print the stored definition, which editors may read."""

EDITING_PAGES = {"/tasks/<uuid:task_id>", "/tasks/<uuid:task_id>/edit", "/runs/<uuid:run_id>"}
"""These let an editor reveal or change the arguments."""


@pytest.fixture
def printed(punctual, url, monkeypatch):
    """Return a function that returns the outputs of a command in a pipe, as JSON and on a terminal."""

    def call(command, key=KEY, code=0):
        words = command.split()
        piped = punctual(*words, code=code, PUNCTUAL_KEY=key).output
        as_json = punctual(*words, "--json", code=code, PUNCTUAL_KEY=key).output
        monkeypatch.setenv("PUNCTUAL_URL", url)
        monkeypatch.setenv("PUNCTUAL_KEY", key)
        terminal_code, on_terminal = terminals.call(words, columns=500)
        assert terminal_code == code, on_terminal
        return {command: piped, f"{command} --json": as_json, f"{command} on a terminal": on_terminal}

    return call


def read_pages(app, admin, operator, **ids):
    """Return each page whose address needs only these IDs, so that a new page is checked too."""
    pages = {}
    for rule in app.url_map.iter_rules():
        if rule.endpoint.startswith("ui.") and "GET" in rule.methods and rule.arguments <= ids.keys():
            address = re.sub(r"<\w+:(\w+)>", r"{\1}", rule.rule).format(**ids)
            browser = operator if rule.rule in EDITING_PAGES else admin
            answer = browser.get(address)
            assert answer.status_code < 500, address
            pages[address] = answer.text
    return pages


def test_no_comparison_or_report_shows_a_secret_that_the_export_masks(
    *, app, client, browser, visitor, register, punctual, printed, make_key, configure, tmp_path, monkeypatch, caplog
):
    configure(PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")
    monkeypatch.chdir(tmp_path)
    tasks = [register(**PAYROLL), register(**REQUEST)]
    shown = {"export": punctual("export").output, "export --yaml": punctual("export", "--yaml").output}
    as_yaml = punctual("export", "--yaml").stdout
    (tmp_path / "pay.jsonl").write_text(shown["export"].replace("/first", "/second"))
    (tmp_path / "pay.yaml").write_text(as_yaml.replace("/first", "/third"))
    (tmp_path / "wrong.yaml").write_text(as_yaml.replace("http.request", "no.such"))

    shown |= printed("import pay.jsonl --dry-run")
    shown |= printed("import pay.jsonl")
    shown |= printed("apply wrong.yaml --owner pay --adopt", code=1)
    shown |= printed("apply pay.yaml --owner pay --adopt --check", code=3)
    shown |= printed("apply pay.yaml --owner pay --adopt --dry-run")
    shown |= printed("apply pay.yaml --owner pay --adopt")
    shown["tasks change"] = punctual("tasks", "change", "payroll", "--priority", "1", "--dry-run").output
    operators_browser = visitor("operator")
    for task in tasks:
        run = client.post(f"/api/v1/tasks/{task['id']}/run").json
        shown |= printed(f"runs show {run['id']}")
        shown |= read_pages(app, browser, operators_browser, task_id=task["id"], run_id=run["id"])
    for command in REPORTS:
        shown |= printed(command)
    operator = make_key("operator", name="deploy")["key"]
    for command in WHOLE_TASKS:
        shown |= printed(command, key=operator)
    shown["the log"] = caplog.text

    assert [place for place, text in shown.items() if SECRET in text] == []
    for place in ("apply pay.yaml --owner pay --adopt --check", f"/tasks/{tasks[0]['id']}/changes"):
        assert "/third" in shown[place]
    assert client.get(f"/api/v1/tasks/{tasks[0]['id']}").json["kwargs"] == PAYROLL["kwargs"] | {"path": "/third"}


@pytest.mark.parametrize(
    "fields",
    [
        {"kwargs": {"token": SECRET}},
        {"kwargs": {"url": f"https://user:{SECRET}@example.com/?token={SECRET}"}},
        {"notify": {"webhook": f"https://example.com/{SECRET}"}},
    ],
    ids=["argument", "url", "webhook"],
)
def test_an_import_reports_a_replaced_secret_without_either_value(register, ask, fields):
    task = {"name": "pay", "target": "debug.echo", "schedule": {"type": "manual"}} | fields
    register(**task)
    result = ask("import", "-", stdin=json.dumps(task).replace(SECRET, f"{SECRET}new"))
    assert result["updated"][0]["fields"].keys() == fields.keys()
    assert SECRET not in json.dumps(result)
