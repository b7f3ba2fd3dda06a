"""A reader follows the Django and Flask guides. The examples then lose their database connections, and Punctual."""

import re
import shutil
import socket
import sys
from contextlib import contextmanager
from uuid import uuid4

import psycopg
import pytest
from dotenv import dotenv_values, set_key
from manual import machine
from sqlalchemy import make_url
from support.stores import GIVEN, ROOT, need, new_database, poll

import punctual

pytestmark = [pytest.mark.package, pytest.mark.timeout(900)]  # dozens of steps

LOCAL_FILES = shutil.ignore_patterns(".data", ".env", ".venv", "db.sqlite3", "cookies.txt")
"""The files of a developer who has tried an example in this clone."""


class Project:
    """A copy of an example on the reader's machine, with its own PostgreSQL database."""

    name: str
    driver: str
    reminders: str
    notifications: str

    def __init__(self, reader, url, connection):
        self.reader = reader
        self.connection = connection
        self.guide = (ROOT / f"docs/guides/{self.name}.md").read_text()
        example = f"examples/{self.name}_site"
        self.folder = shutil.copytree(ROOT / example, reader.folder / example, ignore=LOCAL_FILES)
        set_key(self.folder / ".env.example", "DATABASE_URL", with_driver(url, self.driver))

    def texts(self, table):
        return [text for (text,) in self.connection.execute(f"SELECT text FROM {table} ORDER BY id")]

    def client(self):
        settings = dotenv_values(self.folder / ".data/client.env")
        return punctual.Client(settings["PUNCTUAL_URL"], settings["PUNCTUAL_KEY"])

    def run(self, task):
        with self.client() as client:
            run = client.wait_for_run(client.run_task(task)["id"], timeout=300)
        assert (run["state"], run["attempt"]) == ("succeeded", 1), run

    def terminate_connections(self):
        """Close the project's database connections, and return their number."""
        return self.connection.execute(
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity"
            " WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
        ).rowcount

    @contextmanager
    def without_punctual(self):
        """Give the site an address of Punctual that refuses connections."""
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            self.reader.type(f"export PUNCTUAL_URL=http://127.0.0.1:{closed.getsockname()[1]}", "")
            self.restart_site()
            yield

    def restart_site(self):
        """Do nothing, because each command is a new process."""


class Django(Project):
    name = "django"
    driver = "postgresql"
    reminders = "reminders_reminder"
    notifications = "reminders_notification"

    def remind(self, text, expected_id):
        self.reader.type(f"python manage.py remind demo {text} --seconds 3600", f"Created reminder {expected_id}\n…")

    def cancel(self, reminder_id):
        self.reader.type(f"python manage.py cancel_reminder demo {reminder_id}", f"Cancelled reminder {reminder_id}\n…")


class Flask(Project):
    name = "flask"
    driver = "postgresql+psycopg"
    reminders = "reminder"
    notifications = "notification"
    curl = "curl -s -b cookies.txt 127.0.0.1:9000/reminders"

    def remind(self, text, expected_id):
        self.reader.type(f"""{self.curl} --json '{{"text": "{text}", "seconds": 3600}}'""", f'{{"id":{expected_id}}}')

    def cancel(self, reminder_id):
        self.reader.type(f"{self.curl}/{reminder_id} -X DELETE -w '%{{http_code}}'", "204")

    def restart_site(self):
        self.reader.stop("site")
        self.reader.start("site", "$ flask run --port 9000\n* Running on …\n")


def with_driver(url, driver):
    return make_url(url).set(drivername=driver).render_as_string(hide_password=False)


@pytest.fixture(scope="module")
def installation(tmp_path_factory):
    return machine.install(tmp_path_factory.mktemp("installation"))


@pytest.fixture(params=[Django, Flask], ids=lambda kind: kind.name)
def project(request, installation):
    need("PostgreSQL", there=GIVEN["DATABASE_URL"])
    need("curl", there=shutil.which("curl"))
    with (
        new_database(f"example_{uuid4().hex[:8]}") as url,
        psycopg.connect(with_driver(url, "postgresql"), autocommit=True) as connection,
        machine.reader(installation) as reader,
    ):
        yield request.param(reader, url, connection)


def test_the_example_of_a_guide_runs_on_its_own_database_and_survives_outages(project):
    steps, _, unit_tests = project.guide.partition(f"\n## Test your {project.name.title()} project without a server\n")
    first_section = re.search(r"^## .*?(?=^## )", steps, re.MULTILINE | re.DOTALL)[0]
    project.reader.follow(steps.replace(first_section, ""))
    follow_with_own_python(project, first_section)
    assert_only_the_second_reminder_was_sent(project)
    assert_jobs_run_after_lost_connections(project)

    project.remind("Cancelled", expected_id=3)
    with project.without_punctual():
        project.cancel(3)
        project.remind("Unscheduled", expected_id=4)
        project.reader.follow(unit_tests)
    assert_only_the_unscheduled_reminder_is_sent(project)
    assert project.reader.compared >= len(re.findall(r"^\$ ", project.guide, re.MULTILINE))


def follow_with_own_python(project, section):
    """Type a section that needs a running server, and the project's own environment."""
    python = project.folder / ".venv/bin/python"
    python.parent.mkdir(parents=True)
    python.write_text(f'#!/bin/sh\nPYTHONPATH={project.reader.env["PYTHONPATH"]} exec {sys.executable} "$@"\n')
    python.chmod(0o755)
    project.reader.follow(section)
    with project.client() as client:
        names = [task["name"] for task in client.tasks() if task["target"].startswith("site/")]
    assert names
    for name in names:
        project.run(name)


def assert_only_the_second_reminder_was_sent(project):
    assert (project.texts(project.notifications), project.texts(project.reminders)) == (["Tea"], [])
    with project.client() as client:
        assert [task["name"] for task in client.tasks(target="reminders.send")] == ["reminder/2"]
        assert client.get_task("reminders.clean_up")["schedule"]["expression"] == "0 3 * * *"


def assert_jobs_run_after_lost_connections(project):
    def run_and_disconnect():
        project.connection.execute(
            f"INSERT INTO {project.notifications} (user_id, text, created_at)"
            f" SELECT user_id, 'Old', now() - interval '31 days' FROM {project.notifications}"
        )
        project.run("reminders.clean_up")
        assert project.texts(project.notifications) == ["Tea"]
        return project.terminate_connections()

    for _ in range(5):  # more runs than processes, so a process with a closed connection gets another run
        poll(run_and_disconnect, within=60)  # repeats the run if its process has already exited


def assert_only_the_unscheduled_reminder_is_sent(project):
    project.run("reminder/3")
    project.run("reminders.send_overdue")
    assert (project.texts(project.notifications), project.texts(project.reminders)) == (["Tea"], ["Unscheduled"])
    project.connection.execute(f"UPDATE {project.reminders} SET due_at = now() - interval '6 minutes'")
    project.run("reminders.send_overdue")
    assert (project.texts(project.notifications), project.texts(project.reminders)) == (["Tea", "Unscheduled"], [])
