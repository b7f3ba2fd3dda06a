"""The metrics of each process of a stack while runs are executed."""

import re
from contextlib import suppress

import httpx
import psutil
import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.stores import ON_ONE_BROKER, ROOT, poll

from app.telemetry import metrics_server

pytestmark = ON_ONE_BROKER


def get(port, path):
    """Send a request on a new connection. It needs no certificates, and loading them would take most of the time."""
    return httpx.get(f"http://127.0.0.1:{port}{path}", timeout=60, verify=False)


def read(port):
    """Return the metrics of a process: by name the labels and values. None if no process listens."""
    try:
        answer = get(port, "/metrics")
    except httpx.TransportError:
        return None
    assert answer.status_code == httpx.codes.OK
    assert answer.headers["Content-Type"] == metrics_server.CONTENT_TYPE
    metrics = {}
    for family in text_string_to_metric_families(answer.text):
        metrics.setdefault(family.name, [])  # metrics without values are included too
        for sample in family.samples:
            metrics.setdefault(sample.name, []).append((sample.labels, sample.value))
    return metrics


def total(metrics, name, **labels):
    """Return the sum of all values with these labels."""
    return sum(value for has, value in metrics.get(name, ()) if labels.items() <= has.items())


def processes(stack):
    """Return the metrics of each beat and worker, by kind."""
    by_kind = {"beat": [], "worker": []}
    for port in range(stack.metrics_port, stack.metrics_port + metrics_server.PORTS):
        metrics = read(port)
        if metrics is not None:
            [(labels, _)] = metrics["punctual_process_info"]
            by_kind[labels["kind"]].append(metrics)
    return by_kind


@pytest.fixture
def metrics(stack):
    """Return all metrics as soon as both beats and the worker answer."""

    def all_there():
        found = processes(stack)
        return found if len(found["beat"]) == 2 and found["worker"] else None

    return poll(all_there, within=20)


def test_each_process_counts_its_own_work(stack, metrics, task_of):
    before = metrics["worker"][0]
    stack.ended(task_of(schedule={"type": "now"}))
    failing = {"target": "debug.fail", "kwargs": {"times": 1}, "retry": {"max_attempts": 2, "backoff": 0}}
    stack.ended(task_of(schedule={"type": "now"}, **failing))

    def grown(name, **labels):
        [worker] = processes(stack)["worker"]
        return total(worker, name, **labels) - total(before, name, **labels)

    def of_beats(name, **labels):
        return sum(total(beat, name, **labels) for beat in processes(stack)["beat"])

    # Each process counts after its commit, so the API may show the end of a run first.
    poll(lambda: grown("punctual_attempt_duration_seconds_count", target="debug.fail") >= 2)
    poll(lambda: grown("punctual_runs_total", state="succeeded") >= 2)
    assert grown("punctual_runs_total", state="retrying", reason="error") == 1
    assert grown("punctual_attempt_duration_seconds_count", target="debug.fail") == 2
    poll(lambda: grown("punctual_run_lateness_seconds_bucket", queue="default", le="300.0") >= 2)
    poll(lambda: of_beats("punctual_beat_buckets") == 16)  # a beat that has just started is taking over its share
    poll(lambda: of_beats("punctual_messages_total", result="confirmed") >= 3)
    poll(lambda: of_beats("punctual_runs_fired_total", trigger="schedule") >= 2)
    for name, labels in [("punctual_tick_seconds_count", {}), ("punctual_chore_seconds_count", {"chore": "announce"})]:
        poll(lambda: all(total(beat, name, **labels) for beat in processes(stack)["beat"]))  # noqa: B023 - called at once
    [worker], beats = processes(stack)["worker"], processes(stack)["beat"]
    assert total(worker, "punctual_worker_processes") >= 2
    for beat, earlier in zip(beats, metrics["beat"], strict=True):  # other tests have used these beats
        assert total(beat, "punctual_chore_failures_total") == total(earlier, "punctual_chore_failures_total")
    for each in (*beats, worker, read(stack.port)):
        assert total(each, "process_resident_memory_bytes") > 20e6
        assert total(each, "process_open_fds") > 5
        assert total(each, "process_cpu_seconds_total") > 0.1


def test_the_counters_of_the_processes_of_one_web_are_added(stack, metrics):
    def served():
        return total(read(stack.port), "punctual_http_request_seconds_count", endpoint="health.process", status="200")

    before = served()
    for _ in range(30):  # each with its own connection, so that both processes answer some
        get(stack.port, "/healthz")
    assert [served() - before for _ in range(10)] == [30] * 10


def test_the_counters_of_a_killed_child_process_are_kept(stack, metrics, task_of):
    def counted(name="punctual_attempt_duration_seconds_count", **labels):
        return total(processes(stack)["worker"][0], name, **labels)

    def run_and_count():
        """Wait for the duration of a run, which is measured after its end was recorded and counted."""
        earlier = counted(target="debug.echo")
        stack.ended(task_of(schedule={"type": "now"}))
        poll(lambda: counted(target="debug.echo") > earlier)
        return counted("punctual_runs_total")

    before = run_and_count()
    victims = poll(stack.nodes["worker", 1].container.process.children, within=20)
    for victim in victims:
        with suppress(psutil.NoSuchProcess):  # the pool may shrink
            victim.kill()
    poll(lambda: not any(victim.is_running() for victim in victims), within=20)
    assert run_and_count() > before


def test_any_web_process_shows_the_state_of_the_whole_cluster(stack, metrics):
    def settled():
        """Return the metrics once new nodes are announced, killed ones have expired, and each bucket has one holder."""
        web = read(stack.port)
        nodes = [total(web, "punctual_nodes", kind=kind) for kind in ("beat", "worker")]
        holders = [value for _, value in web.get("punctual_bucket_holders", ())]
        return nodes == [2, 1] and holders == [1] * 16 and total(web, "punctual_tasks_overdue") == 0 and web

    web = poll(settled, within=20, every=0.2)
    assert total(web, "punctual_up") == 1
    assert total(web, "punctual_queue_processes", queue="default") >= 2
    assert total(web, "punctual_database_connections") >= 3
    assert {labels["window"] for labels, _ in web["punctual_slo_missed_ratio"]} == {"5m", "30m", "1h", "6h", "3d"}


def test_metrics_contain_the_canary_of_each_queue(stack):
    readiness = poll(lambda: is_deeply_ready(stack), within=60, every=0.5)
    assert readiness["canaries"] == 2

    def sung():
        metrics = read(stack.port)
        return len(metrics.get("punctual_canary_seconds", ())) == 2 and all(
            total(metrics, "punctual_canary_age_seconds", queue=queue) < 45
            and 0 < total(metrics, "punctual_canary_seconds", queue=queue) < 10
            for queue in ("default", "punctual")
        )

    poll(sung, within=60, every=0.5)  # a stall delays one canary, but not the next


def is_deeply_ready(stack):
    answer = get(stack.port, "/readyz?deep=1")
    return answer.json() if answer.status_code == httpx.codes.OK else None


def test_alerts_and_dashboards_use_existing_metrics(stack, metrics):
    all_metrics = [*metrics["beat"], *metrics["worker"], read(stack.port)]
    existing_names = {name for each in all_metrics for name in each} | {"up"}  # `up` is a metric of Prometheus itself
    names_in = {}
    for file in ("rules.yml", "grafana/punctual.json"):
        text = (ROOT / "deploy/monitoring" / file).read_text()
        names_in[file] = set(re.findall(r"\b(?:punctual|process)_[a-z_]+\b(?=[{\[ )*]|$|\\?\")", text, re.MULTILINE))
        assert names_in[file] - existing_names == set(), file
    in_both = names_in["rules.yml"] & names_in["grafana/punctual.json"]
    assert {"punctual_slo_missed_ratio", "punctual_runs_total"} <= in_both
