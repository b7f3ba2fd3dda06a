"""The command line prints no secret from the arguments of a run."""

import json

from support.browsing import fail_all

SECRET = "sample-4711"
KWARGS = {"env": {"PASSWORD": SECRET}, "argv": ["dump", "--token", SECRET], "days": 3}


def test_the_own_arguments_of_a_run_are_masked(punctual, client, task):
    arguments = ("--args", json.dumps([f"postgres://shop:{SECRET}@db/shop"]), "--kwargs", json.dumps(KWARGS))
    result = punctual("tasks", "run", task["id"], *arguments, "--wait", "0", "--json", code=3)
    assert SECRET not in result.output
    run = json.loads(result.stdout)
    assert run["kwargs"] == {"env": {"PASSWORD": "***"}, "argv": ["dump", "--token", "***"], "days": 3}
    assert client.get(f"/api/v1/runs/{run['id']}").json["kwargs"] == KWARGS
    fail_all()
    for command in ("show", "show --json", "retry --dry-run --json", "retry --json", "cancel --json"):
        assert SECRET not in punctual("runs", *command.split(), run["id"]).output


def test_a_script_repeats_a_run_with_its_shown_arguments_or_fails(punctual, task):
    def shown(kwargs):
        run = json.loads(punctual("tasks", "run", task["id"], "--kwargs", json.dumps(kwargs), "--json").stdout)
        return json.loads(punctual("runs", "show", run["id"], "--json").stdout)["kwargs"]

    assert shown(shown({"text": "Basic plan"})) == {"text": "Basic plan"}
    masked = json.dumps(shown({"path": "/items?page_token=p7"}))
    assert "hides a secret" in punctual("tasks", "run", task["id"], "--kwargs", masked, code=1).stderr
