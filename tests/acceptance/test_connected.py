"""Workers of another app that report to Punctual with `punctual.celery.connect`."""

import signal
from datetime import UTC, datetime

import pytest
from celery import Celery
from support.shop import ended, serving, stack  # noqa: F401 - `stack` is a fixture
from support.stack import parse
from support.stores import poll


@pytest.fixture(scope="module")
def shop(stack):
    with serving(stack) as worker:
        poll(lambda: "shop.sell" in {target["name"] for target in stack.api.get("/targets").json()["items"]})
        yield worker


def test_a_cold_shutdown_ends_its_runs_at_once(stack):  # first, while no other worker could take the runs
    with serving(stack) as worker, Celery(broker=stack.env["BROKER_URL"], set_as_current=False) as app:
        fields = {"schedule": {"type": "now"}, "retry": {"max_lost": 0}}
        started = stack.create(target="shop.sleep", args=[600], **fields)
        claimed = stack.create(target="shop.start_slowly", **fields)
        poll(lambda: stack.runs(started, state="running") and stack.runs(claimed, state="running"))
        # Celery waits for a task instead of ending it, until its main process knows that the task is active
        inspect = app.control.inspect(limit=1, timeout=10)
        poll(lambda: len((inspect.active() or {}).get(worker.hostname(), ())) == 2)
        worker.kill(signal.SIGQUIT)
        for task in (started, claimed):
            [run] = stack.ended(task)
            assert run["error"]["message"] == "The worker was stopped during this run."


def test_a_run_that_expires_in_the_queue_of_the_app_is_skipped_and_can_be_executed_after_all(stack):
    task = stack.create(target="shop.sell", schedule={"type": "now"}, args=["tea"], expires=1)
    [run] = poll(lambda: stack.runs(task), within=60)
    poll(lambda: datetime.now(UTC) > parse(run["expires_at"]))
    with serving(stack):
        [run] = stack.ended(task, within=60)
        assert (run["state"], run["reason"], run["started_at"]) == ("skipped", "expired", None)
        assert stack.api.post(f"/runs/{run['id']}/retry").is_success
        assert [run["state"] for run in stack.ended(task, within=60)] == ["succeeded"]


def test_no_report_is_lost_if_each_process_executes_one_task(stack):
    with serving(stack, "--concurrency=2", "--max-tasks-per-child=1"):
        tasks = [stack.create(target="shop.sell", schedule={"type": "now"}, args=["tea"]) for _ in range(20)]
        runs = [run for task in tasks for run in stack.ended(task, within=40)]
    assert [run["state"] for run in runs] == ["succeeded"] * 20


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_a_run_ends_once_if_the_helper_is_killed_and_its_successor_gets_sigterm(stack, tmp_path, pool):
    release = tmp_path / "release"
    with serving(stack, "-P", pool, "--concurrency=1") as worker:
        task = stack.create(target="shop.wait_for", args=[str(release)], schedule={"type": "now"})
        [run] = poll(lambda: stack.runs(task, state="running"))
        poll(lambda: "waiting" in stack.api.get(f"/runs/{run['id']}/output").text)

        def helpers():
            return [child for child in worker.container.process.children() if child.num_threads() > 3]

        [first] = helpers()
        first.kill()
        [second] = poll(lambda: [helper for helper in helpers() if helper != first], within=20)
        second.terminate()
        worker.kill(signal.SIGTERM)
        release.touch()
        assert [(run["state"], run["attempt"]) for run in stack.ended(task)] == [("succeeded", 1)]


def test_a_run_has_its_start_result_and_context(stack, shop):
    run = ended(stack, "shop.sell", "tea")
    assert (run["state"], run["result"]["item"], run["result"]["run"]) == ("succeeded", "tea", run["id"])
    lateness = parse(run["started_at"]) - parse(run["scheduled_for"])
    assert 0 <= run["lateness_ms"] == pytest.approx(lateness.total_seconds() * 1000, abs=2)
    assert run["lateness_ms"] < 10_000


def test_a_large_result_passes_through_a_chain_of_the_app_and_punctuals_worker(stack, shop):
    text = "tea " * 15_000
    chain = [stack.create(target="debug.echo", args=[text[:30_000]], schedule={"type": "interval", "every": 3600})]
    for target in ("shop.double", "shop.measure", "debug.echo"):
        chain.append(stack.create(target=target, schedule={"type": "after", "task": chain[-1]["id"]}))
    assert stack.api.post(f"/tasks/{chain[0]['id']}/run").is_success
    runs = [run for task in chain for run in stack.ended(task, within=60)]
    assert [run["caused_by"] for run in runs] == [None, *(run["id"] for run in runs[:-1])]
    assert (runs[2]["result"], runs[3]["state"]) == (len(text), "succeeded")


def test_an_app_can_forward_a_cut_result_but_not_read_it(stack, shop):
    chain = [stack.create(target="debug.echo", args=["tea " * 7_000], schedule={"type": "manual"})]
    for target in ("shop.quadruple", "shop.forward", "shop.measure"):
        schedule = {"type": "after", "task": chain[-1]["id"]}
        chain.append(stack.create(target=target, schedule=schedule, retry={"max_attempts": 3}))
    assert stack.api.post(f"/tasks/{chain[0]['id']}/run").is_success
    *_, forwarded, measured = [run for task in chain for run in stack.ended(task, within=60)]
    assert forwarded["result"]["truncated"] is True
    assert (measured["state"], measured["attempt"]) == ("failed", 1)
    assert "64 KiB" in measured["error"]["message"]


@pytest.mark.parametrize(
    ("target", "args", "state", "kind"),
    [
        ("shop.fail", ["no tea"], "failed", "ValueError"),
        ("shop.retry", [], "succeeded", None),
        ("shop.replace", [], "succeeded", None),
        ("shop.ignore", [], "succeeded", None),
        ("shop.decline", [], "failed", "Declined"),
        ("shop.reject", [], "failed", "Reject"),
        ("shop.leave", [], "failed", "WorkerLostError"),
        ("shop.die", [], "failed", "WorkerLostError"),
        ("shop.none", [], "failed", "NotRegistered"),
    ],
)
def test_each_ending_is_recorded_once(stack, shop, target, args, state, kind):
    run = ended(stack, target, *args)
    assert (run["state"], run["error"] and run["error"]["type"]) == (state, kind), run
    assert len(run["attempts"]) == (3 if kind == "WorkerLostError" else 1)


def test_a_failure_has_the_traceback_of_the_apps_own_code(stack, shop):
    error = ended(stack, "shop.fail", "no tea")["error"]
    assert error["message"] == "no tea"
    assert "raise ValueError(text)" in error["traceback"]
    assert "celery/app/trace.py" not in error["traceback"]


def test_an_exception_of_punctual_prevents_further_attempts(stack, shop):
    run = ended(stack, "shop.give_up", retry={"max_attempts": 3, "backoff": 0.1})
    assert (run["state"], run["attempt"]) == ("failed", 1)


def test_a_run_ends_at_its_timeout_even_if_the_task_ignores_it(stack, shop):
    assert ended(stack, "shop.sleep", 30, timeout=1)["error"]["type"] == "SoftTimeLimitExceeded"
    assert ended(stack, "shop.stubborn", 30, timeout=1)["error"]["type"] == "TimeLimitExceeded"


def test_a_running_task_is_cancelled_and_can_clean_up(stack, shop):
    task = stack.create(target="shop.clean_up", schedule={"type": "now"})
    run = poll(lambda: [r for r in stack.runs(task) if r["state"] == "running"], within=10)[0]
    poll(lambda: "sleeping" in stack.api.get(f"/runs/{run['id']}/output").text)  # the claim precedes its `try`
    stack.api.post(f"/runs/{run['id']}/cancel", headers={"If-Match": "*"})
    [run] = stack.ended(task)
    assert run["state"] == "cancelled"
    assert "clean" in stack.api.get(f"/runs/{run['id']}/output").text


def test_the_output_of_all_tries_is_stored(stack, shop):
    assert "not yet" in stack.api.get(f"/runs/{ended(stack, 'shop.retry')['id']}/output").text


def test_the_output_has_what_a_task_prints_and_logs_with_any_logger(stack, shop):
    output = stack.api.get(f"/runs/{ended(stack, 'shop.count', 2)['id']}/output").text
    assert [line for line in output.splitlines() if line] == [
        "customer 0",
        "customer 1",
        "no customer left",
        "the shop closes",
    ]


def test_remote_control_of_other_apps_does_not_reach_punctual(stack, shop):
    with Celery("other", broker=stack.env["BROKER_URL"]) as other:
        replies = poll(lambda: other.control.ping(timeout=2))
    assert [name for reply in replies for name in reply] == [shop.hostname()]


def test_wrong_arguments_are_rejected_when_the_task_is_created(stack, shop):
    refused = stack.api.post(
        "/tasks", json={"target": "shop.sell", "schedule": {"type": "now"}, "kwargs": {"prize": 1}}
    )
    assert refused.status_code == 422
    assert "Did you mean price?" in refused.text
