"""A connected app and own targets beside the real SDKs of Sentry and OpenTelemetry, which report to this process.

Extend these tests if you patch anything in an app's process.
"""

import signal

import pytest
from support.collector import Collector
from support.engines import Machine
from support.nodes import Worker, WorkerContainer
from support.shop import STRANGERS, ended
from support.stack_runs import with_modules
from support.stores import BROKER, ROOT, SLOWDOWN, poll

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def stack(engine, make_stack, tmp_path_factory):
    stack = make_stack(BROKER)
    if not isinstance(stack.engine, Machine):  # the image lacks these libraries
        stack.engine = Machine(tmp_path_factory.mktemp("nodes"))
    stack.env["PUNCTUAL_EXTERNAL_TARGETS"] = "watched.before.*@watched-before,watched.after.*@watched-after"
    stack.env["PUNCTUAL_SHELL"] = "on"
    stack.start("web")
    stack.start("beat")
    yield stack
    stack.stop_all()
    if stack.engine is not engine:
        stack.engine.close()


@pytest.fixture(scope="module")
def collector():
    collector = Collector()
    yield collector
    collector.server.shutdown()
    collector.server.server_close()


@pytest.fixture(scope="module", params=["before", "after"])
def order(request, stack, collector):
    """Run Punctual's worker, and the app's worker and beat, with the libraries loaded before or after Punctual."""
    monitors = {"MONITORS_ORDER": request.param, "MONITORS_URL": collector.url}
    stack.start_worker(**with_modules("watched_targets"), **monitors)
    stack.wait_ready()
    env = monitors | {
        "PATH": stack.env["PATH"],
        "PYTHONPATH": f"{ROOT}:{STRANGERS}",
        "BROKER_URL": stack.env["BROKER_URL"],
        "PUNCTUAL_URL": f"http://127.0.0.1:{stack.port}",
        "PUNCTUAL_KEY": stack.env["PUNCTUAL_ADMIN_KEY"],
    }
    nodes = []

    def start(kind, *options):
        command = ["celery", "-A", "watched", kind, "--loglevel=INFO", *options]
        started = stack.engine.python(f"watched-{kind}", command, env, STRANGERS)
        nodes.append(Worker(WorkerContainer(started), stack.app))

    try:
        start("worker", "--concurrency=1", "--without-mingle", "--without-gossip")
        poll(lambda: f"watched.{request.param}.threads" in stack.api.get("/targets").text, within=60, every=0.3)
        start("beat", "--scheduler", "punctual.celery:Scheduler")
        yield request.param
    finally:
        for node in nodes:
            node.kill(signal.SIGTERM)
        for node in nodes:
            node.container.wait(within=30 * SLOWDOWN)
            print(node.container.tail(30))
            node.teardown()


def has_span(collector, name, run):
    spans = [span for trace in list(collector.spans.values()) for _, span in trace]
    return any(span.name == name and run["id"] in str(span.attributes) for span in spans)


@pytest.mark.parametrize("target", ["watched.{}.threads", "own.plain", "own.threaded", "own.coroutine"])
def test_threads_see_their_run_and_opentelemetry_gets_its_span(stack, collector, order, target):
    for _ in range(2):  # the first run of a process patches its threads
        run = ended(stack, target.format(order))
        assert run["state"] == "succeeded", run["error"]
        assert set(run["result"].values()) == {run["id"]}
    poll(lambda: has_span(collector, f"run/{target.format(order)}", run), within=30, every=0.1)


@pytest.mark.parametrize("target", ["watched.{}.fail", "own.fail", "own.fail_threaded", "own.fail_coroutine"])
def test_sentry_gets_the_error_of_a_run(stack, collector, order, target):
    text = f"error of {target} {order}"
    assert ended(stack, target.format(order), text)["error"]["message"] == text
    poll(lambda: any(text in str(each.get("exception")) for each in collector.reports), within=30, every=0.1)


@pytest.mark.usefixtures("order")
def test_built_in_targets_work_beside_the_libraries(stack, collector):
    assert ended(stack, "shell.run", ["echo", "done"])["result"]["stdout"] == "done\n"
    assert ended(stack, "http.request", collector.url, "POST")["result"]["status"] == 200


@pytest.mark.parametrize("entry", ["interval", "crontab", "rule", "conditional"])
def test_a_followed_entry_runs_and_checks_in_with_sentry(stack, collector, order, entry):
    name = f"{order}-{entry}"

    def tasks():
        return [task for task in stack.api.get("/tasks?state=active").json()["items"] if task["name"] == name]

    def statuses():
        return {each["status"] for each in collector.reports if each.get("monitor_slug") == name}

    [task] = poll(tasks, within=60, every=0.3)
    stack.api.post(f"/tasks/{task['id']}/run").raise_for_status()  # Sentry ignores intervals below a minute
    assert stack.ended(task, within=60)[0]["state"] == "succeeded"
    poll(lambda: statuses() == {"in_progress", "ok"}, within=30, every=0.1)
