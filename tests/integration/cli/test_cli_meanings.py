"""If a time has two meanings, a terminal asks. A script keeps the meaning of earlier releases, with a warning."""

import os
import pty
import sys
from datetime import UTC, datetime, timedelta

import pytest
from support import terminals
from support.callers import KEY

from punctual.cli import prompts

CREATE = ("tasks", "create", "--name", "pay", "--target", "debug.echo")
IN_UTC = ("--timezone", "UTC")
START = "2090-01-08T09:00:00.000Z"
NOW = datetime.now(UTC)


def day(offset, format_text="%Y-%m-%d"):
    return (NOW + timedelta(days=offset)).strftime(format_text)


@pytest.fixture
def answering(url, monkeypatch):
    """Return a function that calls the command line on a terminal, and types an answer."""
    for name, value in {"PUNCTUAL_URL": url, "PUNCTUAL_KEY": KEY, "NO_COLOR": "1"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.delenv("PUNCTUAL_KEY_FILE", raising=False)
    monkeypatch.delenv("CI", raising=False)

    def call(answer, *words, code=0, end="\n\x04"):
        keyboard, device = pty.openpty()
        with os.fdopen(keyboard, "wb", 0) as keys, os.fdopen(device) as stdin, monkeypatch.context() as patch:
            keys.write(f"{answer}{end}".encode())  # the end of the input aborts a further question
            patch.setattr(sys, "stdin", stdin)
            exit_code, text = terminals.call(words, 200)
        assert exit_code == code, text
        return text

    return call


@pytest.fixture
def stored(ask):
    return lambda: ask("tasks", "show", "pay")


def delay(task):
    return (datetime.fromisoformat(task["next_run_at"]) - datetime.fromisoformat(task["created_at"])).total_seconds()


@pytest.mark.parametrize(
    ("number", "other"),
    [
        ("18.30", "18:30"),
        ("9", "09:00"),
        ("0900", "09:00"),
        ("20901232", "YYYY-MM-DD"),
        pytest.param(day(3, "%y%m%d"), day(3), id="short year"),
        pytest.param(str(int(NOW.timestamp())), day(0), id="Unix time"),
    ],
)
def test_a_script_keeps_the_seconds_of_a_number_and_sees_both_spellings(punctual, number, other):
    warning = punctual("runs", "list", "--since", number).stderr
    assert warning.startswith(f"warning: --since {number} is read as {number} seconds, like --since {number}s.")
    assert f"write --since {other}" in warning


@pytest.mark.parametrize("text", ["90", "0", "9s", "in 9", "18:30"])
def test_a_time_with_one_meaning_has_no_question_or_warning(answering, text):
    assert "warning" not in answering("", *CREATE, "--at", text)


def test_a_terminal_asks_for_the_meaning_of_a_number(answering, stored):
    assert "2  a time of day: --at 18:30" in answering(2, *CREATE, "--at", "18.30", *IN_UTC)
    assert stored()["next_run_at"].endswith("T18:30:00.000Z")


@pytest.mark.parametrize("flag", ["--yes", "--json"])
def test_a_flag_after_the_time_prevents_the_question(answering, stored, flag):
    assert "warning: --at 0900" in answering(2, *CREATE, "--at", "0900", flag)
    assert delay(stored()) == 900


def test_a_command_without_the_flag_yes_only_warns(answering):
    assert "warning: --expires 900" in answering("", "keys", "create", "--name=ci", "--role=viewer", "--expires=900")


def test_eight_digits_are_a_date_near_today(ask):
    ask(*CREATE, "--cron", "0 9 * * *")
    span = ("--since", day(-5, "%Y%m%d"), "--until", f"{day(-2)} 12:00")
    assert ask("tasks", "backfill", "pay", *span, *IN_UTC)["runs"] == 4
    assert ask("tasks", "pause", "pay", "--until", day(4, "%Y%m%d"), *IN_UTC)["resumes_at"] == f"{day(4)}T00:00:00.000Z"


def test_the_last_day_of_a_backfill_runs_only_if_a_person_chooses_it(punctual, ask, answering):
    ask(*CREATE, "--cron", "0 9 * * *")
    backfill = ("tasks", "backfill", "pay", "--since", day(-5), "--until", day(-2), *IN_UTC)
    scripted = punctual(*backfill)
    assert scripted.stdout == "runs  3\n"
    assert f'write --until "{day(-2)} 23:59:59"' in scripted.stderr
    answering(2, *backfill)
    assert len(ask("runs", "list")) == 4


@pytest.mark.parametrize(("answer", "time"), [(1, "00:00:00.000"), (2, "23:59:59.999")])
def test_a_task_ends_with_the_chosen_end_of_its_day(answering, stored, answer, time):
    answering(answer, *CREATE, "--every", "1h", "--ends-at", "2090-01-31", *IN_UTC)
    assert stored()["ends_at"] == f"2090-01-31T{time}Z"


@pytest.mark.parametrize("time", ["2020-01-04 09:00", "2020-01-04T09:00:00Z"])
def test_a_passed_date_can_be_withdrawn_on_a_terminal_and_runs_in_a_script(punctual, ask, answering, stored, time):
    assert "1  an immediate run: --now" in answering(2, *CREATE, "--at", time, code=1)
    assert ask("tasks", "list") == []
    assert "is read as an immediate run, like --now" in punctual(*CREATE, "--at", time).stderr
    assert delay(stored()) < 0


def test_the_start_of_an_interval_is_its_first_run_only_if_a_person_chooses_it(punctual, answering, stored):
    warning = punctual(*CREATE, "--every", "14d", "--starts-at", START).stderr
    assert "is read as no run before that time, with intervals counted from now" in warning
    assert f"write --anchor {START}" in warning
    assert datetime.fromisoformat(stored()["schedule"]["anchor"]) == datetime.fromisoformat(stored()["created_at"])
    assert "1  no run before that time" in answering(2, "tasks", "change", "pay", "--starts-at", START)
    assert stored()["next_run_at"] == START
    assert "--anchor" not in punctual("tasks", "change", "pay", "--starts-at", "2090-01-22T09:00:00Z").stderr


def test_an_anchor_is_the_first_slot_of_an_interval(punctual, ask):
    assert "--anchor requires --every" in punctual(*CREATE, "--cron", "@daily", "--anchor", START, code=2).stderr
    task = ask(*CREATE, "--every", "14d", "--anchor", "2090-01-08 18:00", "--timezone", "Asia/Tokyo")
    assert task["next_run_at"] == START
    changed = ask("tasks", "change", "pay", "--anchor", "2090-01-09 09:00", *IN_UTC)
    assert (changed["next_run_at"], changed["schedule"]["every"]) == ("2090-01-09T09:00:00.000Z", 14 * 86_400)


@pytest.mark.parametrize("format_text", ["%Y-%m-%d", "%Y%m%d"])
def test_the_day_of_a_slot_is_the_day_of_its_task(punctual, ask, stored, monkeypatch, format_text):
    monkeypatch.setenv("TZ", "UTC")
    ask(*CREATE, "--cron", "0 21 * * *", "--timezone", "America/Lima")
    assert f"{day(5)} 21:00:00" in punctual("tasks", "skip", "pay", "--slot", day(5, format_text)).stderr
    assert [skip["slot"] for skip in stored()["skips"]] == [f"{day(6)}T02:00:00.000Z"]
    assert not ask("tasks", "unskip", "pay", "--slot", day(5, format_text)).get("skips")


def test_a_terminal_shows_a_new_schedule_in_words(answering):
    assert "In words  Every day at 07:00" in answering("", *CREATE, "--cron", "0 7 * * *")
    assert "In words  Every day at 08:00" in answering("", "tasks", "change", "pay", "--cron", "0 8 * * *")


@pytest.mark.parametrize(("kind", "shown"), [("manual", "Manual"), ("now", "Once, immediately")])
def test_a_schedule_has_one_description_everywhere(punctual, ask, answering, kind, shown):
    schedule = f'{{"type": "{kind}"}}'
    assert ask("preview", schedule)["description"] == shown
    assert punctual("preview", schedule).stdout.splitlines()[0] == shown
    assert answering("", "preview", schedule).splitlines()[0] == shown
    assert f"Schedule  {shown.lower()}\n" in answering("", *CREATE, f"--{kind}")


@pytest.mark.parametrize("typed", ["", "2", "wrong\n"])
def test_an_unanswered_question_continues_as_in_a_script(answering, stored, monkeypatch, typed):
    monkeypatch.setattr(prompts, "TIMEOUT", 0.1)
    text = answering(typed, *CREATE, "--at", "1830", "--ends-at", day(3), end="")
    assert text.count("continues with 1 after 0.1 s") == 1
    assert "is read as 1830 seconds" in text
    assert delay(stored()) == pytest.approx(1830, abs=60)


def test_ci_skips_the_question_about_a_time_but_not_that_before_a_deletion(answering, stored, monkeypatch):
    monkeypatch.setenv("CI", "true")
    assert "is read as 1830 seconds" in answering("2", *CREATE, "--at", "1830")
    answering("n", "tasks", "delete", "--target", "debug.echo", code=1)
    assert stored()["state"] == "active"
