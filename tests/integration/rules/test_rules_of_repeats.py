"""Each way to repeat yesterday's run gives its target yesterday's date and upstream result."""

from datetime import datetime
from urllib.parse import parse_qs, urlsplit
from uuid import UUID

import pytest
from sqlalchemy import text
from support.browsing import form_values_of
from support.chains import after

from app import db
from app.tasks.actions import extra_runs
from workers.targets import http

DAY = 86_400
RARELY = {"type": "interval", "every": 2 * DAY}
QUERY = "?day={{planned_for:%Y-%m-%d}}&file={{caused_by.result.kwargs.file}}"


@pytest.fixture
def system_settings():
    return {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on"}


class Chain:
    """An export whose run of yesterday has failed or was skipped. Its upstream task now has another result."""

    def __init__(self, system, receiver, browser, punctual):
        self.system, self.receiver, self.browser, self.punctual = system, receiver, browser, punctual
        for shard in range(len(system.beats)):
            system.workers[shard].stop()
            system.add_worker(shard=shard, targets=(*system.workers[shard].targets, http.request))
        self.url = f"http://127.0.0.1:{receiver.server_port}/{QUERY}"
        schedule = RARELY | {"anchor": system.clock.at(1)}
        self.upstream = system.create(shard=1, name="extract", kwargs={"file": "old.csv"}, schedule=schedule)
        fields = {"target": "http.request", "kwargs": {"url": self.url, "expect": [418]}, "labels": {"team": "a"}}
        self.task = system.create(shard=0, name="export", schedule=after("extract"), **fields)
        self.path = f"/tasks/{self.task['id']}"

    def pass_a_day(self, *, is_skipped=False):
        system = self.system
        if is_skipped:
            system.post(f"{self.path}/skip")
        [self.run] = system.ended(self.task)
        self.run_path = f"/runs/{self.run['id']}"
        system.patch(f"/tasks/{self.upstream['id']}", kwargs={"file": "new.csv"})
        system.advance(DAY)

    def fix(self):
        self.system.patch(self.path, kwargs={"url": self.url})

    def submit(self, page, action, **typed):
        response = self.browser.post(action, data=form_values_of(self.browser.get(page).text) | typed)
        assert response.status_code == 303, response.text
        return response.headers["Location"]

    def received(self):
        self.receiver.seen.clear()
        self.system.run_until(lambda: self.receiver.seen)
        [(path, _, _)] = self.receiver.seen
        return {name: value for name, [value] in parse_qs(urlsplit(path).query).items()}

    def yesterday(self):
        return {"day": f"{datetime.fromisoformat(self.run['scheduled_for']):%Y-%m-%d}", "file": "old.csv"}


@pytest.fixture
def chain(system, receiver, browser, punctual):
    return Chain(system, receiver, browser, punctual)


def retry_twice(chain):
    wrong = chain.system.post(f"{chain.run_path}/retry", kwargs={"url": chain.url, "expect": [404]})
    chain.system.ended(chain.task)
    chain.system.post(f"/runs/{wrong['id']}/retry", kwargs={"url": chain.url})


def backfill(chain):
    slot = chain.run["scheduled_for"]
    chain.system.post(f"{chain.path}/backfill", since=slot, until=slot)


WAYS = {
    "other arguments": lambda chain: chain.system.post(f"{chain.run_path}/retry", kwargs={"url": chain.url}),
    "other arguments twice": retry_twice,
    "dialog": lambda chain: chain.submit(chain.run_path, f"{chain.run_path}/retry", expect=""),
    "api": lambda chain: chain.system.post(f"{chain.run_path}/retry"),
    "api in bulk": lambda chain: chain.system.post("/runs/bulk/retry", task_id=chain.task["id"]),
    "command line": lambda chain: chain.punctual("runs", "retry", chain.run["id"]),
    "command line in bulk": lambda chain: chain.punctual("runs", "retry", "--task", "export", "--yes"),
    "button of the run": lambda chain: chain.submit("/", f"{chain.run_path}/retry"),
    "button of the task": lambda chain: chain.submit("/", f"/runs/retry?task_id={chain.task['id']}", latest="yes"),
    "skipped: run anyway": lambda chain: chain.submit("/", f"{chain.run_path}/retry"),
    "skipped: backfill": backfill,
}


@pytest.mark.parametrize(("way", "shard_count"), [*((way, 1) for way in WAYS), ("other arguments twice", 2)])
def test_a_repeat_gets_the_date_and_the_upstream_result_of_its_run(chain, way):
    chain.pass_a_day(is_skipped=way.startswith("skipped"))
    chain.fix()
    WAYS[way](chain)
    assert chain.received() == chain.yesterday()


@pytest.mark.thorough
def test_a_repeat_is_on_time_links_to_its_cause_and_passes_its_date_on(chain, system, browser):
    follower = system.create(schedule=after("export"))
    chain.pass_a_day()
    assert chain.yesterday()["day"][-2:].lstrip("0") in browser.get(chain.run_path).text.split('id="repeats"')[1][:80]
    repeat = system.post(f"{chain.run_path}/retry", kwargs={"url": chain.url})
    [followed] = system.ended(follower)
    assert followed["planned_for"] == repeat["planned_for"] == chain.run["scheduled_for"] != repeat["scheduled_for"]
    assert system.get(f"/runs/{repeat['id']}")["lateness_ms"] < 10_000
    assert f"/runs/{chain.run['caused_by']}" in browser.get(f"/runs/{repeat['id']}").text


@pytest.mark.slow
@pytest.mark.parametrize("is_old", [False, True])
def test_a_repeat_names_its_run_and_is_found_after_any_number_of_runs(system, browser, is_old):
    task = system.create(target="debug.fail", schedule={"type": "manual"})
    system.post(f"/tasks/{task['id']}/run")
    [run] = system.ended(task)
    system.advance(1)
    repeat = system.post(f"/runs/{run['id']}/retry", kwargs={"times": 5})
    assert (run["repeat_of"], repeat["repeat_of"]) == (None, run["id"])
    system.advance(1)
    with db.transaction() as session:
        for _ in range(101):
            extra_runs.run(session, db.now(session), UUID(task["id"]), None, None)
        if is_old:  # as 0.8.0 has stored it
            session.execute(text("UPDATE runs SET repeat_of = NULL"))
    assert f'{repeat["id"]}">repeated with other arguments' in browser.get(f"/runs/{run['id']}").text


@pytest.mark.thorough
def test_a_key_that_cannot_read_the_upstream_run_cannot_send_its_result_elsewhere(chain, system, make_caller):
    chain.pass_a_day()
    team = make_caller(role="editor", labels={"team": "a"})
    repeat = team.post(f"{chain.run_path}/retry", json={"kwargs": {"url": chain.url}}).json
    assert (repeat["caused_by"], repeat["planned_for"]) == (None, chain.run["scheduled_for"])
    assert "caused_by" in system.ended(chain.task)[-1]["error"]["message"]


@pytest.mark.thorough
def test_the_pages_offer_to_save_the_arguments_that_have_succeeded(chain, system, browser):
    chain.pass_a_day()
    assert 'class="primary" popovertarget="retry-0"' in browser.get(chain.path).text
    repeat = chain.submit(chain.run_path, f"{chain.run_path}/retry", expect="")
    system.ended(chain.task)
    assert f'{repeat}">repeated with other arguments' in browser.get(chain.run_path).text
    version = system.get(chain.path)["version"]
    for page in (repeat, chain.path):
        assert f"{repeat}/save-arguments?version={version}" in browser.get(page).text
    token = form_values_of(browser.get("/").text)
    assert browser.post(f"{repeat}/save-arguments?version={version - 1}", data=token).status_code == 412
    chain.submit(repeat, f"{repeat}/save-arguments?version={version}")
    assert system.get(chain.path)["kwargs"] == {"url": chain.url}
    for page in (repeat, chain.path):
        assert "still has its old arguments" not in browser.get(page).text


@pytest.mark.thorough
def test_the_offer_to_save_arguments_ends_only_when_the_task_gets_new_ones(chain, system, browser):
    chain.pass_a_day()
    repeat = chain.submit(chain.run_path, f"{chain.run_path}/retry", expect="")
    system.ended(chain.task)

    def offers_after(**changes):
        system.advance(1)
        system.patch(chain.path, **changes)
        return ["save-arguments" in browser.get(page).text for page in (repeat, chain.path)]

    assert offers_after(description="the same call") == [True, True]
    assert offers_after(kwargs={"url": chain.url, "expect": [200]}) == [False, False]


@pytest.mark.thorough
def test_the_page_of_a_run_opens_if_the_time_zone_of_its_task_no_longer_exists(system, browser):
    task = system.create(target="debug.fail", schedule={"type": "cron", "expression": "0 9 1 7 *"})
    run = system.post(f"/tasks/{task['id']}/run")
    system.ended(task)
    with db.transaction() as session:
        change = text("UPDATE tasks SET schedule = jsonb_set(schedule, '{timezone}', :zone) WHERE id = :id")
        session.execute(change, {"zone": '"Mars/Base"', "id": task["id"]})
    assert browser.get(f"/runs/{run['id']}").status_code == 200
