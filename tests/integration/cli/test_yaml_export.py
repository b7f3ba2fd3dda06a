"""From the form into git: `export --yaml` and `apply --adopt`."""

import json
import random
from uuid import UUID

import pytest
import yaml
from sqlalchemy import update

from app import db
from app.enums import TaskState
from app.models import SourceEntry, Task
from app.tasks.timing import manual
from web.ui.fields import inputs

API = "/api/v1"
DAILY = {"type": "cron", "expression": "0 9 * * *"}
ADOPT = ("--owner", "pay", "--adopt")

TEXTS = [
    *("no", "on", "2027", "007", "1.10", "1e3", "17:30", "2030-01-01", "null", "~", "<<", "=", "-", "- a", "a: b"),
    *("a #b", "*x", "&x", "!x", "@x", "%x", "'", '"', "{a}", "[a", "\\n", "---", "...", "? a", "отчёт 😀", "a" * 150),
    *("a\N{NO-BREAK SPACE}b", "a\u202eb", "a\tb", "\ufeffa"),
]
LONG_TEXTS = [*TEXTS, "a\nb", " a\n  b\n", "a\n\n", "\n", "a \n# b\n---\n", "a\x85b\u2028", "a\r\nb", "\n\n a", "a\n "]


@pytest.fixture
def create(client):
    def create_(name, schedule=DAILY, **fields):
        answer = client.post(f"{API}/tasks", json={"name": name, "target": "debug.echo", "schedule": schedule} | fields)
        assert answer.status_code == 201, answer.json
        return answer.json

    return create_


@pytest.fixture
def file(tmp_path):
    return tmp_path / "tasks.yaml"


@pytest.fixture
def apply(punctual, file):
    def apply_(entries, *words, **options):
        if entries is not None:
            file.write_text(json.dumps([{"target": "debug.echo", "schedule": DAILY} | each for each in entries]))
        return punctual("apply", str(file), *words, **options)

    return apply_


def stored(client, name):
    return client.get(f"{API}/tasks/by-name/{name}").json


def any_json(rng, depth=2):
    if depth and rng.random() < 0.5:
        values = [any_json(rng, depth - 1) for _ in range(rng.randrange(3))]
        return rng.choice([values, {rng.choice(LONG_TEXTS): value for value in values}])
    return rng.choice([None, True, False, 0, 1, -7, 2**70, 1.5, 1e-7, "", *rng.sample(LONG_TEXTS, 10)])


def filled_form(rng, name, earlier_names):
    """Return the fields of a form in which some have random valid values."""
    kind = rng.choice([*inputs.KINDS] if earlier_names else ["cron"])
    durations = ["1", "5", "90", "300", "600", "1.5", "3599"]
    optional = {
        "description": LONG_TEXTS,
        "labels": [f"{rng.choice(['no', '1', 'team'])}: {rng.choice(TEXTS)}"],
        "timezone": ["Europe/Berlin", "America/Sao_Paulo"],
        "also": ["0 10 * * SAT\n*/5 1 * * *"],
        "calendar": ["no", "2027"],
        "on_closed": list(inputs.ON_CLOSED),
        "anchor": ["2030-01-01 08:00"],
        "outcome": list(inputs.OUTCOMES),
        "starts_at": [] if kind == "now" else ["2080-01-01 08:00"],
        "ends_at": ["2095-01-01"],
        "max_runs": ["1", "20"],
        "jitter": [] if kind == "after" else ["1", "30"],
        "queue": ["no", "1.10"],
        "priority": ["0", "9"],
        "limit": ["on", "007"],
        "overlap": ["allow", "queue", "cancel"],
        "catchup_policy": ["all"],
        "catchup_window": ["0", "86400", *durations],
        **dict.fromkeys(["timeout", "expires", "backoff", "backoff_max", "notify_remind_after"], durations),
        **{name: ["1", "3"] for name in ("max_attempts", "pause_after_failures", "notify_after_failures")},
        "max_lost": ["0", "2"],
        "backoff_jitter": ["y"],
        "notify_on": [list(inputs.INCIDENT_KINDS)[:1]],
        "notify_webhook": ["https://example.com/hook?a=1"],
    }
    if kind == "manual":
        optional |= {name: [] for name in manual.SLOT_FIELDS}
    calls = [
        {"target": "debug.echo", "args": json.dumps([any_json(rng)]), "kwargs": json.dumps({"a": any_json(rng)})},
        {"what": "url", "url": "https://example.com/?a=b#c", "method": "POST", "headers": "X-Flag: no"}
        | {"body_format": "text", "body": rng.choice(LONG_TEXTS)},
    ]
    form = {
        "name": name,
        "kind": kind,
        "timezone": "UTC",
        "days": ["MON"],
        "predecessor": rng.choice([*earlier_names] or [""]),
    }
    form |= {"at": "2090-01-01 08:00", "starts": "2030-01-01 08:00", "every": rng.choice(["1", "1.5", "36"])}
    form |= {name: rng.choice(values) for name, values in optional.items() if values and rng.random() < 0.35}
    if "calendar" not in form:  # the form refuses a choice that it could not store
        form.pop("on_closed", None)
    return form | rng.choice(calls) | {"save": "yes"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_any_task_of_the_form_returns_equal(punctual, ask, client, send, file, seed):
    rng = random.Random(seed)
    client.put(f"{API}/calendars/no", json={"weekend": [], "closed": ["2030-12-24"]})
    client.put(f"{API}/calendars/2027", json={"weekend": ["FRI"], "open": ["2030-01-04"]})
    client.put(f"{API}/limits/on", json={"concurrency": 2})
    client.put(f"{API}/limits/007", json={"per_second": 0.5})
    names = []
    for name in rng.sample(TEXTS, len(TEXTS)):
        form = filled_form(rng, name, names)
        assert send("/tasks/new", **form).status_code == 303, form
        names.append(name)

    def everything():
        lines = [json.loads(line) for line in punctual("export", "--complete").stdout.split("\n")[:-1]]
        for line in lines:
            line.pop("origin", None), line.pop("run_count", None), line.get("labels", {}).pop("owner", None)
        return json.dumps(lines, sort_keys=True, indent=1)  # as text, because 1 equals True

    before = everything()
    punctual("export", "--yaml", "--output", str(file))
    adopted = ask("apply", str(file), *ADOPT)["updated"]
    assert [list(task["fields"]) for task in adopted] == [["labels"]] * len(names)
    assert everything() == before

    punctual("tasks", "delete", "--label", "owner:pay", "--yes")
    for path in ("calendars/no", "calendars/2027", "limits/on", "limits/007"):
        assert client.delete(f"{API}/{path}").status_code == 204
    assert "--complete" in punctual("apply", str(file), "--owner", "pay", code=1).stderr
    file.write_text(file.read_text().replace("https://example.com/***", "https://example.com/hook?a=1"))
    assert sorted(ask("apply", str(file), "--owner", "pay")["created"]) == sorted(names)
    assert everything() == before


def test_the_file_is_short_and_has_what_its_tasks_need(punctual, client, create):
    for name in ("office", "unused"):
        client.put(f"{API}/calendars/{name}", json={"closed": ["2030-12-24"]})
        client.put(f"{API}/limits/{name}", json={"concurrency": 2})
    create("extract", DAILY | {"calendar": "office"}, description="Reads the orders.\nSee the runbook.")
    create("copy", {"type": "after", "task": "extract"}, labels={"team": "pay"}, limit="office", timeout=5400)
    create("theirs", labels={"owner": "crm"})
    create("mail", {"type": "after", "task": "theirs"}, labels={"team": "pay"}, retry={"max_attempts": 3})
    create("a call", labels={"team": "pay", "source": "apply_async"})
    result = punctual("export", "--yaml", "--label", "team:pay")
    assert result.stdout == EXPECTED
    assert result.stderr.splitlines() == [
        "not exported: a call: It is a deferred call of an app.",
        "note: extract is included, because copy follows it",
        "note: theirs is not included, and must exist, because mail follows it",
    ]
    assert punctual("export", "--yaml", "--label", "team:none").stdout == "[]\n"


EXPECTED = """\
- kind: calendar
  name: office
  closed: ['2030-12-24']

- kind: limit
  name: office
  concurrency: 2

- name: mail
  labels:
    team: pay
  target: debug.echo
  schedule:
    type: after
    task: theirs
  retry:
    max_attempts: 3

- name: extract
  description: |-
    Reads the orders.
    See the runbook.
  target: debug.echo
  schedule:
    type: cron
    expression: 0 9 * * *
    calendar: office

- name: copy
  labels:
    team: pay
  target: debug.echo
  schedule:
    type: after
    task: extract
  timeout: 1h30m
  limit: office
"""


def test_secrets_stay_masked_are_named_and_survive_the_adoption(punctual, create, apply, file):
    kwargs = {"headers": {"Authorization": "hunter-two"}, "body": '{"token": "hunter-two"}', "url": "a://b?api_key=c"}
    task = create("sync", kwargs=kwargs)
    notes = punctual("export", "--yaml", "--output", str(file)).stderr
    assert "hunter-two" not in file.read_text() + notes
    assert file.read_text().startswith("# Masked: kwargs.url, kwargs.body, kwargs.headers.Authorization. ")
    assert "sync: masked: kwargs.url, kwargs.body, kwargs.headers.Authorization" in notes
    assert "hunter-two" not in apply(None, *ADOPT).output
    with db.transaction() as session:
        assert session.get(Task, UUID(task["id"])).kwargs == kwargs


def test_adopting_shows_in_the_dry_run_and_keeps_the_task_and_its_pause(client, create, apply):
    task = create("report")
    client.post(f"{API}/tasks/{task['id']}/pause", json={"note": "holidays"})
    entries = [{"name": "report", "timeout": 60}, {"name": "new"}]
    assert "--adopt" in apply(entries, "--owner", "pay", code=1).stderr
    assert "1 would be adopted: report" in apply(entries, *ADOPT, "--dry-run").stderr
    assert stored(client, "report")["labels"] == {}
    assert "1 adopted: report" in apply(entries, *ADOPT).stderr
    after = stored(client, "report")
    assert (after["id"], after["note"], after["timeout"]) == (task["id"], "holidays", 60)
    apply(entries, "--owner", "pay", "--check")


def test_tasks_of_another_owner_or_of_an_app_are_not_adopted(client, create, apply):
    create("free"), create("theirs", labels={"owner": "crm"})
    entry = {"source": "shop", "key": "1", "digest": "", "task_version": 1, "count_offset": 0, "written_count": 0}
    task_id = UUID(create("of the app")["id"])  # somebody has removed its label
    with db.transaction() as session:
        session.add(SourceEntry(task_id=task_id, is_enabled=True, is_static=False, is_missing=False, **entry))
    errors = apply([{"name": name} for name in ("free", "theirs", "of the app")], *ADOPT, code=1).stderr
    assert "task 2: name: This task has the owner crm." in errors
    assert "task 3: name: This task belongs to the schedule of the app shop." in errors
    assert stored(client, "free")["labels"] == {}


def test_a_restricted_key_adopts_only_its_own_tasks(punctual, client, create, apply, file):
    client.put(f"{API}/calendars/office", json={})
    client.put(f"{API}/limits/api", json={"concurrency": 2})
    create("ours", DAILY | {"calendar": "office"}, labels={"team": "pay"}, limit="api")
    create("hidden", labels={"team": "crm"})
    key = client.post(f"{API}/keys", json={"name": "ci", "role": "editor", "labels": {"team": "pay"}}).json["key"]
    apply([{"name": "hidden", "labels": {"team": "pay"}}], *ADOPT, code=1, PUNCTUAL_KEY=key)
    assert stored(client, "hidden")["labels"] == {"team": "crm"}
    punctual("export", "--yaml", "--output", str(file), PUNCTUAL_KEY=key)
    assert "1 adopted: ours" in apply(None, *ADOPT, PUNCTUAL_KEY=key).stderr
    assert stored(client, "ours")["limit"] == "api"


@pytest.mark.parametrize(
    ("schedule", "declared", "code"),
    [
        ({"type": "now"}, {"type": "now"}, 0),
        ({"type": "once", "in": 0}, {"type": "once", "in": 600}, 0),
        ({"type": "once", "at": "2026-01-01T00:00:00Z"}, {"type": "once", "at": "2026-01-01T01:00:00+01:00"}, 0),
        ({"type": "once", "at": "2026-01-01T00:00:00Z"}, {"type": "once", "at": "2026-01-02T00:00:00Z"}, 1),
        ({"type": "once", "in": 0}, {"type": "now"}, 1),
    ],
)
def test_adopting_never_repeats_a_completed_task(client, create, apply, schedule, declared, code):
    task = create("migrate", schedule)
    with db.transaction() as session:
        session.execute(update(Task).values(state=TaskState.COMPLETED, next_run_at=None, run_count=1))
    entries = [{"name": "migrate", "schedule": declared, "timeout": 60}]
    assert ("would run it again" in apply(entries, *ADOPT, code=code).stderr) == bool(code)
    apply(entries, "--owner", "pay", code=code)
    after = stored(client, "migrate")
    assert (after["id"], after["state"], after["schedule"]) == (task["id"], "completed", task["schedule"])


def test_a_limit_is_saved_only_with_valid_tasks(client, apply, file):
    def write(concurrency, target):
        task = {"name": "a", "target": target, "schedule": DAILY, "limit": "api"}
        file.write_text(yaml.dump([{"kind": "limit", "name": "api", "concurrency": concurrency}, task]))

    def limits():
        return [limit["concurrency"] for limit in client.get(f"{API}/limits").json["items"]]

    write(2, "debug.ecko")
    assert "task 2: target: Unknown target" in apply(None, "--owner", "pay", code=1).stderr
    write(2, "debug.echo")
    assert "limit api would be created" in apply(None, "--owner", "pay", "--dry-run").stderr
    assert limits() == []
    apply(None, "--owner", "pay")
    write(3, "debug.echo")
    assert "limit api would be updated" in apply(None, "--owner", "pay", "--check", code=3).stderr
    apply(None, "--owner", "pay")
    assert (limits(), stored(client, "a")["limit"]) == ([3], "api")


def test_the_export_masks_secrets_in_commands_and_addresses(punctual, create):
    exposed = [
        "curl -H 'Authorization: Bearer abc' https://example.com",
        "PGPASSWORD=abc pg_dump shop",
        "mysqldump --password=abc shop",
        "backup --api-key abc",
        "https://abc@example.com/shop.git",
        "https://hooks.slack.com/services/T0/B0/abc",
        "https://example.com/report?sig=abc",
    ]
    harmless = [
        "curl -H 'Authorization: Bearer {{secret.CRM}}' https://example.com/a@b?token={{secret.CRM}}",
        "PGPASSWORD=$PASSWORD pg_dump --no-password --file=shop",
        "https://me:{{secret.CRM}}@example.com",
        "Rotate the token of the basic plan",
    ]
    create("sync", args=exposed + harmless)
    paths = ", ".join(f"args.{position}" for position in range(len(exposed)))
    exported = punctual("export", "--yaml")
    assert exported.stderr == f"note: sync: masked: {paths}\n"
    assert "abc" not in exported.stdout


def test_a_predecessor_that_the_filters_leave_out_is_masked_too(punctual, create):
    name = "100% _of\\ " + "a" * 190
    create(name, kwargs={"password": "hunter-two"})
    create("other", description=name)
    create("load", {"type": "after", "task": name}, labels={"team": "pay"})
    result = punctual("export", "--yaml", "--label", "team:pay")
    assert "hunter-two" not in result.output
    entries = yaml.safe_load(result.stdout)
    assert [(each["name"], each.get("kwargs")) for each in entries] == [(name, {"password": "***"}), ("load", None)]


def test_secrets_in_the_words_and_variables_of_a_command_are_named(punctual, create):
    exposed = [
        ["tool", "--password", "abc"],
        ["curl", "-u", "me:abc", "https://example.com"],
        "curl -s --user me:abc https://example.com",
        ["mysqldump", "-pabc", "shop"],
        "DB_PASS=abc tool",
    ]
    harmless = [["mkdir", "-pv", "a"], "mysql -P3306 -p$PW", 'curl -u "me:$PW"', "docker run -u 1:1 a", "BYPASS=1 tool"]
    create("sync", args=exposed + harmless, kwargs={"env": {"DB_PASS": "abc", "FTP_PASS": "{{secret.FTP}}"}})
    paths = "args.0.2, args.1.2, args.2, args.3.1, args.4, kwargs.env.DB_PASS"
    exported = punctual("export", "--yaml")
    assert exported.stderr == f"note: sync: masked: {paths}\n"
    assert "abc" not in exported.stdout


def test_a_file_disables_and_enables_an_existing_task(apply, client, punctual, file):
    apply([{"name": "invoices"}], "--owner", "pay")
    paused = [{"name": "invoices", "state": "paused"}, {"name": "fresh", "state": "paused"}]
    assert "state" in apply(paused, "--owner", "pay", "--check", code=3).stdout
    assert stored(client, "invoices")["state"] == "active"
    apply(paused, "--owner", "pay")
    assert [stored(client, name)["disabled_reason"] for name in ("invoices", "fresh")] == ["apply"] * 2

    punctual("export", "--yaml", "--output", str(file))
    apply(None, "--owner", "pay", "--check")

    assert "2 updated" in apply([{"name": "invoices"}, {"name": "fresh", "state": "active"}], "--owner", "pay").output
    assert [stored(client, name)["state"] for name in ("invoices", "fresh")] == ["active"] * 2


@pytest.mark.thorough
@pytest.mark.parametrize("pause", [{"note": "incident"}, {"disable": True}])
def test_a_file_enables_only_the_tasks_that_it_has_disabled(apply, client, pause):
    apply([{"name": "invoices"}], "--owner", "pay")
    client.post(f"{API}/tasks/{stored(client, 'invoices')['id']}/pause", json=pause)
    note = stored(client, "invoices")["note"]
    apply([{"name": "invoices", "state": "paused"}], "--owner", "pay")
    apply([{"name": "invoices"}], "--owner", "pay")
    assert (stored(client, "invoices")["state"], stored(client, "invoices")["note"]) == ("paused", note)


@pytest.mark.thorough
def test_an_import_changes_no_state(apply, client, punctual, tmp_path):
    apply([{"name": "off", "state": "paused"}, {"name": "on"}], "--owner", "pay")
    task = {"target": "debug.echo", "schedule": DAILY, "labels": {"owner": "pay"}}
    (lines := tmp_path / "tasks.jsonl").write_text(
        "\n".join(json.dumps(task | each) for each in [{"name": "off"}, {"name": "on", "state": "paused"}])
    )
    punctual("import", str(lines))
    assert [stored(client, name)["state"] for name in ("off", "on")] == ["paused", "active"]


@pytest.mark.thorough
@pytest.mark.parametrize("policy", ["latest", "all"])
def test_the_catchup_policy_of_a_downstream_task_survives_export_and_apply(
    create, apply, client, punctual, file, policy
):
    create("first")
    create("second", {"type": "after", "task": "first"}, catchup={"policy": policy})
    punctual("export", "--yaml", "--output", str(file))
    assert ("catchup" in file.read_text()) == (policy == "latest")
    apply(None, *ADOPT)
    assert stored(client, "second")["catchup"]["policy"] == policy
