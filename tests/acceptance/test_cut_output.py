"""Followers of a command that prints more than its result keeps."""

import pytest
from support import receivers
from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER


@pytest.fixture(scope="module")
def echo():
    with receivers.echo() as server:
        yield server


def test_followers_get_the_excerpt_with_a_warning_unless_they_ask_for_the_whole(stack, echo):
    stack.start_worker(PUNCTUAL_SHELL="on")
    poll(lambda: "shell.run" in stack.api.get("/targets").text, within=30, every=0.1)
    backup = stack.create(target="shell.run", args=[["seq", "10000"]], schedule={"type": "manual"})

    def follow(target, **kwargs):
        return stack.create(target=target, kwargs=kwargs, schedule={"type": "after", "task": backup["id"]})

    def outcome(task):
        [run] = stack.ended(task, within=30)
        return run, stack.api.get(f"/runs/{run['id']}/output").text

    command = follow("shell.run", argv=["sh", "-c", 'echo "$A" | tail -1'], env={"A": "{{caused_by.result.stdout}}"})
    request = follow("http.request", url=echo.url, method="POST", json="{{caused_by.result.stdout}}")
    strict = follow("http.request", url=echo.url, method="POST", json="{{caused_by.result.stdout:whole}}")
    assert "{{caused_by.result.stdout:whole}}" in request["warnings"][0]
    assert not strict.get("warnings")
    stack.api.post(f"/tasks/{backup['id']}/run").raise_for_status()

    run, output = outcome(command)
    assert (run["result"]["stdout"], run["result"]["stderr"]) == ("10000\n", "")
    assert output.count("is incomplete") == 1
    run, output = outcome(request)
    assert "bytes left out" in run["result"]["body"]
    assert output.count("is incomplete") == 1
    assert f"POST {echo.url}" in output
    run, _ = outcome(strict)
    assert "16,384 characters" in run["error"]["message"]
