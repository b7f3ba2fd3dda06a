"""Followers of a command that prints more than its result keeps."""

import sys

from support.stores import ON_ONE_BROKER, poll

pytestmark = ON_ONE_BROKER

JOBS = """
import punctual

def count():
    return len(punctual.current_run().caused_by.result["stdout"].split())

async def last():
    return punctual.current_run().caused_by.result.excerpt("stdout").split()[-1]
"""


def test_followers_fail_at_their_first_attempt_unless_they_ask_for_the_excerpt(stack, receiver, tmp_path):
    (tmp_path / "jobs.py").write_text(JOBS)
    stack.start_worker(PUNCTUAL_SHELL="on")
    poll(lambda: "shell.run" in stack.api.get("/targets").text, within=30, every=0.1)
    backup = stack.create(target="shell.run", args=[["seq", "10000"]], schedule={"type": "manual"})

    def follow(target, **kwargs):
        schedule = {"type": "after", "task": backup["id"]}
        return stack.create(target=target, kwargs=kwargs, schedule=schedule, retry={"max_attempts": 3})

    def readers(placeholder, function):
        return [
            follow("shell.run", argv=["sh", "-c", 'echo "$A" | tail -1'], env={"A": placeholder}),
            follow("http.request", url=receiver.url, method="POST", json=placeholder),
            follow("shell.run", argv=[sys.executable], cwd=str(tmp_path), call={"function": function}),
        ]

    strict = readers("{{caused_by.result.stdout}}", "jobs:count")
    tolerant = readers("{{caused_by.result.stdout:excerpt}}", "jobs:last")
    stack.api.post(f"/tasks/{backup['id']}/run").raise_for_status()

    for task in strict:
        [run] = stack.ended(task, within=30)
        assert (run["state"], run["attempt"]) == ("failed", 1)
        assert "excerpt" in run["error"]["message"]
    command, request, call = (stack.ended(task, within=30)[0]["result"] for task in tolerant)
    assert (command["stdout"], call) == ("10000\n", "10000")
    assert "bytes left out" in request["body"]
    assert len(receiver.seen) == 1
