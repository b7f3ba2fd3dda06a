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
