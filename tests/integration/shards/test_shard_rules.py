"""Chains, limits and calendars across shards."""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta
from uuid import UUID

import pytest
from support import chains, receivers
from support.callers import signed_in
from support.chains import TASKS, after
from support.past_runs import add_canary_run
from support.shards import connect, create_in, post_task, scalar, shard_of
from support.stores import poll

from app import clock, db, errors, shards
from app.across_shards import copies
from app.dispatch import outbox
from app.runs import limits, retention
from app.shards import followers
from beat.chores import upkeep
from beat.routines.admitter import Admitter
from beat.routines.pinger import Pinger

pytestmark = pytest.mark.usefixtures("two")


def end_run(client, task, shard, result=None):
    with shards.on(shard):
        chains.succeed(chains.start(client, task), result)


def fire(shard):
    with shards.on(1 - shard):
        followers.deliver(shard)
    with shards.on(shard):
        return chains.fire_followers()


@pytest.mark.slow
@pytest.mark.parametrize("first", [0, 1])
def test_a_follower_in_another_shard_runs_once_with_the_result(client, first):
    export = create_in(client, first, name="export")
    upload = create_in(client, 1 - first, schedule=after("export"))
    create_in(client, 1 - first, schedule=after("export", on="failed"))
    end_run(client, export, first, {"rows": 3})
    [message] = fire(1 - first)
    assert message.reference.task == UUID(upload["id"])
    assert '"result": {"rows": 3}' in message.reference.caused_by
    assert fire(1 - first) == []


@pytest.mark.slow
def test_an_outcome_waits_for_the_shard_of_its_follower_and_may_arrive_twice(client, two):
    export = create_in(client, 0, name="export")
    create_in(client, 1, schedule=after("export"))
    with two.stopped(1):
        end_run(client, export, 0)
        with pytest.raises(errors.Unavailable):
            followers.deliver(1)
    two.execute(0, "CREATE TABLE kept AS TABLE outgoing_outcomes")
    assert len(fire(1)) == 1
    two.execute(0, "INSERT INTO outgoing_outcomes TABLE kept")
    assert fire(1) == []
    assert two.count(0, "outgoing_outcomes") == 0


@pytest.mark.slow
def test_a_chain_across_shards_has_no_circle_and_no_gap(client):
    first = create_in(client, 0, name="first", labels={"chain": "a"})
    create_in(client, 1, name="second", schedule=after("first"), labels={"chain": "a"})
    create_in(client, 0, name="third", schedule=after("second"), labels={"chain": "a"})
    assert client.patch(f"{TASKS}/{first['id']}", json={"schedule": after("third")}).status_code == 422
    assert "second runs after first" in client.delete(f"{TASKS}/{first['id']}").json["message"]
    assert client.post(f"{TASKS}/bulk/delete", json={"q": "first"}).status_code == 409
    assert client.post(f"{TASKS}/bulk/delete", json={"label": ["chain:a"]}).json == {"tasks": 3, "more": False}


def test_a_follower_sees_a_deletion_that_was_committed_after_its_key_was_checked(app, client, make_key, two):
    actor = signed_in(app, make_key("editor", max_tasks=1)["key"])
    two.execute(0, "UPDATE keys SET tasks = 1")  # so that the request counts the tasks
    create_in(client, 0, name="export")
    with connect(two.urls[0]) as deleting, ThreadPoolExecutor(1) as pool:
        with deleting.transaction():
            deleting.execute(f"SELECT pg_advisory_xact_lock_shared({db.Lock.CHAINS:d})")
            deleting.execute("UPDATE tasks SET state = 'deleted'")
            answer = pool.submit(post_task, actor, 1, schedule=after("export"))
            poll(lambda: deleting.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
        assert answer.result().status_code == 422


def test_followers_get_the_new_name_and_zone_of_their_predecessor(client):
    first = create_in(client, 0, name="first")
    second = create_in(client, 1, schedule=after("first"))
    changed = {"name": "start", "schedule": {"type": "cron", "expression": "0 9 * * *", "timezone": "Asia/Tokyo"}}
    assert client.patch(f"{TASKS}/{first['id']}", json=changed).status_code == 200
    with shards.on(1):
        assert [copies.update_predecessors(0), copies.update_predecessors(0)] == [1, 0]
    assert client.get(f"{TASKS}/{second['id']}").json["schedule"]["task"] == "start"
    assert scalar(1, "SELECT inherited_timezone FROM tasks") == "Asia/Tokyo"
    assert client.get(f"{TASKS}/{second['id']}/upcoming?count=1").json["slots"][0].endswith("T00:00:00.000Z")


def test_an_import_can_reverse_a_chain_across_shards(client):
    create_in(client, 1, name="a")
    create_in(client, 0, name="b", schedule=after("a"))
    schedules = {"a": after("b"), "b": after("new"), "new": {"type": "interval", "every": 60}}
    items = [{"name": name, "target": "debug.echo", "schedule": schedule} for name, schedule in schedules.items()]
    assert client.post(f"{TASKS}/import", json={"items": items}).status_code == 200
    assert [client.get(f"{TASKS}/by-name/{name}").json["schedule"]["task"] for name in "ab"] == ["b", "new"]


@pytest.mark.slow
def test_an_import_prunes_a_chain_whose_last_task_moves_on(client):
    owned = {"labels": {"owner": "app"}}
    create_in(client, 0, name="0", **owned)
    for number in range(1, 5):
        create_in(client, number % 2, name=str(number), schedule=after(str(number - 1)), **owned)
    items = [{"name": "2", "target": "debug.echo", "schedule": {"type": "interval", "every": 60}}]
    answer = client.post(f"{TASKS}/import", json={"items": items, "owner": "app", "prune": True})
    assert sorted(answer.json["deleted"]) == ["0", "1", "3", "4"]
    assert [task["name"] for task in client.get(TASKS).json["items"]] == ["2"]


@pytest.mark.slow
def test_a_long_chain_is_deleted_with_as_many_statements_as_a_short_one(client, statements):
    counts = []
    for length in (3, 12):
        create_in(client, 0, name="0")
        for number in range(1, length):
            create_in(client, 1, name=str(number), schedule=after(str(number - 1)))
        with statements() as seen:
            assert client.post(f"{TASKS}/bulk/delete", json={"target": "debug.echo"}).json["tasks"] == length
        counts.append(len(seen))
    assert counts[1] <= counts[0]


def test_an_import_commits_a_new_chain_at_once(client):
    create_in(client, 1, name="old")
    schedules = {"verify": after("migrate"), "old": after("verify"), "migrate": {"type": "now"}}
    items = [{"name": name, "target": "debug.echo", "schedule": schedule} for name, schedule in schedules.items()]
    assert client.post(f"{TASKS}/import", json={"items": items}).status_code == 200
    migrate, verify = (client.get(f"{TASKS}/by-name/{name}").json for name in ("migrate", "verify"))
    assert (shard_of(migrate), migrate["created_at"]) == (shard_of(verify), verify["created_at"])


@pytest.mark.slow
def test_a_complete_export_of_shards_keeps_the_slots_and_the_completed_tasks(client, two):
    # without an anchor, a short jitter would let the first slot pass during the test
    later = {"type": "interval", "every": 3600, "anchor": "2090-01-01T00:00:00Z"}
    for shard in (0, 1):
        create_in(client, shard, name=f"first {shard}", schedule=later, jitter=600)
        create_in(client, 1 - shard, name=f"second {shard}", schedule=after(f"first {shard}"))
        create_in(client, shard, name=f"done {shard}", schedule={"type": "now"})
        two.execute(shard, "UPDATE tasks SET state = 'completed', next_run_at = NULL WHERE name LIKE 'done _'")

    def slots():
        tasks = client.get(TASKS).json["items"]
        return {task["name"]: client.get(f"{TASKS}/{task['id']}/upcoming").json["slots"] for task in tasks}

    before = slots()
    lines = [json.loads(line) for line in client.get(f"{TASKS}/export?complete=1").text.splitlines()]
    for shard in (0, 1):
        two.execute(shard, "DELETE FROM tasks")
    assert len(client.post(f"{TASKS}/import", json={"items": lines}).json["created"]) == 6
    assert slots() == before


def test_a_backfill_of_a_follower_reads_the_runs_of_another_shard(client):
    export = create_in(client, 0, name="export")
    end_run(client, export, 0, "past")
    upload = create_in(client, 1, schedule=after("export"))
    period = {"since": export["created_at"], "until": scalar(0, "SELECT now()").isoformat()}
    assert client.post(f"{TASKS}/{upload['id']}/backfill", json=period).json == {"runs": 1}
    assert scalar(1, "SELECT handover ->> 'result' FROM runs") == "past"


def test_retention_keeps_a_completed_task_only_while_another_shard_follows_it(client, two):
    create_in(client, 0, name="export")
    upload = create_in(client, 1, schedule=after("export"))
    two.execute(0, "UPDATE tasks SET state = 'completed', updated_at = now() - interval '90 days'")

    def prune():
        with db.transaction() as session:
            followers.correct_followed(session)
            return retention.delete_completed_tasks(session, db.now(session))

    assert prune() == 0
    client.delete(f"{TASKS}/{upload['id']}")
    assert prune() == 1


def start_runs(client, shard, count):
    task = create_in(client, shard, limit="api", overlap="allow")
    for _ in range(count):
        assert client.post(f"{TASKS}/{task['id']}/run").status_code == 202


def admit(shard):
    with shards.on(shard), db.transaction() as session:
        return outbox.reserve_limited(session, ["api"])[0]


def test_a_limit_counts_the_runs_of_both_shards(client, two):
    client.put("/api/v1/limits/api", json={"concurrency": 3})
    start_runs(client, 1, 2)
    start_runs(client, 0, 4)
    assert [len(admit(shard)) for shard in (1, 0, 0, 1)] == [2, 1, 0, 0]
    [usage] = client.get("/api/v1/limits").json["items"]
    assert (usage["running"], usage["waiting"]) == (3, 3)
    two.execute(1, "UPDATE runs SET state = 'succeeded', finished_at = now()")
    assert len(admit(0)) == 2


@pytest.mark.slow
def test_no_shard_gives_away_places_before_another_one_has_committed_its_own(client):
    client.put("/api/v1/limits/api", json={"concurrency": 1})
    for shard in (0, 1):
        start_runs(client, shard, 1)
    with shards.on(1), db.transaction() as session:
        assert len(outbox.reserve_limited(session, ["api"])[0]) == 1
        assert admit(0) == []


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "delay"), [({"concurrency": 1}, 0.25), ({"per_second": 0.001}, 1000)])
def test_a_beat_pauses_while_another_shard_uses_up_a_limit(client, postbox, limit, delay):
    client.put("/api/v1/limits/api", json=limit)
    for shard in (0, 1):
        start_runs(client, shard, 1)
    assert len(admit(1)) == 1
    admitter = Admitter(postbox)
    admitter.check(["api"])
    before = clock.monotonic()
    admitter.step()
    assert admitter.next_checks["api"] - before >= 0.9 * delay
    assert postbox.sent == []


@pytest.mark.slow
def test_the_rate_and_the_pause_of_a_limit_hold_in_both_shards(client):
    client.put("/api/v1/limits/api", json={"per_second": 0.001})
    for shard in (0, 1):
        start_runs(client, shard, 1)
    [message] = admit(1)
    with shards.on(1):
        assert chains.executor.claim(message.reference, "worker")
    assert admit(0) == []
    client.put("/api/v1/limits/api", json={"concurrency": 5})
    with shards.on(1):
        db.run_in_transaction(lambda session: limits.pause(session, "api", 3600))
    assert admit(0) == []
    client.put("/api/v1/limits/api", json={"concurrency": 5})
    assert len(admit(0)) == 1


@pytest.mark.slow
def test_a_shard_that_has_missed_changes_copies_them(client, two):
    client.put("/api/v1/limits/api", json={"concurrency": 3})
    client.put("/api/v1/calendars/office", json={})
    two.execute(1, "UPDATE limits SET name = 'old'; UPDATE calendars SET name = 'old'")
    with shards.on(1):
        assert [copies.update_limits() + copies.update_calendars() for _ in range(2)] == [4, 0]
    assert two.execute(1, "SELECT name FROM limits UNION ALL SELECT name FROM calendars") == [("api",), ("office",)]


def test_an_edit_of_a_calendar_moves_the_tasks_of_another_shard(client):
    client.put("/api/v1/calendars/office", json={"weekend": []})
    schedule = {"type": "cron", "expression": "0 9 1 1 *", "calendar": "office"}
    task = create_in(client, 1, schedule=schedule, starts_at="2090-01-01T00:00:00Z")
    day = date.fromisoformat(task["next_run_at"][:10])
    edited = client.put("/api/v1/calendars/office", json={"weekend": [], "closed": [day.isoformat()]})
    assert edited.json["tasks"] == 1
    with shards.on(1):
        assert upkeep.retime_tasks().work == 1
    assert client.get(f"{TASKS}/{task['id']}").json["next_run_at"][:10] > (day + timedelta(days=300)).isoformat()
    assert client.delete("/api/v1/calendars/office").status_code == 409
    client.delete(f"{TASKS}/{task['id']}")
    assert client.delete("/api/v1/calendars/office").status_code == 204
    assert post_task(client, 1, schedule=schedule).status_code == 422


def test_shards_archive_their_runs_in_separate_folders(client, two, configure, tmp_path):
    configure(PUNCTUAL_ARCHIVE_PATH=tmp_path, PUNCTUAL_RETENTION_DAYS=30)
    for shard in (0, 1):
        end_run(client, create_in(client, shard), shard)
        two.execute(shard, "UPDATE runs SET scheduled_for = '2020-01-01', finished_at = '2020-01-01'")
        with shards.on(shard), db.transaction() as session:
            assert retention.delete_expired_runs(session, db.now(session)) == 1
    assert sorted(path.parent for path in tmp_path.rglob("runs_2020_01*")) == [tmp_path, tmp_path / "shard-1"]


def test_the_ping_stops_if_another_shard_executes_no_canary():
    with receivers.echo() as monitor:
        pinger = Pinger(monitor.url)
        add_canary_run("default")
        assert not pinger.step()
        with shards.on(1):
            add_canary_run("default")
        assert pinger.step()
