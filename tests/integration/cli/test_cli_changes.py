"""`tasks change` keeps the parts that no option names, or warns."""

import pytest

TASK = "/api/v1/tasks/by-name/report"
ZONED = {"timezone": "Europe/Berlin", "calendar": "office", "on_closed": "next"}
CRON = {"type": "cron", "expression": "0 9 * * *", "also": ["0 17 * * FRI"], **ZONED}
RULE = {"type": "rrule", "rule": "FREQ=DAILY", "starts": "2020-01-01T08:00:00Z", **ZONED}
LAST_DAY = CRON | {"on_closed": "skip", "working_day": -1}
TO_RULE = ("--rrule", RULE["rule"], "--starts", RULE["starts"])


@pytest.fixture
def report(client):
    for name in ("office", "shop"):
        client.put(f"/api/v1/calendars/{name}", json={})

    def create(schedule, **fields):
        assert client.put(TASK, json={"target": "debug.echo", "schedule": schedule, **fields}).status_code == 201

    return create


def without(schedule, *names):
    return {name: value for name, value in schedule.items() if name not in names}


@pytest.mark.parametrize(
    ("before", "words", "after", "warning"),
    [
        (CRON, ["--calendar", "shop"], CRON | {"calendar": "shop"}, None),
        (CRON, ["--calendar", "none"], without(CRON, "calendar", "on_closed"), None),
        (CRON, ["--timezone", "Asia/Tokyo"], CRON | {"timezone": "Asia/Tokyo"}, None),
        (CRON, ["--timezone", "Asia/Tokyo", "--ends-at", "2090-01-01"], CRON, "2090-01-01 00:00:00 JST"),
        (CRON, ["--on-closed", "skip"], CRON | {"on_closed": "skip"}, None),
        (CRON, ["--cron", "0 8 * * *"], CRON | {"expression": "0 8 * * *"}, None),
        (CRON, ["--also", "none"], without(CRON, "also"), None),
        (CRON, ["--also", "0 7 * * *"], CRON | {"also": ["0 7 * * *"]}, None),
        (CRON, ["--working-day", "-1"], LAST_DAY, "no longer has: on_closed next."),
        (LAST_DAY, ["--working-day", "none"], CRON | {"on_closed": "skip"}, None),
        (LAST_DAY, ["--on-closed", "next"], CRON, "no longer has: working_day -1."),
        (LAST_DAY, TO_RULE, RULE | {"on_closed": "skip", "working_day": -1}, "no longer has: also"),
        (CRON, TO_RULE, RULE, "no longer has: also 0 17 * * FRI."),
        (RULE, ["--cron", "0 9 * * *"], without(CRON, "also"), None),
        (RULE, ["--cron", "0 9 * * *", "--calendar", "none"], without(CRON, "also", "calendar", "on_closed"), None),
        (RULE, ["--starts", "2021-01-01T08:00:00Z"], RULE | {"starts": "2021-01-01T08:00:00Z"}, None),
        (
            RULE,
            ["--at", "2090-01-01T08:00:00Z"],
            {"type": "once", "at": "2090-01-01T08:00:00Z"},
            "no longer has: timezone Europe/Berlin, calendar office.",
        ),
    ],
)
def test_a_change_of_a_schedule_keeps_its_other_parts_or_warns(punctual, client, report, before, words, after, warning):
    report(before)
    messages = punctual("tasks", "change", "report", *words).stderr
    assert client.get(TASK).json["schedule"] == after
    assert warning in messages if warning else messages == ""


def test_the_outcome_of_a_follower_changes_by_itself(ask, report):
    report(CRON)
    ask("tasks", "create", "--name", "load", "--target", "debug.echo", "--after", "report")
    changed = ask("tasks", "change", "load", "--on", "ended")
    assert changed["schedule"] == {"type": "after", "task": "report", "on": "ended"}


def test_a_part_that_the_schedule_cannot_have_is_rejected(punctual, report):
    report({"type": "interval", "every": 60})
    error = punctual("tasks", "change", "report", "--calendar", "office", code=2).stderr
    assert "--calendar requires --cron or --rrule. This task's schedule has the type interval." in error


def test_the_api_names_the_parts_that_another_type_drops(client, report):
    report(CRON)
    changed = client.patch(TASK, json={"schedule": without(RULE, "timezone", "on_closed")}).json
    [warning] = changed["warnings"]
    assert warning.endswith("schedule no longer has: timezone Europe/Berlin, also 0 17 * * FRI, on_closed next.")


def test_labels_and_attempts_change_without_their_neighbours(ask, punctual, client, report):
    report(CRON, labels={"team": "a", "draft": "", "tier": "1"}, retry={"backoff": 30})
    changed = ask("tasks", "change", "report", "--label", "team:b", "--remove-label", "draft", "--attempts", "4")
    assert changed["labels"] == {"team": "b", "tier": "1"}
    assert (changed["retry"]["max_attempts"], changed["retry"]["backoff"]) == (4, 30)
    for words in (
        ["--remove-label", "teem"],
        ["--label", "a:b", "--set", 'labels={"c": "d"}'],
        ["--attempts", "2", "--set", 'retry={"max_attempts": 3}'],
    ):
        punctual("tasks", "change", "report", *words, code=2)
    assert client.get(TASK).json["version"] == changed["version"]


def test_attempts_combine_with_other_settings_of_retries(ask):
    words = ("--target", "debug.echo", "--every", "1h", "--attempts", "3", "--set", 'retry={"backoff": 2}')
    retry = ask("tasks", "create", *words)["retry"]
    assert (retry["max_attempts"], retry["backoff"]) == (3, 2)


@pytest.mark.parametrize("command", ["create", "change"])
def test_the_help_has_the_common_options_first(punctual, command):
    text = punctual("tasks", command, "--help").stdout
    order = ["\n  --label", "\n  --attempts", "\nSchedule:", "\n  --cron", "\nLess common options:", "\n  --sent-by"]
    assert sorted(order, key=text.index) == order


def test_the_start_of_a_rule_is_read_in_the_zone_of_the_rule(punctual, client):
    def start_after(*words):
        note = punctual("tasks", *words, TZ="Asia/Tokyo").stderr
        return client.get(TASK).json["schedule"]["starts"], note.partition(" (in ")[0]

    create = ("create", "--name", "report", "--target", "debug.echo", "--rrule", "FREQ=MONTHLY")
    assert start_after(*create, "--starts", "2091-01-01") == (
        "2091-01-01T00:00:00Z",
        "note: --starts is Mon 2091-01-01 00:00:00 UTC",
    )
    change = ("change", "report", "--starts")
    assert start_after(*change, "2091-02-01", "--timezone", "Europe/Berlin") == (
        "2091-01-31T23:00:00Z",
        "note: --starts is Thu 2091-02-01 00:00:00 CET",
    )
    assert start_after(*change, "2091-03-01 09:00")[0] == "2091-03-01T08:00:00Z"
    assert start_after(*change, "2091-07-01 09:00", "--rrule", "FREQ=DAILY")[0] == "2091-07-01T07:00:00Z"


@pytest.mark.parametrize(
    ("content", "words"),
    [
        ('{"schedule": {"type": "cron", "expression": "0 7 * * *"}}', ["--calendar", "shop"]),
        ('{"labels": {"tier": "1"}}', ["--label", "team:b"]),
    ],
)
def test_an_option_for_a_part_never_drops_the_field_of_a_file(punctual, client, report, tmp_path, content, words):
    report(CRON)
    (tmp_path / "change.json").write_text(content)
    error = punctual("tasks", "change", "report", "--file", str(tmp_path / "change.json"), *words, code=2).stderr
    assert f"Put the value of {words[0]} there too" in error
    assert client.get(TASK).json["version"] == 1
