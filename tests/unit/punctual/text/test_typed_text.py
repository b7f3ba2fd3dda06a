"""Durations as people type them, and text as programs print it."""

import io
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from app.arguments import variables
from punctual.celery.execution import capture
from punctual.cli import param_types, times
from punctual.cli.importers import crontab
from punctual.execution import results
from punctual.text import durations
from workers.targets import shell


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90),
        ("5min", 300),
        ("1h30m", 5400),
        ("1H", 3600),
        (" 2 days 1 s", 172_801),
        ("1.1h", 3960),
        ("5ms", 0.005),
    ],
)
def test_a_duration_is_read(text, seconds):
    assert durations.parse(text) == param_types.DURATION.convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "1M", "1 month", "1h30", "1m1h", "1m1m", "-5s", "nan", "²", "9" * 400])
def test_an_unclear_duration_is_refused(text):
    with pytest.raises(ValueError, match="is not a duration"):
        durations.parse(text)


@settings(max_examples=300)
@given(st.integers(1, 10**9))
def test_each_duration_that_the_command_line_prints_is_read_exactly(seconds):
    printed = times.duration(seconds)
    assert durations.parse(printed) == seconds


def test_a_crontab_may_have_a_range_over_sunday():
    assert crontab._expression("0 9 * * sat-sun true") == ("0 9 * * sat-sun", "true")


def test_the_error_of_a_program_has_no_terminal_codes():
    stream = shell.Stream("stdout", io.StringIO())
    stream.add(b"10%\r\x1b[31mdisk full\x1b[0m\r\n")
    assert stream.last_text() == "disk full"


def test_a_result_with_nan_stays_an_object():
    assert results.encode({"rows": 0, "mean": float("nan")}) == '{"rows": 0, "mean": "nan"}'


def test_a_program_gets_the_login_name():
    assert variables.of_command(None, {"LOGNAME": "worker"})["LOGNAME"] == "worker"


def test_bytes_that_an_app_prints_become_text():
    printed, file = [], SimpleNamespace(write=len)
    capture._copy_output(lambda _, text: printed.append(text), file, "stdout")
    file.write(b"")
    file.write(b"adding\n")
    assert "".join(printed) == "adding\n"
