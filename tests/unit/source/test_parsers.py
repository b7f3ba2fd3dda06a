"""Each parser accepts any text or raises its own error. The texts are seeded mixes of its syntax and odd characters.

Crontabs have a stronger property in `test_crontab.py`, but with few characters and no commands.
"""

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import click
import pytest

import punctual
from app import errors, redaction
from app.arguments import placeholders
from app.schedules import day_lists
from app.schedules.recurrence import cron
from app.secret_search import Search
from app.secret_search.stream import MaskedStream
from app.settings.own_secrets import Secret
from deploy.server.folder import settings_file
from deploy.server.supervisor import StartError
from punctual.cli import typed_times
from punctual.cli.importers import crontab
from punctual.execution import output
from punctual.text import command_passwords, durations
from web.ui.fields import curl
from workers.programs import printed_errors

MIXED_TEXTS = 400
MAX_PIECES = 9
REPEATED_LENGTH = 1_200
"""Characters of a repetition. This exceeds Python's recursion limit, and the digits of the largest float."""

NOW = datetime(2090, 1, 5, tzinfo=UTC)
RUN_ID = "7b0c7a52-3a1e-4c57-9a53-5d0f6f1c8a52"
RUN = punctual.CurrentRun(id=RUN_ID, task_id=RUN_ID, task_name="a", scheduled_for=NOW, planned_for=NOW)
SEARCH = Search([Secret("aaaaaaaaaaaaaaab"), Secret("p@ss w/rd+%&=\\x"), Secret("-" * 12 + "x")], finds_pieces=True)

ODD = [*" \n\t\r\\'\"=:/-.,aA10²٣é\0#$%*@{}([_&?;İ\u2028\U0001f600", "9" * 12]
CREDENTIALS = [
    *("password", "token=", "://", "http://", "u:p@", "Bearer ", "--password ", "-p", "mysql ", "Authorization: "),
    *("key", "***", "curl -u ", '"token": "', "PGPASSWORD="),
]
EVENT = "BEGIN:VCALENDAR\nBEGIN:VEVENT\nDTSTART;VALUE=DATE:20900301\n"
TRACEBACK = "Traceback (most recent call last):\n"


class Parser(NamedTuple):
    read: Callable[[str], object]
    pieces: Sequence[str]
    beginnings: Sequence[str] = ("",)
    own_errors: tuple[type[Exception], ...] = ()


def fill_placeholders(text):
    calls = {"shell.run": {"argv": ["sh", "-c", text]}, "http.request": {"url": "https://a.example/", "body": text}}
    for target, kwargs in calls.items():
        if not placeholders.find_errors(target, [], kwargs):
            placeholders.fill(target, kwargs, RUN)


def read_days(text):
    day_lists.read(text, NOW.date())


def read_settings(text):
    folder = Path.cwd()
    (folder / "settings.env").write_text(text, encoding="utf-8")
    settings_file.read(folder)


def mask_stream(text):
    stream = MaskedStream(SEARCH)
    middle = len(text) // 2
    stream.add(text[:middle])
    stream.add(text[middle:], is_last=True)


PARSERS = {
    "curl": Parser(
        curl.read,
        [
            *("-H ", "-d ", "-X ", "-u ", "--json ", "-G ", "--data-urlencode ", "$'", "\\x", "\\u", "\\U", "^"),
            *("https://a.example", "-m ", "-b ", "a: b", "--url ", "http://[", "-F ", "ffffffff"),
        ],
        ["curl ", "curl https://a.example "],
        (errors.Invalid,),
    ),
    "crontab": Parser(
        crontab.convert,
        [
            *("* * * * * ", "@daily ", "@reboot ", "CRON_TZ=", "MAILTO=", "SHELL=", "flock ", "timeout "),
            *("cd /x && ", ">/dev/null ", "2>&1", "|", "`", "$(", "{{", "curl ", "~", "python ", "sleep "),
        ],
        ["", "0 1 * * * ", "A="],
        (click.ClickException,),
    ),
    "cron-expression": Parser(
        cron.parse,
        ["* ", "L", "W", "MON", "SUN", "JAN", "7", "31", "*/", "@daily"],
        ["", "0 0 ", "0 0 * * "],
        (errors.Invalid,),
    ),
    "duration": Parser(
        durations.parse, ["h", "m", "s", "d", "min", "e", "e9", "inf", "nan", "1h"], own_errors=(ValueError,)
    ),
    "typed-time": Parser(
        lambda text: typed_times.parse(text, NOW, None, is_future=True),
        ["monday", "at ", "pm", "next ", "24:00", "9999-12-31", "0001-01-01", "in ", "noon", "07:00"],
        ["", "tomorrow "],
        (ValueError, click.ClickException),
    ),
    "placeholders": Parser(
        fill_placeholders,
        [
            *("{{", "}}", "{{task}}", "planned_for", "scheduled_for", "%Y", "%", "+", "1d", "1mo", "json:"),
            *("secret.", "caused_by.", "|", "$(", "<<E\n", "`"),
        ],
        ["", "{{", "{{planned_for"],
        (ValueError,),
    ),
    "day-list": Parser(
        read_days,
        [
            *("2090-03-01", "1.3.2090", "01/02/90", "March ", " to ", "..", "9999-12-31", "0001-01-01", "Mon "),
            *("2090", "1st ", "\N{EN DASH}"),
        ],
        ["", "2090-03-01 ", "date,name\n"],
        (errors.Invalid,),
    ),
    "ics": Parser(
        lambda text: read_days(f"{text}\nEND:VEVENT\nEND:VCALENDAR\n"),
        [
            *("\nDTEND:", "\nDURATION:P", "\nRRULE:FREQ=", "DAILY", "YEARLY", "SECONDLY", ";COUNT=", ";INTERVAL="),
            *(";BYMONTH=2;BYMONTHDAY=30", ";UNTIL=", "\nEXDATE:", "\nRDATE:", "20900302", "99991231", "T000000Z", "D"),
            *("\nBEGIN:VEVENT", "\nRECURRENCE-ID:", "\nDTSTART;TZID="),
        ],
        [EVENT, f"{EVENT}RRULE:FREQ=", f"{EVENT}SUMMARY:"],
        (errors.Invalid,),
    ),
    "settings-file": Parser(read_settings, ["export ", "A=", "${A}", "PORT=", "\ufeff"], ["", "A="], (StartError,)),
    "masked-arguments": Parser(
        lambda text: redaction.mask_fields({"kwargs": {"argv": ["sh", "-c", text], "url": text}}), CREDENTIALS
    ),
    "masked-text": Parser(redaction.mask_text, CREDENTIALS),
    "inner-masks": Parser(redaction.inner_masks, CREDENTIALS),
    "brief-error": Parser(redaction.brief, CREDENTIALS),
    "passwords-in-commands": Parser(lambda text: list(command_passwords.find(text)), CREDENTIALS),
    "secrets-in-output": Parser(mask_stream, ["aaaaaaaaaaaaaaab", "p@ss", "p%40ss", "YWFh", "-" * 12], ["", "p@ss w"]),
    "terminal-codes": Parser(output.clean, ["\x1b", "\x1b[", "\x1b]", "\b", "m", "\x1b[0m"]),
    "printed-exception": Parser(
        printed_errors.find,
        ["Error", "Error: ", "  at ", '  File "', "Exception", "Caused by: ", "panic: ", TRACEBACK],
        ["", TRACEBACK],
    ),
}


@pytest.fixture(params=PARSERS)
def parser(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # for `read_settings`
    return PARSERS[request.param]


def require_result_or_own_error(parser, text):
    try:
        with suppress(*parser.own_errors):
            parser.read(text)
    except Exception as exc:
        exc.add_note(f"The text was {text!r}")
        raise


def test_a_parser_accepts_a_mix_of_its_syntax_and_odd_characters_or_raises_its_own_error(parser):
    rng = random.Random(10)
    for _ in range(MIXED_TEXTS):
        text = rng.choice(parser.beginnings)
        for _ in range(rng.randint(1, MAX_PIECES)):
            text += rng.choice(rng.choice([parser.pieces, parser.pieces, ODD]))
        require_result_or_own_error(parser, text)


def test_a_parser_accepts_a_long_repetition_or_raises_its_own_error(parser):
    rng = random.Random(10)
    for piece in (*parser.pieces, *ODD):
        repetition = piece * (REPEATED_LENGTH // len(piece))
        require_result_or_own_error(parser, f"{rng.choice(parser.beginnings)}{repetition}!")
