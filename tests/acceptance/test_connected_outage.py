"""All processes reconnect after a short outage of the broker. `integration/rules/` has the long outages."""

import time
from datetime import UTC, datetime, timedelta

from support.shop import serving
from support.stores import BROKER, GIVEN, poll

from drill.tcp_proxy import server


def test_runs_before_and_during_an_outage_of_the_broker_succeed_once(make_stack, tmp_path):
    link, broker = server(GIVEN["BROKER_URL"])
    stack = make_stack(BROKER, broker)
    for name in ("web", "beat", "worker"):
        stack.start(name, PUNCTUAL_EXTERNAL_TARGETS="shop.*@shop")
    stack.wait_ready()
    notes = tmp_path / "notes"
    now = {"target": "shop.note", "schedule": {"type": "now"}}
    with serving(stack):
        long = stack.create(**now, args=[str(notes), 3])
        queued = [stack.create(**now, args=[str(notes), 0.1]) for _ in range(3)]
        poll(lambda: any(run["started_at"] for run in stack.runs(long)), within=30)
        with link.cut():
            due = stack.create(**now, args=[str(notes), 0.1])
            time.sleep(4)  # longer than the timeouts of the connections
        returned = datetime.now(UTC)
        runs = [run for task in (long, *queued, due) for run in stack.ended(task, within=30)]
    assert [(run["state"], run["attempt"]) for run in runs] == [("succeeded", 1)] * 5
    assert datetime.fromisoformat(runs[-1]["started_at"]) - returned < timedelta(seconds=10)
    assert sorted(notes.read_text().split()) == sorted(run["id"] for run in runs)
    stack.stop_all()


def test_a_worker_that_alone_loses_the_broker_reports_it_until_it_is_back(make_stack):
    link, broker = server(GIVEN["BROKER_URL"])
    stack = make_stack(BROKER, broker)
    stack.start("web", BROKER_URL=GIVEN["BROKER_URL"])
    stack.start("beat", BROKER_URL=GIVEN["BROKER_URL"])
    stack.start("worker")
    stack.wait_ready()

    def messages():
        found = stack.api.get("/cluster").json()["obstacles"]
        return [each["message"] for each in found if each["kind"] == "broker_unavailable"]

    assert not messages()
    with link.cut():
        [message] = poll(messages, within=20)
    assert message.startswith("The workers of the queues default, punctual cannot reach the broker")
    poll(lambda: not messages(), within=20)
    stack.stop_all()
