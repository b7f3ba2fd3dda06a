"""Each scene makes work due for some chores, and checks that they finish it."""

from datetime import timedelta
from unittest import mock

from app import db, settings
from app.models import Task
from app.monitoring.statistics import rollups
from app.runs import limits, transitions
from support import app_entries, obstacles
from support.chains import after
from workers.node import announcements
from workers.targets import upstream

DAY = 86_400

RUNS = "runs WHERE target NOT LIKE 'punctual.%'"
TASKS = "tasks WHERE target NOT LIKE 'punctual.%'"
DELIVERIES = "runs WHERE kwargs -> 'notice' ->> 'type' ="

START = """
    UPDATE runs SET state = 'running', waits_for = NULL, worker = task_name, started_at = now(),
        attempt_started_at = now(), lease_until = now() + interval '3 s', time_limit = interval '1 s'
    WHERE finished_at IS NULL AND target NOT LIKE 'punctual.%'
"""
SUCCEED = """
    UPDATE runs SET state = 'succeeded', waits_for = NULL, started_at = now(), attempt_started_at = now(),
        finished_at = now()
    WHERE finished_at IS NULL AND waits_for IS DISTINCT FROM 'run'
"""


def _create_daily(crowd, **fields):
    """Create tasks with their own limits and calendars, which are due in a minute."""
    crowd.add_limits_and_calendars()
    schedule = {"type": "cron", "expression": "1 12 * * *"}
    return crowd.create(lambda name: {"schedule": schedule | {"calendar": name}, "limit": name} | fields)


def _fire(crowd, seconds=65):
    crowd.advance(seconds)
    while crowd.count(f"{TASKS} AND next_run_at < now()"):
        crowd.drain("fire_overdue")


def admit(crowd):
    crowd.announce_worker()
    crowd.turn("admit_limited")
    crowd.finish("admitter", f"{RUNS} AND waits_for IS NULL")


def lost_workers(crowd):
    _create_daily(crowd, pause_after_failures=1, retry={"max_lost": 0})
    _fire(crowd)
    admit(crowd)
    crowd.execute(START)
    crowd.advance(10)
    crowd.finish("rescue_lost", f"{TASKS} AND state = 'paused'")
    crowd.advance(6)
    crowd.finish("notify", f"{DELIVERIES} 'incident.opened'")
    crowd.advance(3600)
    crowd.finish("notifier", f"{DELIVERIES} 'incident.opened' AND state = 'succeeded'")
    assert len({path for path, _, _ in crowd.sink.posts}) == len(crowd.sink.posts) == crowd.size
    crowd.finish("remind", f"{DELIVERIES} 'incident.reminder'")
    crowd.execute("UPDATE tasks SET resumes_at = now() - random() * interval '1 s' WHERE state = 'paused'")
    crowd.finish("resume_paused", f"{TASKS} AND state = 'active'")
    crowd.finish("close_incidents", "incidents WHERE closed_at IS NOT NULL")
    crowd.advance(6)
    crowd.finish("notify", f"{DELIVERIES} 'incident.closed'")


def waiting_runs(crowd):
    _create_daily(crowd, overlap="queue", retry={"max_attempts": 3}, expires=2 * DAY, pause_after_failures=1)
    _fire(crowd)
    admit(crowd)
    crowd.advance(70)
    crowd.drain("update_rollups")
    crowd.finish("find_late", "incidents WHERE kind = 'late'")
    crowd.announce_worker(["default"])
    crowd.finish("requeue_stranded", "runs WHERE state = 'retrying'")
    crowd.finish("publish_retries", "runs WHERE attempt = 2")
    crowd.execute(START)
    crowd.advance(40)
    crowd.finish("end_overrun", "runs WHERE state = 'retrying'")
    _fire(crowd, DAY)
    crowd.advance(DAY)
    crowd.finish("end_expired", f"{RUNS} AND state = 'failed'")
    crowd.finish("publish_held", "runs WHERE waits_for = 'limit'")


def restored_runs(crowd):
    _create_daily(crowd, overlap="allow", limit=None)
    _fire(crowd)
    crowd.execute("UPDATE runs SET state = 'pending', waits_for = 'resume' WHERE target = 'debug.echo'")
    crowd.finish("release_restored", f"{RUNS} AND waits_for IS NULL")
    crowd.advance(4)
    crowd.finish("publish_pending", f"{RUNS} AND state = 'queued'")
    crowd.execute(SUCCEED)
    crowd.finish("learn_durations", "durations WHERE target = 'debug.echo'")
    yesterday = crowd.system.clock.start - timedelta(days=1)
    with db.transaction() as session:
        rollups.reopen(session, [yesterday - timedelta(minutes=age) for age in range(crowd.size)])
    crowd.finish("update_rollups", "rollups WHERE NOT open AND start < now() - interval '1 day'")
    crowd.advance(-3600)
    crowd.finish("watch_clock", f"{TASKS} AND last_run_at <= now()")


def slow_and_reported_runs(crowd):
    _create_daily(crowd, limit=None)
    crowd.execute("""UPDATE tasks SET notify = notify || '{"runs": "all", "slow_after": 2}' WHERE name = queue""")
    _fire(crowd)
    crowd.execute(START)
    crowd.advance(3)
    crowd.finish("find_slow", "incidents WHERE slow_at IS NOT NULL")
    crowd.execute(SUCCEED)
    crowd.finish("report_runs", f"{DELIVERIES} 'run.ended'")


def bulk_retries(crowd):
    """Each queue has its own limit for runs that were retried together."""
    _create_daily(crowd)
    _fire(crowd)
    crowd.execute(f"UPDATE limits SET name = '{limits.RETRY_PREFIX}' || name, concurrency = NULL, per_second = NULL")
    crowd.execute(f"""UPDATE runs SET "limit" = '{limits.RETRY_PREFIX}' || queue WHERE waits_for = 'limit'""")
    admit(crowd)


def skipped_and_unreadable_slots(crowd):
    [first, *_] = _create_daily(crowd)
    crowd.system.post(f"/tasks/{first['id']}/skip")
    crowd.execute("UPDATE tasks SET skips = (SELECT skips FROM tasks WHERE name = 'n0') WHERE target = 'debug.echo'")
    crowd.system.beat.scheduler.hand_over()  # the sweep of a beat without buckets fires whole batches
    crowd.advance(65)
    crowd.finish("fire_overdue", "runs WHERE skipped_by IS NOT NULL")
    crowd.execute("UPDATE tasks SET schedule = schedule || jsonb_build_object('timezone', name) WHERE name = queue")
    crowd.advance(DAY)
    crowd.finish("fire_overdue", "incidents WHERE kind = 'paused'")


def edited_calendars(crowd):
    _create_daily(crowd, ends_at=crowd.system.clock.at(3600))
    crowd.finish("seal_audit", "audit WHERE hash IS NOT NULL AND subject = 'task'")
    crowd.advance(1)
    crowd.system.call("PUT", "/calendars/n0", json={"weekend": [], "closed": [crowd.system.clock.at(0)[:10]]})
    crowd.execute("""
        UPDATE calendars SET (working_days, changed_at, is_retiming)
            = (SELECT working_days, changed_at, true FROM calendars WHERE name = 'n0')
    """)
    crowd.finish("retime_tasks", f"{TASKS} AND next_run_at IS NULL")
    crowd.advance(DAY)
    crowd.finish("complete_idle_tasks", f"{TASKS} AND state = 'completed'")
    crowd.advance(40 * DAY)
    crowd.finish("retention", f"{TASKS} AND state = 'deleted'")


def missing_targets(crowd):
    _create_daily(crowd, limit="n0")
    crowd.execute("UPDATE tasks SET target = 'gone.' || name WHERE name = queue")
    _fire(crowd)
    crowd.announce_worker()
    crowd.turn("admit_limited")
    crowd.turn("admitter")
    crowd.finish("find_obstacles", "obstacles")
    crowd.drain("find_obstacles")
    crowd.advance(301)
    crowd.finish("notify_obstacles", f"{DELIVERIES} 'obstacle.found'")
    crowd.execute("UPDATE obstacles SET kind = 'missing_file'")
    with mock.patch.dict(settings.start_environment(), _PUNCTUAL_SERVER="1"):
        crowd.finish("recheck_files", "unchecked_tasks")


def new_queues_and_broken_modules(crowd):
    crowd.announce_worker(broken_modules=dict.fromkeys(crowd.names, "ImportError"))
    crowd.finish("watch_modules", "incidents")
    canaries = "tasks WHERE target = 'punctual.canary' AND queue = ANY (:names)"
    crowd.finish("keep_canaries", canaries)
    crowd.advance(7200)
    crowd.announce_worker(["default"])
    crowd.finish("keep_canaries", f"{canaries} AND state = 'deleted'")
    crowd.finish("watch_modules", "incidents WHERE due_resolution = 'recovered'")


def failing_contacts(crowd):
    crowd.create(lambda name: {"schedule": {"type": "now"}, "notify": {"webhook": f"{crowd.sink.url}/{name}"}})
    _fire(crowd, 5)
    crowd.execute(START)
    crowd.execute("UPDATE tasks SET max_lost = 0")
    crowd.advance(10)
    crowd.drain("rescue_lost")
    crowd.advance(6)
    crowd.drain("notify")
    crowd.execute("""
        UPDATE runs SET state = 'failed', finished_at = now(), error = jsonb_build_object('message', 'Gone.')
        WHERE target = 'punctual.webhook'
    """)
    crowd.finish("watch_contacts", "incidents WHERE subject = 'contact'")
    crowd.advance(2 * DAY)
    crowd.finish("watch_contacts", "incidents WHERE due_resolution = 'expired'")


def silent_sources(crowd):
    app_entries.sync(crowd.system.client, app_entries.entry("first"))
    crowd.create(lambda _name: {"schedule": app_entries.HOURLY})
    crowd.copy_row("sources", "name")
    crowd.copy_row("source_gates", "source")
    crowd.execute("""
        WITH original AS (DELETE FROM source_entries RETURNING source_entries AS entry)
        INSERT INTO source_entries SELECT copy.*
        FROM original, tasks, jsonb_populate_record(entry, jsonb_build_object('task_id', id, 'source', name)) AS copy
        WHERE name = ANY (:names)
    """)
    crowd.advance(180)
    crowd.finish("watch_gates", "source_gates WHERE watched_at = now() AND source = ANY (:names)")
    crowd.finish("watch_sources", "incidents")
    crowd.execute("DELETE FROM source_entries")
    crowd.execute("UPDATE sources SET lease_until = now() - interval '91 days'")
    crowd.turn("retention")
    assert crowd.count("sources") == 0


def silent_apps(crowd):
    crowd.configure(PUNCTUAL_EXTERNAL_TARGETS=",".join(f"{name}.*@{name}" for name in crowd.names))
    crowd.create(lambda name: {"target": f"{name}.note", "schedule": {"type": "now"}, "timeout": 1})
    _fire(crowd, 5)
    crowd.advance(60)
    [canary] = [
        task for task in crowd.system.get("/tasks", target="punctual.canary")["items"] if task["queue"] == "punctual"
    ]
    with db.transaction() as session:  # its success shows that no answer waits unread
        transitions.record_manual(session, db.now(session), session.get(Task, canary["id"]), None, None)
    crowd.execute(SUCCEED + "AND target = 'punctual.canary'")
    crowd.finish("end_unanswered", "incidents WHERE kind = 'failed'")


def absent_machine(crowd):
    _create_daily(crowd, overlap="allow", queue="web2", limit=None)
    crowd.execute("""INSERT INTO machines (name, seen_at, queues) VALUES ('web2', now(), '["web2"]')""")
    _fire(crowd)
    _fire(crowd, DAY)
    crowd.finish("skip_backlogs", f"{RUNS} AND reason = 'missed'")


def repaired_waits(crowd):
    daily = {"type": "cron", "expression": "1 12 * * *"}
    announcements.announce_targets([obstacles.target("upstream.wait", upstream.wait, only_waits=True)])
    crowd.system.create(name="import", schedule=daily)
    crowd.create(lambda _name: {"target": "upstream.wait", "kwargs": {"tasks": ["import"]}, "schedule": daily})
    _fire(crowd)
    crowd.execute("UPDATE runs SET state = 'failed', finished_at = now() WHERE target = 'upstream.wait'")
    crowd.execute(SUCCEED)
    crowd.finish("resume_waits", f"{RUNS} AND state = 'retrying'")


def followers_in_another_shard(crowd):
    _create_daily(crowd)
    crowd.execute("DELETE FROM limits", shard=1)
    crowd.finish("copy_definitions", "limits", shard=1)
    assert crowd.count("calendars", shard=1) == crowd.size
    crowd.create(lambda name: {"name": f"after {name}", "schedule": after(name), "limit": name}, shard=1)
    _fire(crowd)
    crowd.execute(SUCCEED)
    crowd.finish("deliver_outcomes", "due_followers", rows_in=1)
    crowd.finish("fire_followers", RUNS, shard=1)
    crowd.execute("UPDATE tasks SET name = 'new ' || name, state = 'paused' WHERE name = queue")
    crowd.finish("copy_predecessors", "tasks WHERE schedule ->> 'task' LIKE 'new %'", shard=1)
    crowd.finish("check_predecessors", "obstacles", shard=1)


ALL = {
    lost_workers: 1,
    waiting_runs: 1,
    restored_runs: 1,
    slow_and_reported_runs: 1,
    bulk_retries: 1,
    skipped_and_unreadable_slots: 1,
    edited_calendars: 1,
    missing_targets: 1,
    new_queues_and_broken_modules: 1,
    failing_contacts: 1,
    silent_sources: 1,
    silent_apps: 1,
    absent_machine: 1,
    repaired_waits: 1,
    followers_in_another_shard: 2,
}
"""The scenes, each with its number of shards."""
