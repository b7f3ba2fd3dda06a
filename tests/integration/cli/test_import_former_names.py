"""A crontab import keeps the tasks that 0.8.0 has named after their passwords and flags."""

import re
import shlex

import pytest

from app import db
from app.models import Target

pytestmark = pytest.mark.thorough

FIRST, SECOND, THIRD = "S3cr3tPw99", "Hunter2Hunter2", "R0tated0ne"
MASKED = "mysql -p*** (0 1 * * *)"
LONG = " shop" * 20
SHORTENED = "mysql -pS3cr3tPw99 shop shop shop shop shop shop shop shop shop shop sho… af08de (0 1 * * *)"


def line(password, rest=""):
    return f"0 1 * * * mysql -p{password}{rest}\n"


@pytest.fixture
def tasks(client):
    """Return a function that returns the command of each task by its name."""

    def call():
        items = client.get("/api/v1/tasks").json["items"]
        return {task["name"]: task["kwargs"].get("argv", [None])[-1] for task in items}

    return call


@pytest.fixture
def import_(punctual, tmp_path):
    """Return a function that imports a crontab, and returns the notes."""
    with db.transaction() as session:
        details = {"queue": "default", "signature": "()", "documentation": "", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", **details))

    def call(text, *options, file="jobs.cron"):
        (tmp_path / file).write_text(text)
        return punctual("import", str(tmp_path / file), "--from", "crontab", "--timezone=UTC", *options).stderr

    return call


@pytest.fixture
def former(register, tmp_path, import_):
    """Return a function that creates a task as the import of 0.8.0 did."""

    def call(command, name=None, prefix="", **fields):
        task = {
            "name": prefix + (name or f"{command} (0 1 * * *)"),
            "description": f"From the crontab {tmp_path / 'jobs.cron'}.",
            "target": "shell.run",
            "kwargs": {"argv": ["/bin/sh", "-c", command], "env": {}},
            "schedule": {"type": "cron", "expression": "0 1 * * *", "timezone": "UTC"},
        }
        return register(**task | fields)

    return call


@pytest.mark.parametrize("file", ["jobs.cron", "renamed.cron"])
@pytest.mark.parametrize("above", ["", "REGION=eu\n", "SHELL=/bin/bash\n", "CRON_TZ=Asia/Tokyo\n"])
def test_a_former_name_stays_and_is_pointed_out(former, import_, tasks, above, file):
    task = former(f"mysql -p{FIRST}")
    notes = import_(above + line(FIRST), file=file)
    assert list(tasks()) == [task["name"]]
    assert f"punctual tasks change {task['id']} --name '{MASKED}'" in notes
    assert FIRST not in notes


@pytest.mark.parametrize("options", [[], ["--dry-run"], ["--owner=web2", "--prune"]])
def test_a_former_name_stays_with_a_prefix_and_a_queue(former, import_, tasks, options):
    task = former(f"mysql -p{FIRST}", prefix="web2: ", labels={"owner": "web2"} if "--prune" in options else {})
    notes = import_("SHELL=/bin/bash\n" + line(FIRST), "--prefix=web2: ", "--queue=web2", *options)
    assert list(tasks()) == [task["name"]]
    assert re.search(r"^0 (would be )?created, 1 (would be )?updated, 0 unchanged$", notes, re.MULTILINE)
    assert f"--name 'web2: {MASKED}'" in notes
    assert FIRST not in notes


def test_the_former_name_of_another_prefix_is_left_alone(former, import_, tasks):
    task = former(f"mysql -p{FIRST}", prefix="web2: ")
    assert FIRST not in import_(line(FIRST))
    assert tasks().keys() == {task["name"], MASKED}


@pytest.mark.parametrize("expression", ["0 1 * * *", "* * * * *", "@daily"])
def test_a_former_name_stays_after_its_task_got_another_target(former, import_, tasks, expression):
    task = former("", name=f"mysql -p{FIRST} ({expression})", target="debug.echo", kwargs={})
    import_(f"{expression} mysql -p{FIRST}")
    assert list(tasks()) == [task["name"]]


def test_a_former_name_from_a_comment_stays_if_the_command_changes(former, import_, tasks):
    names = [f"Dump, password: {FIRST} (0 1 * * *){number}" for number in ("", " 2")]
    former("a", name=names[0])
    former("b", name=names[1])
    notes = import_("".join(f"# Dump, password: {FIRST}\n0 1 * * * {command}\n" for command in "ac"))
    assert tasks() == {names[0]: "a", names[1]: "c"}
    assert (notes.count("Rename it"), FIRST in notes) == (2, False)


def test_the_suggested_commands_rename_the_tasks_for_good(former, import_, tasks, punctual):
    for password in (FIRST, SECOND):
        former(f"mysql -p{password}")
    for command in re.findall(r"Rename it: punctual (.*)", import_(line(FIRST) + line(SECOND))):
        punctual(*shlex.split(command))
    assert "Rename it" not in import_(line(SECOND) + line(FIRST))
    assert tasks() == {MASKED: f"mysql -p{FIRST}", f"{MASKED} 2": f"mysql -p{SECOND}"}


def test_lines_that_differ_only_in_their_passwords_stay_apart(import_, tasks):
    import_(line(FIRST) + line(SECOND))
    for text, file in ((line(THIRD), "other.cron"), (line(SECOND) + line(FIRST), "jobs.cron")) * 2:
        import_(text, file=file)
        assert tasks() == {
            MASKED: f"mysql -p{FIRST}",
            f"{MASKED} 2": f"mysql -p{SECOND}",
            f"{MASKED} 3": f"mysql -p{THIRD}",
        }


def test_a_new_line_beside_a_former_name_gets_its_own_task(former, import_, tasks):
    task = former(f"mysql -p{FIRST}")
    import_(line(SECOND) + line(FIRST))
    assert tasks() == {task["name"]: f"mysql -p{FIRST}", MASKED: f"mysql -p{SECOND}"}


@pytest.mark.parametrize("rest", ["", LONG])
@pytest.mark.parametrize("is_former", [False, True])
def test_a_changed_password_updates_its_task(former, import_, tasks, is_former, rest):
    if is_former:
        former(f"mysql -p{FIRST}{rest}", name=SHORTENED if rest else None)
    import_(line(FIRST, rest))
    [name] = tasks()
    import_(line(THIRD, rest))
    assert tasks() == {name: f"mysql -p{THIRD}{rest}"}


def test_the_note_about_a_removed_line_masks_its_password(former, import_):
    former(f"mysql -p{FIRST}")
    assert f"'{MASKED}' has no line in this crontab" in import_("@daily true")


def test_a_line_with_flags_repairs_its_former_task(former, import_, tasks):
    former("sync")
    former("-n sync")
    for flags in ("-n", "-n", "-ns"):
        import_(f"0 1 * * * {flags} sync\n0 1 * * * sync\n")
        assert tasks() == {"-n sync (0 1 * * *)": "sync", "sync (0 1 * * *)": "sync"}


@pytest.mark.parametrize("is_repaired", [False, True])
def test_a_line_that_loses_its_flags_keeps_its_former_task(former, import_, tasks, is_repaired):
    task = former("-n sync")
    if is_repaired:
        import_("0 1 * * * -n sync")
    import_("0 1 * * * sync")
    assert tasks() == {task["name"]: "sync"}


def test_a_line_without_flags_prefers_the_task_of_its_own_name(former, import_, tasks):
    former("-n sync")
    former("sync")
    import_("SHELL=/bin/bash\n0 1 * * * sync")
    assert tasks() == {"-n sync (0 1 * * *)": "-n sync", "sync (0 1 * * *)": "sync"}


def test_a_line_with_flags_keeps_its_task_if_its_comment_changes(former, import_, tasks):
    former("-n sync", name="Monday (0 1 * * *)")
    import_("# Tuesday\n0 1 * * * -n sync")
    assert tasks() == {"Monday (0 1 * * *)": "sync"}


def test_a_new_flag_ends_the_mails_of_successful_runs(import_, client, configure):
    configure(PUNCTUAL_MAIL_FROM="punctual@example.com", PUNCTUAL_SMTP_URL="smtp://127.0.0.1:1")
    for flags in ("", "-n"):
        import_(f"MAILTO=ops@example.com\n@daily {flags} sync", "--mail")
    [task] = client.get("/api/v1/tasks").json["items"]
    assert (task["notify"]["email"], task["notify"]["runs"]) == (["ops@example.com"], "failed")


def test_a_warning_of_the_server_masks_a_former_name(former, import_):
    former(f"mysql -p{FIRST} | gzip")
    notes = import_(line(FIRST, " | gzip"))
    assert "warning: mysql -p*** | gzip (0 1 * * *): Only the last command of a pipeline" in notes
    assert FIRST not in notes


def test_the_table_of_changes_masks_names_and_commands(former, punctual, tmp_path):
    former(f"mysql -p{FIRST}", labels={"owner": "db"})
    former(f"mysqldump -p{SECOND}", labels={"owner": "db"})
    (tmp_path / "jobs.cron").write_text(line(THIRD))
    options = ("--from=crontab", "--timezone=UTC", "--owner=db", "--prune")
    table = punctual("import", str(tmp_path / "jobs.cron"), *options).stdout
    assert re.search(r"^update\s+mysql -p\*\*\* \(0 1 .*kwargs\.", table, re.MULTILINE)
    assert re.search(r"^delete\s+mysqldump -p\*\*\* \(0 1 ", table, re.MULTILINE)
    assert not re.search(f"{FIRST}|{SECOND}|{THIRD}", table)


KEY, OTHER_KEY = "Zq81mWv03LpXa7YtHn5cRd2kUe9w", "5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"


@pytest.mark.parametrize("path", ["cron/{}", "run/{}/now", "run?k={}"])
def test_lines_that_differ_only_in_a_random_part_keep_their_tasks(import_, tasks, path):
    lines = [f"0 1 * * * curl https://example.com/{path.format(key)}\n" for key in (KEY, OTHER_KEY)]
    import_("".join(lines))
    first = tasks()
    assert len(first) == 2
    assert not re.search(f"{KEY[:8]}|{OTHER_KEY[:8]}", str(list(first)))
    import_("".join(reversed(lines)))
    assert tasks() == first


def test_parts_of_a_crontab_that_differ_only_in_an_id_get_two_tasks(import_, tasks):
    for key in (KEY, OTHER_KEY):
        import_(f"0 1 * * * curl https://example.com/customers/{key}/sync\n")
    assert len(tasks()) == 2


@pytest.mark.parametrize("file", ["jobs.cron", "moved.cron"])
@pytest.mark.parametrize(
    "title",
    [
        f"mysql -p*** && curl https://u:***@example.com/run/{KEY}",
        "mysql -p*** && curl https://u:***@example.com/run/Zq81mWv03LpXa7YtHn5cRd… 1a2b3c",
    ],
)
def test_a_task_that_has_a_key_in_its_name_is_found_again(former, import_, tasks, title, file):
    command = f"mysql -p{FIRST} && curl https://u:{SECOND}@example.com/run/{KEY}"
    task = former(command, name=f"{title} (0 1 * * *)")
    assert "Rename it" in import_(f"0 1 * * * {command}\n", file=file)
    assert tasks() == {task["name"]: command}
    import_(f"0 1 * * * {command.replace(FIRST, THIRD)}\n", file=file)
    assert tasks() == {task["name"]: command.replace(FIRST, THIRD)}
