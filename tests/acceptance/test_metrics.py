"""The metrics of each process of a stack while runs are executed."""

import re
from contextlib import suppress
from types import SimpleNamespace

import httpx
import psutil
import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.prometheus import INSTALLATIONS, PANEL_QUERIES, RULES, check_rules, series_name
from support.stores import ON_ONE_BROKER, ROOT, poll

from app.enums import Reason
from app.telemetry import metrics_server

pytestmark = ON_ONE_BROKER

COUNTED_BY = {"punctual_chore_": ["beat"], "punctual_run_lateness_": ["worker"]}
"""The kinds of processes that count a metric, by the start of its name. All kinds export the other metrics."""

OPEN_ENDED = ("punctual_attempt_duration_", "punctual_http_request_")
"""Histograms with too many combinations of labels to start at zero. The dashboard may read them, but no alert."""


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


@pytest.fixture(scope="module")
def scrapes(stack):
    """Scrape all processes: without beats and workers, after a restart of all, and after a burst of failures."""

    def scrape():
        return processes(stack) | {"web": [read(stack.port)]}

    def web_with(beats, workers):
        web = read(stack.port)
        nodes = [total(web, "punctual_nodes", kind=kind) for kind in ("beat", "worker")]
        holders = {value for _, value in web.get("punctual_bucket_holders", ())}
        return nodes == [beats, workers] and holders == {min(beats, 1)} and web

    stack.stop_all()
    stack.start("web")
    poll(lambda: read(stack.port), within=60, every=0.1)
    deserted = {"web": [poll(lambda: web_with(0, 0), within=60, every=0.2)]}
    stack.restore()
    poll(lambda: len(processes(stack)["beat"]) == 2, within=60, every=0.2)
    web = poll(lambda: web_with(2, 1), within=60, every=0.2)
    fresh = scrape() | {"web": [web]}
    failing = {"target": "debug.fail", "schedule": {"type": "now"}, "retry": {"max_attempts": 2, "backoff": 0}}
    tasks = [stack.create(**failing) for _ in range(30)]
    poll(lambda: total(processes(stack)["worker"][0], "punctual_runs_total", state="failed") >= 30, 60, every=0.2)
    for task in tasks:  # their incidents would stay open in the shared stack
        stack.api.delete(f"/tasks/{task['id']}").raise_for_status()
    return SimpleNamespace(deserted=deserted, fresh=fresh, failed=scrape())


def samples(scrape, target_labels):
    """Return the value of each series that Prometheus would store, except for the buckets of histograms."""
    values = {}
    for kind, each in scrape.items():
        for number, metrics in enumerate(each):
            target = target_labels | {"job": f"punctual-{kind}", "instance": f"{kind}{number}"}
            values[series_name("up", target)] = 1
            for name in metrics:
                if not name.endswith("_bucket"):
                    values |= {series_name(name, labels | target): value for labels, value in metrics[name]}
    return values


def replay(before, after, alerts, firing_for, folder):
    """Assert that all `alerts` fire for exactly these installations, seven minutes after the samples have changed."""
    series = []
    for name in before | after:
        values = [before.get(name, "_")] * 3 + [after.get(name, "stale")] * 8
        series.append({"series": name, "values": " ".join(map(str, values))})
    firing = f'ALERTS{{alertstate="firing",alertname=~"{"|".join(alerts)}"}}'
    expected = [series_name("", labels | {"alertname": alert}) for alert in alerts for labels in firing_for]
    query = {
        "expr": f"group by (alertname, namespace, installation) ({firing})",
        "eval_time": "10m",
        "exp_samples": [{"labels": labels, "value": 1} for labels in expected],
    }
    check_rules([{"interval": "1m", "input_series": series, "promql_expr_test": [query]}], folder, interval="1m")


def test_the_first_failures_after_a_start_raise_alerts(scrapes, tmp_path):
    replay(samples(scrapes.fresh, {}), samples(scrapes.failed, {}), ["RunsFail", "RetriesPileUp"], [{}], tmp_path)


@pytest.mark.parametrize(
    ("production", "staging"),
    [(INSTALLATIONS[0], INSTALLATIONS[1]), ({"namespace": "production"}, {"namespace": "staging"})],
    ids=["releases", "namespaces"],
)
def test_a_healthy_installation_mutes_no_alert_of_another(scrapes, tmp_path, production, staging):
    healthy = samples(scrapes.fresh, staging)
    before = healthy | samples(scrapes.fresh, production)
    deserted = healthy | samples(scrapes.deserted, production)
    replay(before, deserted, ["NoBeat", "BucketWithoutOwner"], [production], tmp_path)
    replay(before, healthy, ["NoWeb"], [production], tmp_path)


def counters_in(queries):
    """Yield the name of each metric whose growth a query reads, with each label and value that it selects."""
    for query in queries:
        for name, matchers in re.findall(r"\b(?:i?rate|increase)\(\s*(punctual_\w+)(\{.*?\})?", query):
            yield name, {}
            for label, values in re.findall(r'(\w+)=~?"([^"$]+)"', matchers):
                yield from ((name, {label: value}) for value in values.split("|"))


def is_exported(scrape, name, labels):
    """Return whether each process that can count a metric exports it with these labels."""
    kinds = next((kinds for start, kinds in COUNTED_BY.items() if name.startswith(start)), scrape)
    return all(
        any(labels.items() <= has.items() for has, _ in metrics.get(name, ()))
        for kind in kinds
        for metrics in scrape[kind]
    )


def test_a_fresh_process_exports_each_counter_that_alerts_and_the_dashboard_read(scrapes):
    wanted = list(counters_in(rule["expr"] for rule in RULES))
    assert ("punctual_messages_total", {"result": "refused"}) in wanted
    wanted += [(name, labels) for name, labels in counters_in(PANEL_QUERIES) if not name.startswith(OPEN_ENDED)]
    assert [each for each in wanted if not is_exported(scrapes.fresh, *each)] == []


def test_a_fresh_process_exports_each_label_value_that_the_code_counts(scrapes):
    files = [path for package in ("app", "beat", "web", "workers") for path in (ROOT / package).rglob("*.py")]
    source = "".join(path.read_text() for path in files if path.name != "shard_chores.py")  # the stack has one shard
    wanted = [("punctual_runs_total", {"reason": reason}) for reason in Reason]
    for name, label, pattern in [
        ("punctual_messages_total", "result", r"MESSAGES\.labels\("),
        ("punctual_leases_total", "move", r"LEASES\.labels\("),
        ("punctual_chore_failures_total", "chore", r"(?:Chore\(\s*name=|measure_turn\(|CHORE_FAILURES\.labels\()"),
    ]:
        values = re.findall(pattern + r'"(\w+)"', source)
        assert values, pattern
        wanted += [(name, {label: value}) for value in values]
    assert [each for each in wanted if not is_exported(scrapes.fresh, *each)] == []
