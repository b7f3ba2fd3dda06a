"""Convert crontabs into tasks."""

from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest
from cronsim import CronSim
from hypothesis import given, settings
from hypothesis import strategies as st

from app import schedules as ours
from punctual.cli.importers import conversion, crontab
from punctual.converters.drafts import MAX_NAME, Names

NOW = datetime(2026, 11, 21, 8, tzinfo=UTC)
ENV = {"SHELL": "/bin/sh", "PATH": crontab.PATH}


def slots(schedule, start, days):
    """Return the slots of a schedule as the server computes them."""
    table = ours.Timetable(task_id=UUID(int=7), schedule=ours.parse(schedule, now=NOW))
    return list(table.between(start - timedelta(microseconds=1), start + timedelta(days=days)))


def convert_single(text, **options):
    """Return the only task of a crontab."""
    result = crontab.convert(text, **options)
    assert result.problems == []
    [draft] = result.drafts
    return draft.fields


def reasons(result):
    return [str(problem) for problem in result.problems]


def test_a_line_becomes_a_task_that_runs_it_in_a_shell():
    assert convert_single(
        "# Rotate the logs\n5 4 * * sun /usr/sbin/logrotate  /etc/logrotate.conf\n", timezone="Europe/Paris"
    ) == {
        "name": "Rotate the logs (5 4 * * sun)",
        "description": "From the crontab crontab.",
        "target": "shell.run",
        "kwargs": {
            "argv": ["/bin/sh", "-c", "/usr/sbin/logrotate  /etc/logrotate.conf"],
            "env": ENV,
            "keep_daemons": True,
        },
        "schedule": {"type": "cron", "expression": "5 4 * * sun", "timezone": "Europe/Paris"},
        "overlap": "allow",
        "timeout": 86_400,
    }


def test_variables_apply_to_the_lines_below_them():
    result = crontab.convert(
        "0 1 * * * first\n"
        "SHELL=/bin/bash\n"
        'PATH = "/usr/local/bin:/usr/bin"\n'
        "'GREETING'= hello world \n"
        "HOME=/srv/app\n"
        "LOGNAME=other\n"
        "CRON_TZ=Europe/Paris\n"
        "0 2 * * * second\n"
        "CRON_TZ=\n"
        "SHELL=\n"
        "0 3 * * * third\n",
        timezone="Asia/Tokyo",
    )
    first, second, third = (draft.fields for draft in result.drafts)
    assert first["kwargs"] == {"argv": ["/bin/sh", "-c", "first"], "env": ENV, "keep_daemons": True}
    assert second["kwargs"] == {
        "argv": ["/bin/bash", "-c", "second"],
        "env": {
            "PATH": "/usr/local/bin:/usr/bin",
            "GREETING": "hello world",
            "HOME": "/srv/app",
            "SHELL": "/bin/bash",
            "CRON_TZ": "Europe/Paris",
        },
        "keep_daemons": True,
        "cwd": "/srv/app",
    }
    assert third["kwargs"]["argv"][0] == "/bin/sh"
    zones = [task["schedule"]["timezone"] for task in (first, second, third)]
    assert zones == ["Asia/Tokyo", "Europe/Paris", "Asia/Tokyo"]


@pytest.mark.parametrize("mail", [None, True, False])
def test_mailto_applies_to_the_lines_below_it(mail):
    lines = ["@daily a", "MAILTO=x@example.com, y@example.com,x@example.com", "@daily b", 'MAILTO=""', "@daily c"]
    result = crontab.convert("\n".join(lines), mail=mail)
    to_defaults = {"email": [], "runs": "with_output"} if mail else None
    to_addresses = None if mail is False else {"email": ["x@example.com", "y@example.com"], "runs": "with_output"}
    assert [draft.fields.get("notify") for draft in result.drafts] == [to_defaults, to_addresses, None]


@pytest.mark.parametrize(
    ("setting", "is_refused"),
    [
        ("MAILTO=root", True),
        ("MAILTO=a@example.com,${OPS}", True),
        ("CONTENT_TYPE=text/html", True),
        ('CONTENT_TYPE="text/plain; charset=utf-8"', False),
        ("MAILFROM=cron@example.com", False),
    ],
)
def test_a_mail_that_would_not_arrive_as_under_cron_needs_no_mail(setting, is_refused):
    text = f"MAILTO=ops@example.com\n{setting}\n@daily a"
    assert ("--no-mail" in str(reasons(crontab.convert(text)))) == is_refused
    assert "notify" not in convert_single(text, mail=False)


def test_a_random_delay_becomes_the_jitter():
    assert convert_single("RANDOM_DELAY=45\n@daily a")["jitter"] == 2700
    for delay in ("61", "soon"):
        assert "from 0 to 60" in reasons(crontab.convert(f"RANDOM_DELAY={delay}\n@daily a"))[0]


def test_tz_does_not_move_the_times():
    result = crontab.convert("TZ=Europe/Paris\n@daily punctual a\n", system=True)
    assert [str(note) for note in result.notes] == [
        "crontab:1: TZ applies only to the commands, as in Debian's cron; their times use UTC"
    ]
    assert result.drafts[0].fields["kwargs"]["env"] == ENV | {"TZ": "Europe/Paris"}


@pytest.mark.parametrize(
    ("line", "expression", "command"),
    [
        ("* * * * * x", "* * * * *", "x"),
        ("*/5\t1-3,7  *  JAN-mar  mon-FRI\tx  --y ", "*/5 1-3,7 * JAN-mar mon-FRI", "x  --y"),
        ("0 0 13 * 5 x", "0 0 13 * 5", "x"),
        ("0 0 * * 7 x", "0 0 * * 7", "x"),
        ("@hourly x y", "@hourly", "x y"),
        ("@Midnight\tx", "@midnight", "x"),
        ("@annually x", "@annually", "x"),
        (r"0 0 * * * date +\%F", "0 0 * * *", "date +%F"),
        (r"0 0 * * * grep '\.py' \x", "0 0 * * *", r"grep '\.py' \x"),
        ("  0 0 * * * x", "0 0 * * *", "x"),
        ("0 0 * * * A=b x", "0 0 * * *", "A=b x"),
        ("0 0 * * * x # and more", "0 0 * * *", "x # and more"),
    ],
)
def test_a_line_is_parsed_as_by_cron(line, expression, command):
    task = convert_single(line)
    assert task["schedule"]["expression"] == expression
    assert task["kwargs"]["argv"] == ["/bin/sh", "-c", command]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("@reboot x", "@reboot is not supported"),
        ("@fortnightly x", "@fortnightly is not a valid nickname"),
        ("0 0 * * * mail -s hi root%Hello", "its command contains a %"),
        (r"0 0 * * * x \\%y", "its command contains a %"),
        (r"0 0 * * * find . -exec rm {} \\;", r"its command contains \\"),
        ("0 0 * * *", "it has no command"),
        ("@daily", "it has no command"),
        ("61 0 * * * x", "'61 0 * * *' is not a valid time"),
        ("0 0 30 2 * x", "'0 0 30 2 *' is not a valid time"),
        ("0~30 0 * * * x", "is not a valid time"),
        ("nonsense", "'nonsense' is not a valid time"),
        ("0 0 9 * * * echo hello", "its time has a sixth field, '*'"),
        ("0 0 9 * * ? echo hello", "its time has a sixth field, '?'"),
        ("0 0 9 * * MON-FRI echo hello", "its time has a sixth field, 'MON-FRI'"),
        ("0 9 * * 1 2027 echo hello", "its time has a sixth field, '2027'"),
        ("*/5 * * * * */2 echo hello", "its time has a sixth field, '*/2'"),
    ],
)
def test_a_line_that_cannot_be_converted_is_reported_with_its_place(line, reason):
    result = crontab.convert(f"\n{line}\n0 5 * * * after\n", path="tab")
    assert len(result.problems) == 1
    assert reasons(result)[0].startswith("tab:2: ")
    assert reason in reasons(result)[0]
    assert [draft.place for draft in result.drafts] == ["tab:3"]


def test_an_unknown_time_zone_is_reported_for_each_line_that_uses_it():
    result = crontab.convert("CRON_TZ=Paris\n0 0 * * * x\nCRON_TZ=Europe/Paris\n0 0 * * * y\n")
    assert reasons(result) == ["crontab:2: the time zone 'Paris' is unknown"]
    assert len(result.drafts) == 1


def test_a_system_crontab_has_a_user_before_each_command():
    task = convert_single(
        "17 *\t* * *\troot\tcd / && run-parts --report /etc/cron.hourly\n", system=True, as_worker=True
    )
    assert task["kwargs"]["argv"][2] == "cd / && run-parts --report /etc/cron.hourly"
    assert task["description"] == "From the crontab crontab, where it ran as root."
    assert reasons(crontab.convert("0 0 * * * root\n", system=True)) == ["crontab:1: it has no command after its user"]


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("17 * * * * root /bin/true\n@daily postgres vacuumdb --all\n", "tab"),
        ("@daily postgres vacuumdb --all\n*/5  *\t* * * www-data [ -x /usr/bin/php ] && php cron.php\n", "tab"),
        ("17 * * * * deploy /srv/app/clean\n0 0 * * * deploy /srv/app/report\n", "/etc/cron.d/app"),
    ],
)
def test_a_system_crontab_is_not_converted_without_the_option_system(text, path):
    result = crontab.convert(text, path=path)
    reason = "this crontab has a user before each command; import it with --system"
    assert reasons(result) == [f"{path}:{number}: {reason}" for number in (1, 2)]
    assert result.drafts == []
    assert len(crontab.convert(text, path=path, system=True, as_worker=True).drafts) == 2


def test_a_command_with_the_word_root_does_not_make_a_system_crontab():
    text = "# 0 5 * * * root /bin/true\n0 1 * * * mail -s hello root\n0 2 * * * /opt/root -b\n0 3 * * * 7z a x\n"
    assert len(crontab.convert(text).drafts) == 3


CRONTAB_WITH_COMMENTS = """\
# Edit this file to introduce tasks to be run by cron.
# 
# For example, you can run a backup of all your user accounts
# at 5 a.m every week with:
# 0 5 * * 1 tar -zcf /var/backups/home.tgz /home/
# 
# For more information see the manual pages of crontab(5) and cron(8)
# 
# m h  dom mon dow   command
0 1 * * * one
# Example of job definition:
# .---------------- minute (0 - 59)
# |  .------------- hour (0 - 23)
# |  |  .---------- day of month (1 - 31)
# |  |  |  .------- month (1 - 12) OR jan,feb,mar,apr ...
# |  |  |  |  .---- day of week (0 - 6) (Sunday=0 or 7)
# |  |  |  |  |
# *  *  *  *  * user-name command to be executed
0 2 * * * two
# Where it stands
PATH=/usr/bin
0 3 * * * three

# ---- Billing ----
# is sent each night
# 0 3 * * * four --old
# FOO=bar
0 4 * * * four
0 5 * * * five
# far away

0 6 * * * six
"""  # noqa: W291 - Debian's header has spaces at the end of lines


def test_a_task_is_named_after_the_comment_above_its_line_or_the_command():
    names = [draft.fields["name"] for draft in crontab.convert(CRONTAB_WITH_COMMENTS).drafts]
    titles = ["one", "two", "three", "Billing", "five", "six"]
    assert names == [f"{title} (0 {hour} * * *)" for hour, title in enumerate(titles, 1)]


def test_a_line_keeps_its_name_when_other_lines_are_removed():
    long = "cd /srv/app && bundle exec rake " + 80 * "x"
    lines = [
        *("0 1 * * * x", "0 2 * * * x", "0 3 * * * x", "# Backup\n0 1 * * * a", "# Backup\n0 2 * * * a"),
        *(f"@daily {long} first", f"@daily {long} second"),
    ]
    names = [draft.fields["name"] for draft in crontab.convert("\n".join(lines)).drafts]
    assert names[:5] == ["x (0 1 * * *)", "x (0 2 * * *)", "x (0 3 * * *)", "Backup (0 1 * * *)", "Backup (0 2 * * *)"]
    assert [convert_single(line)["name"] for line in lines] == names
    assert len(set(names)) == len(lines)


def test_names_are_unique_and_reproducible():
    text = "0 3 * * * x\n0 3 * * * x\n"
    assert [draft.fields["name"] for draft in crontab.convert(text).drafts] == ["x (0 3 * * *)", "x (0 3 * * *) 2"]
    assert crontab.convert(text) == crontab.convert(text)
    names = Names()
    assert [names.unique(name) for name in ("a", "a 2", "a", "a", 250 * "b", 250 * "b")] == [
        "a", "a 2", "a 3", "a 4", 200 * "b", 198 * "b" + " 2"
    ]  # fmt: skip


FIELDS = (
    ["0", "*", "*/15", "5-10", "0,30", "7-59/13"],
    ["0", "3", "*", "*/6", "8-18", "22,23"],
    ["*", "*", "13", "1-7", "*/2", "31", "1,15"],
    ["*", "*", "2", "JAN,jul", "3-11", "*/4"],
    ["*", "*", "0", "7", "mon-fri", "FRI", "*/2", "5-7"],
)
lines = st.tuples(*map(st.sampled_from, FIELDS)).map(" ".join)


@settings(max_examples=60)
@given(texts=st.lists(lines, min_size=1, max_size=4), day=st.integers(0, 700))
def test_a_converted_crontab_is_due_in_the_same_minutes(texts, day):
    start = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(days=day)
    result = crontab.convert("".join(f"{text} command\n" for text in texts))
    assert len(result.drafts) + len(result.problems) == len(texts)
    for draft in result.drafts:
        number = int(draft.place.rpartition(":")[2])
        expected = []
        for slot in CronSim(texts[number - 1], start - timedelta(seconds=1)):
            if slot > start + timedelta(days=12):
                break
            expected.append(slot)
        assert slots(draft.fields["schedule"], start, 12) == expected


@settings(max_examples=60)
@given(text=st.text(alphabet="01259*/,-@%# \t\n\r\\\"'=ABCTZSHELmonreboot\u2028", max_size=200), system=st.booleans())
def test_each_line_of_any_text_becomes_a_task_a_problem_a_variable_or_a_comment(text, system):
    result = crontab.convert(text, system=system)
    places = [each.place for each in (*result.drafts, *result.problems)]
    assert len(places) == len(set(places))
    numbers = [number for number, line in enumerate(text.split("\n"), 1) if line.strip() and line.strip()[0] != "#"]
    without_result = {f"crontab:{number}" for number in numbers} - set(places)
    lines = text.split("\n")
    assert all("=" in lines[int(place.rpartition(":")[2]) - 1] for place in without_result)
    names = [draft.fields["name"] for draft in result.drafts]
    assert len(names) == len(set(names))
    assert all(0 < len(name) <= MAX_NAME for name in names)


def test_a_number_with_thousands_of_digits_is_reported_as_a_problem():
    assert len(crontab.convert("9" * 5000 + " * * * * x").problems) == 1


MIDNIGHT = "2000-01-01T00:00:00+00:00"


def days(number, zone="UTC", midnight=MIDNIGHT):
    return {"type": "rrule", "rule": f"FREQ=DAILY;INTERVAL={number}", "starts": midnight, "timezone": zone}


def cron(expression, timezone="UTC"):
    return {"type": "cron", "expression": expression, "timezone": timezone}


def test_json_lines_are_reported_with_their_place_and_duplicate_names_are_rejected():
    result = conversion.definitions(
        "f", ['{"name": "a"}', "", "nonsense", "[]", "{}", '{"name": "a"}', '{"name": NaN}']
    )
    conversion.reject_duplicates(result)
    assert [(draft.place, draft.fields) for draft in result.drafts] == [("f:1", {"name": "a"})]
    assert [text.partition(": ")[0] for text in reasons(result)] == ["f:3", "f:4", "f:5", "f:7", "f:6"]
    assert reasons(result)[-1] == "f:6: the name 'a' is already used at f:1. Give each a name"


@pytest.mark.parametrize(
    ("line", "runs", "overlap"),
    [
        ("0 9 * * * -n echo -n done", "failed", "allow"),
        ("0 9 * * * -q echo -n done", "with_output", "allow"),
        ("0 9 * * * -s\techo -n done", "with_output", "skip"),
        ("0 9 * * * -ns echo -n done", "failed", "skip"),
        ("0 9 * * * -s -q  -n echo -n done", "failed", "skip"),
        ("-0 9 * * * echo -n done", "with_output", "allow"),
        ("-0 9 * * * -n echo -n done", "failed", "allow"),
    ],
)
def test_the_flags_of_cronie_and_bsd_are_converted(line, runs, overlap):
    with_user = line.replace("* * *", "* * * root")
    for text, system in ((line, False), (with_user, True)):
        task = convert_single(f"MAILTO=ops@example.com\n{text}", system=system, as_worker=True)
        assert (task["name"], task["kwargs"]["argv"][2]) == ("echo -n done (0 9 * * *)", "echo -n done")
        assert (task["notify"], task["overlap"]) == ({"email": ["ops@example.com"], "runs": runs}, overlap)


@pytest.mark.parametrize("command", ["-x echo done", "-n", "-nice echo done"])
def test_an_unknown_flag_is_refused(command):
    assert "its command begins with -" in reasons(crontab.convert(f"@daily {command}"))[0]
