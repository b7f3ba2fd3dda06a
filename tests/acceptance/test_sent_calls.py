"""The remarks of a run name the Celery calls that it has sent, and their failures."""

import pytest
from support.stack_runs import with_modules
from support.stores import poll

NOW = {"type": "now"}
SECRET = "value-of-the-secret"
WITHIN = 20


@pytest.fixture(scope="module", autouse=True)
def _worker(stack):
    secret = {"PUNCTUAL_SECRETS": "BILLING@api.example.com", "PUNCTUAL_SECRET_BILLING": SECRET}
    stack.start_worker(**with_modules("callers"), **secret)
    poll(lambda: "callers.join" in stack.api.get("/targets").text, within=WITHIN, every=0.1)


def remarks(stack, run):
    return stack.api.get(f"/runs/{run['id']}").json().get("remarks", [])


def test_a_failed_call_is_reported_from_each_executor(stack):
    targets = ("in_pool", "in_thread", "on_loop", "in_own_thread")
    tasks = [stack.create(target=f"callers.{name}", args=[f"bad {SECRET}"], schedule=NOW) for name in targets]
    for task in tasks:
        [run] = stack.ended(task, within=WITHIN)
        assert run["state"] == "succeeded", run
        poll(lambda run=run: "failed" in remarks(stack, run)[-1], within=WITHIN, every=0.1)
        assert remarks(stack, run) == [
            "Sent 1 Celery call: callers.part",
            "1 call of callers.part failed. RuntimeError: bad ***",
        ]
        assert stack.api.get(f"/runs/{run['id']}/output").text == "no line break"
        [incident] = stack.api.get("/incidents", params={"task_id": task["id"]}).json()["items"]
        assert incident["note"] == "The Celery call callers.part failed: RuntimeError: bad ***"


def test_a_canvas_has_one_short_summary(stack):
    [run] = stack.ended(stack.create(target="callers.canvas", args=[50], schedule=NOW), within=WITHIN)

    def failures():
        return sorted(line.partition(" failed.")[0] for line in remarks(stack, run)[1:])

    expected = ["1 call of callers.hang", "1 call of callers.missing", "52 calls of callers.part"]
    poll(lambda: failures() == expected, within=WITHIN, every=0.1)
    assert remarks(stack, run)[0] == (
        "Sent 54 Celery calls: callers.part | callers.forward | callers.report, callers.part (50), callers.hang,"
        " callers.recover, callers.missing"
    )


def test_only_an_exception_that_throws_does_not_list_opens_an_incident(stack, tmp_path):
    failures = tmp_path / "failures"
    failures.touch()
    task = stack.create(target="callers.expect_failures", args=[str(failures)], schedule=NOW)
    poll(lambda: len(failures.read_text().splitlines()) >= 8, within=WITHIN)
    [incident] = poll(
        lambda: stack.api.get("/incidents", params={"task_id": task["id"]}).json()["items"], within=WITHIN
    )
    assert incident["note"] == "The Celery call callers.listed failed: RuntimeError: not in the list"
    assert "TypeError" not in failures.read_text()


def test_the_error_of_a_chord_names_what_works_instead(stack):
    [run] = stack.ended(stack.create(target="callers.join", schedule=NOW), within=WITHIN)
    assert "schedule `after`" in run["error"]["message"]
    assert "--wait-for" in run["error"]["message"]
