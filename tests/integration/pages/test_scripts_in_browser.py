"""Scripts that are typed into the form in Chromium, and then executed."""

import re
import subprocess

import pytest
from playwright.sync_api import expect
from support.tabs import assert_accessible, signed_in_tab

from app import db
from app.models import Target

TASKS = "/api/v1/tasks"
SEARCH = "if seq 1 200000 | grep -q 5; then echo found; else echo missing; fi"
TICKED = "Ticked, because the command has several lines."


@pytest.fixture
def page(chromium, url, client):
    with db.transaction() as session:
        known = {"queue": "default", "documentation": "", "signature": "()", "last_seen_at": db.now(session)}
        session.merge(Target(name="shell.run", **known))
    with signed_in_tab(chromium, url) as page:
        yield page


def type_script(page, script):
    page.goto("/tasks/new?target=shell.run")
    expect(page.get_by_label("Stop at the first error")).to_be_hidden()
    page.get_by_label("Command", exact=True).fill(script)
    page.get_by_label("Run in a shell").check()


def save(page, client):
    page.locator("button.primary[name=save]").click()
    page.wait_for_url(lambda url: not url.endswith("/edit") and "/new" not in url)
    return client.get(f"{TASKS}/{page.url.rpartition('/')[2]}").json


def outcome(task, folder):
    done = subprocess.run(task["kwargs"]["argv"], capture_output=True, text=True, cwd=folder, check=False)
    return done.returncode, done.stdout.strip()


@pytest.mark.parametrize(
    ("script", "stops", "expected"),
    [
        ("cd /missing\ntouch backup.tgz\necho backup done", True, (1, "")),
        ("cd /missing\necho goes on", False, (0, "goes on")),
        ("#!/bin/bash -e\nfalse\necho done", True, (1, "")),
        ("#!/usr/bin/env bash\nfalse\necho as written", False, (0, "as written")),
        (f"#!/bin/sh\n{SEARCH}", False, (0, "found")),
        ("#!/usr/bin/env python3\nprint(1 | 2)", True, (0, "3")),
        (SEARCH, False, (0, "found")),
    ],
)
def test_a_script_runs_as_the_form_shows_it(*, page, client, tmp_path, script, stops, expected):
    type_script(page, script)
    expect(page.get_by_label("Stop at the first error")).to_be_checked()
    page.get_by_label("Stop at the first error").set_checked(stops)
    task = save(page, client)
    assert not re.search("has no effect|pipefail|will not stop", " ".join(page.locator(".lasting").all_inner_texts()))
    assert (outcome(task, tmp_path), list(tmp_path.glob("*.tgz"))) == (expected, [])
    page.goto(f"/tasks/{task['id']}/edit")
    expect(page.get_by_label("Command", exact=True)).to_have_value(script)
    assert save(page, client)["version"] == task["version"]


def test_the_preview_and_the_saved_task_warn_of_a_catch(page, client):
    script, warning = "#!/bin/sh\ndf", "will not stop"
    type_script(page, script)
    expect(page.locator("#preview")).to_contain_text(warning)
    assert_accessible(page)
    save(page, client)
    expect(page.get_by_text(warning)).to_be_visible()


@pytest.mark.parametrize("shell", [["sh", "-c"], ["bash", "-o", "pipefail", "-c"]], ids=["0.6.0", "0.7.0"])
def test_a_script_of_an_earlier_release_keeps_its_shell_until_that_is_unticked(page, client, register, shell):
    script = "#!/bin/bash -e\nfalse\necho done"
    task = register(target="shell.run", kwargs={"argv": [*shell, script]})
    page.goto(f"/tasks/{task['id']}/edit")
    expect(page.get_by_label("Stop at the first error")).to_be_hidden()
    assert save(page, client)["version"] == task["version"]
    page.goto(f"/tasks/{task['id']}/edit")
    page.get_by_label("Command", exact=True).fill(f"{script} today")
    assert save(page, client)["kwargs"] == {"argv": [*shell, f"{script} today"]}
    page.goto(f"/tasks/{task['id']}/edit")
    page.get_by_label("Keep the shell").uncheck()
    assert save(page, client)["kwargs"] == {"argv": ["/bin/bash", "-e", "-c", f"{script} today"]}


def test_a_second_line_ticks_the_shell_visibly(page, client, tmp_path):
    page.goto("/tasks/new?target=shell.run")
    page.get_by_label("Command", exact=True).press_sequentially("cd /\npwd\necho done")
    expect(page.get_by_label("Run in a shell")).to_be_checked()
    expect(page.get_by_text(TICKED)).to_be_visible()
    expect(page.locator("#call")).to_contain_text("pipefail")
    assert_accessible(page)
    assert outcome(save(page, client), tmp_path) == (0, "/\ndone")


@pytest.mark.parametrize(
    ("command", "argv"),
    [
        ("\ndf -h\n", ["df", "-h"]),
        ("df \\\n  -h", ["df", "-h"]),
        ("echo 'a\nb'", ["echo", "a\nb"]),
        ('echo "a\\"\nb"', ["echo", 'a"\nb']),
    ],
)
def test_one_command_on_several_lines_gets_no_shell(page, client, command, argv):
    page.goto("/tasks/new?target=shell.run")
    page.get_by_label("Command", exact=True).press_sequentially(command)
    assert save(page, client)["kwargs"] == {"argv": argv}


def test_a_stored_command_stays_without_a_shell_if_its_second_line_is_removed_again(page, client, register):
    task = register(target="shell.run", kwargs={"argv": ["df", "-h"]})
    page.goto(f"/tasks/{task['id']}/edit")
    page.get_by_label("Command", exact=True).fill("df -h\ndate")
    expect(page.get_by_label("Run in a shell")).to_be_checked()
    page.get_by_label("Command", exact=True).fill("df -h")
    expect(page.get_by_text(TICKED)).to_be_hidden()
    assert save(page, client)["version"] == task["version"]


def test_a_stored_script_keeps_its_shell_with_one_line(page, client, register):
    task = register(target="shell.run", kwargs={"argv": ["bash", "-c", "cd /\npwd"]})
    page.goto(f"/tasks/{task['id']}/edit")
    page.get_by_label("Command", exact=True).fill("pwd")
    assert save(page, client)["kwargs"] == {"argv": ["bash", "-c", "pwd"]}


def test_an_unticked_shell_stays_unticked_and_the_refusal_names_both_remedies(page):
    page.goto("/tasks/new?target=shell.run")
    command, box = page.get_by_label("Command", exact=True), page.get_by_label("Run in a shell")
    command.fill("df\n-h")
    box.uncheck()
    expect(page.get_by_text(TICKED)).to_be_hidden()
    command.fill("df\n-h\n/")
    page.locator("button.primary[name=save]").click()
    expect(page.locator("#errors")).to_contain_text("Tick “Run in a shell”, or continue a single command")
    page.wait_for_load_state()
    command.fill("df\n-h")
    expect(box).not_to_be_checked()


def test_the_dialog_of_a_run_ticks_the_shell_too(page, register):
    task = register(target="shell.run", kwargs={"argv": ["df"]})
    page.goto(f"/tasks/{task['id']}#other")
    page.get_by_label("Command", exact=True).fill("df\ndate")
    expect(page.get_by_label("Run in a shell")).to_be_checked()
    expect(page.get_by_text(TICKED)).to_be_visible()


def test_call_a_function_offers_the_projects_own_python(page, client):
    page.goto("/tasks/new")
    page.get_by_text("Call a function").click()
    expect(page.get_by_label("Project folder")).to_be_hidden()
    page.get_by_text("Any function, as a command").click()
    expect(page.get_by_label("Target", exact=True)).to_be_hidden()
    page.get_by_label("Function", exact=True).fill("app.jobs:nightly")
    page.get_by_label("Project folder").fill("/srv/shop")
    page.get_by_label("Python", exact=True).fill("uv run python")
    page.get_by_label("Arguments (JSON object)", exact=True).fill('{"region": "eu"}')
    expect(page.locator("#call")).to_contain_text('app.jobs:nightly(region="eu")')
    assert_accessible(page)
    task = save(page, client)
    call = {"function": "app.jobs:nightly", "kwargs": {"region": "eu"}}
    assert task["kwargs"] == {"argv": ["uv", "run", "python"], "cwd": "/srv/shop", "call": call}
    assert task["name"] == "app.jobs:nightly"
