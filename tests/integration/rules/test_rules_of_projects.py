"""Tasks whose target is a function or a management command of a project."""

import json
import sys
import textwrap

import pytest
from sqlalchemy import text as sql

from app import db
from app.projects import Place
from deploy.server.running.children import own_python
from workers.targets import projects  # noqa: F401 - provides the targets

MANUAL = {"type": "manual"}
PASSWORD = "k8Hq2LmZ0pXw7Rt5"

JOBS = """
    import functools, os
    from os import system
    from shutil import copy
    from other import imported

    def logged(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            return function(*args, **kwargs)
        return wrapper

    def echo(*args, **kwargs):
        return [args, kwargs]

    @logged
    def decorated():
        return "decorated"

    @functools.cache
    def cached():
        return "cached"

    async def coroutine():
        return "coroutine"

    def variables(*names):
        return [os.environ.get(name) for name in names]

    def reveal():
        raise ValueError(os.environ["DB_PASSWORD"])

    def release():
        return os.path.basename(os.getcwd())

    def _private():
        return "private"

    class Report:
        @staticmethod
        def send():
            return "sent"

    run_anything = functools.partial(os.system)
"""

COMMAND = """
    import argparse
    from django.conf import settings
    from django.core.management.base import BaseCommand

    class Command(BaseCommand):
        def add_arguments(self, parser):
            parser.add_argument("name")
            parser.add_argument("--report", type=argparse.FileType("w"))
            parser.add_argument("--times", type=int, default=1)

        def handle(self, name, times, **options):
            return f"{settings.GREETING} {name * times}"
"""

MANAGE = """
    import os, sys

    def main():
        os.environ.setdefault("DJANGO_SETTINGS_MODULE", "site_settings")
        from django.core.management import execute_from_command_line
        execute_from_command_line(sys.argv)

    if __name__ == "__main__":
        main()
"""


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(textwrap.dedent(text))


@pytest.fixture
def folder(tmp_path):
    for release in ("v1", "v2"):
        write(tmp_path / release, {"app/jobs.py": JOBS, "other.py": "def imported(): pass", ".env": ""})
    (tmp_path / "current").symlink_to("v1")
    return tmp_path / "current"


@pytest.fixture
def django_folder(folder):
    files = {
        "manage.py": MANAGE,
        "site_settings.py": "INSTALLED_APPS = ['app']\nGREETING = 'Hello'",
        "app/__init__.py": "",
        "app/management/commands/greet.py": COMMAND,
        "app/site.py": "from django.apps import apps\nREADY = apps.ready\ndef is_ready(): return READY",
    }
    write(folder, files)
    return folder


@pytest.fixture
def system_settings(folder):
    allow = ["app.jobs:*", "app.jobs:Report.send", "app.site:is_ready", "manage.py:greet"]
    project = {"dir": str(folder), "python": sys.executable, "env_file": ".env", "allow": allow}
    return {"PUNCTUAL_PROJECT_SHOP": json.dumps(project)}


def run_of(system, target, **fields):
    [run] = system.ended(system.create(target=target, **fields))
    return system.get(f"/runs/{run['id']}")


def refusal(system, target, **fields):
    answer = system.client.post("/api/v1/tasks", json={"target": target, "schedule": MANUAL, **fields})
    assert answer.status_code == 422
    return str(answer.json["errors"])


@pytest.mark.parametrize("shard_count", [1, 2])
def test_a_function_gets_its_arguments_with_their_types_and_without_placeholders(system):
    args, kwargs = [False, 1.5, "{{task}} {{secret.X}}"], {"call": None, "self": {"a": [1]}}
    assert run_of(system, "shop/app.jobs:echo", args=args, kwargs=kwargs)["result"] == [args, kwargs]
    assert "Commands need PUNCTUAL_SHELL" in refusal(system, "shell.run", args=[["ls"]])


def test_a_star_allows_the_own_public_functions_of_its_module(system):
    for name in ("decorated", "cached", "coroutine"):
        assert run_of(system, f"shop/app.jobs:{name}")["result"] == name
    assert run_of(system, "shop/app.jobs:Report.send")["result"] == "sent"


@pytest.mark.parametrize("name", ["system", "copy", "imported", "Report", "run_anything", "os"])
def test_a_star_allows_no_imported_name_and_no_class(system, folder, name):
    run = run_of(system, f"shop/app.jobs:{name}", args=[f"touch {folder}/reached"], retry={"max_attempts": 3})
    assert (run["state"], run["attempt"], run["error"]["type"]) == ("failed", 1, "NotAllowed")
    assert not (folder / "reached").exists()


def test_saving_refuses_a_name_that_no_pattern_allows(system):
    for function in ("app.jobs:os.system", "app.jobs:_private", "app.jobs:*", "os:system", "manage.py:shell"):
        assert "projects set shop" in refusal(system, f"shop/{function}")


@pytest.mark.parametrize("typed", ["app.jobs:nightly", "shop/app.job:nightly", "shop/app.jobs.nightly"])
def test_a_mistyped_target_gets_a_suggestion(system, typed):
    assert "Did you mean shop/app.jobs:nightly?" in refusal(system, typed)


def test_another_module_gets_no_suggestion_and_no_command_to_paste(system):
    message = refusal(system, "shop/os:system")
    assert "Did you mean" not in message
    assert "--allow os:system" not in message


def test_a_task_of_a_project_is_healthy_until_its_pattern_is_removed(system, punctual, configure, folder):
    task = system.create(target="shop/app.jobs:echo", schedule={"type": "cron", "expression": "@yearly"})
    system.run_for(20)
    shown = system.get(f"/tasks/{task['id']}")
    assert (shown["target_available"], shown["health"]["obstacles"]) == (True, [])
    configure(PUNCTUAL_PROJECT_SHOP=json.dumps({"dir": str(folder), "allow": ["app.other:*"]}))
    system.run_for(60)
    [obstacle] = system.get(f"/tasks/{task['id']}")["health"]["obstacles"]
    assert "projects set shop" in obstacle["remedy"]
    assert f"warning: {obstacle['message']}" in punctual("tasks", "run", task["id"]).stderr


def test_a_task_file_finds_the_target_of_a_pattern(system, punctual, tmp_path):
    (tmp_path / "tasks.yaml").write_text("- {name: echo, target: 'shop/app.jobs:echo', schedule: {type: manual}}")
    punctual("apply", str(tmp_path / "tasks.yaml"), "--owner", "shop")
    assert (
        "no worker offers" not in punctual("apply", str(tmp_path / "tasks.yaml"), "--owner", "shop", "--check").stderr
    )


def test_each_run_follows_the_link_of_a_deploy(system, folder):
    assert run_of(system, "shop/app.jobs:release")["result"] == "v1"
    folder.unlink()
    folder.symlink_to("v2")
    assert run_of(system, "shop/app.jobs:release")["result"] == "v2"


def test_the_env_file_sees_itself_and_the_variables_of_a_command_only(system, folder, monkeypatch):
    monkeypatch.setenv("OF_WORKER", "leaked")
    (folder / ".env").write_text("\ufeffexport A=1\r\nB='${A}-${PUNCTUAL_ATTEMPT}'\r\n\r\nC=${OF_WORKER:-no}\r\n")
    assert run_of(system, "shop/app.jobs:variables", args=["B", "C", "OF_WORKER"])["result"] == ["1-1", "no", None]
    (folder / ".env").write_text("B=2")
    assert run_of(system, "shop/app.jobs:variables", args=["B"])["result"] == ["2"]


def test_only_the_secret_values_of_the_env_file_are_masked(system, folder):
    (folder / ".env").write_text(f"DB_PASSWORD={PASSWORD}\nURL=postgres://shop:Zq81mmT0pa@db/shop\nSITE=shop.example")
    run = run_of(system, "shop/app.jobs:variables", args=["DB_PASSWORD", "URL", "SITE"])
    assert run["result"] == ["***", "postgres://shop:***@db/shop", "shop.example"]
    assert run_of(system, "shop/app.jobs:reveal")["error"]["message"] == "***"


@pytest.mark.parametrize(("text", "words"), [(f"A=1\n\nB='{PASSWORD}\n", "line 3"), (None, "No such file")])
def test_an_unreadable_env_file_fails_the_run_without_its_content(system, folder, text, words):
    (folder / ".env").write_text(text) if text else (folder / ".env").unlink()
    error = run_of(system, "shop/app.jobs:echo")["error"]
    assert words in error["message"]
    assert PASSWORD not in str(error)


@pytest.mark.usefixtures("django_folder")
def test_django_is_set_up_with_the_settings_of_manage_py(system):
    assert run_of(system, "shop/app.site:is_ready")["result"] is True
    run = run_of(system, "shop/manage.py:greet", args=["ab"], kwargs={"times": 2})
    assert run["result"] == "Hello abab"


def test_the_manage_py_of_another_framework_is_not_executed(system, folder):
    (folder / "manage.py").write_text("# not from django\nraise SystemExit('started the site')")
    assert run_of(system, "shop/app.jobs:cached")["result"] == "cached"
    assert "no manage.py of Django" in run_of(system, "shop/manage.py:greet")["error"]["message"]


@pytest.mark.usefixtures("django_folder")
def test_a_management_command_takes_no_other_settings_or_path(system):
    for fields in ({"args": ["--settings=x"]}, {"args": ["--pythonpath", "/"]}, {"kwargs": {"settings": "x"}}):
        assert "can run any code" in refusal(system, "shop/manage.py:greet", **fields)
    run = run_of(system, "shop/manage.py:greet", args=["ab", "--pythonp=/"])
    assert run["error"]["type"] == "NotAllowed"


def test_apply_shows_the_changed_argument_and_repeats_no_advice(system, punctual, tmp_path):
    def apply(**kwargs):
        schedule = {"type": "cron", "expression": "30 9 31 * *", "timezone": "Europe/Berlin"}
        task = {"name": "echo", "target": "shop/app.jobs:echo", "schedule": schedule, "kwargs": kwargs}
        (tmp_path / "tasks.yaml").write_text(json.dumps([task]))
        return punctual("apply", str(tmp_path / "tasks.yaml"), "--owner", "shop")

    assert "warning: echo" in apply(report={"region": "eu", "days": 1}, other="unchanged").stderr
    assert "warning" not in apply(report={"region": "eu", "days": 1}, other="unchanged").stderr
    [row] = apply(report={"days": 1, "region": "us"}, other="unchanged").stdout.splitlines()[1:]
    assert row.split() == ["update", "echo", "kwargs.report.region", "eu", "us"]


def test_the_system_command_counts_the_functions_that_run_as_programs(system, punctual):
    with db.transaction() as session:
        session.execute(sql("""UPDATE nodes SET details = details || '{"running": 1, "async_runs": 2}'"""))
    [worker] = [line for line in punctual("system").stdout.splitlines() if line.startswith("worker1@test")]
    assert worker.split()[-1] == "3"


def test_a_check_parses_the_options_of_a_command_and_empties_no_file(django_folder):
    (django_folder / "report").write_text("of last night")
    calls = [(["a", "--report=report"], False), (["a", "--time-s=2"], False), ([], False), ([], True)]
    checks = [{"function": "manage.py:greet", "args": args, "kwargs": {}, "may_omit": omits} for args, omits in calls]
    place = Place([sys.executable], {}, str(django_folder), {})
    fits, unknown, incomplete, manual = own_python.check(place, checks, ["manage.py:greet"])
    assert (fits, manual, (django_folder / "report").read_text()) == (None, None, "of last night")
    assert "unrecognized arguments: --time-s=2" in unknown
    assert "arguments are required: name" in incomplete
