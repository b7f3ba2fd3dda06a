"""Takes the pictures in docs/images. It runs only by its name: `script/test tests/integration/pictures.py`."""

from datetime import timedelta

from sqlalchemy import select, update
from support import chains, notifying, sample_day
from support.stores import ROOT
from support.tabs import signed_in_tab

from app import clock, db, messages
from app.models import Run

IMAGES = ROOT / "docs/images"
WINDOW = {"width": 1280, "height": 520}
ZONE = "Europe/Berlin"


def record_deliveries() -> None:
    """Record that the default contacts were notified of all incidents. Nothing is sent."""
    notifying.notify()
    with db.transaction() as session:
        now = db.now(session)
        delivered = {"state": "succeeded", "started_at": now, "attempt_started_at": now, "finished_at": now}
        session.execute(update(Run).filter_by(target=messages.CHANNEL).values(delivered))
        session.execute(update(Run).values(fired_at=Run.scheduled_for))  # `notify` has moved it


def test_take_the_pictures(chromium, url, configure):
    configure(PUNCTUAL_CHANNEL_OPS="json://127.0.0.1:1/", PUNCTUAL_NOTIFY_CHANNELS="ops")
    with signed_in_tab(chromium, url, viewport=WINDOW, timezone_id=ZONE) as page:
        sample_day.fill()
        record_deliveries()
        page.goto("/")
        assert "not yet" not in page.inner_text("main")
        page.screenshot(path=IMAGES / "overview.png", full_page=True)

        with db.transaction() as session:
            retried = select(Run.id).where(Run.attempt > 1).order_by(Run.scheduled_for.desc())
            run_id = session.scalars(retried).first()
        page.goto(f"/runs/{run_id}")
        page.screenshot(path=IMAGES / "run.png", full_page=True)

        page.goto("/maintenance")
        page.get_by_label("Reason").fill("Database upgrade")
        page.get_by_role("button", name="Pause all tasks").click()
        page.locator(".banner").wait_for()
        page.mouse.move(0, 0)
        page.goto("/tasks")
        page.screenshot(path=IMAGES / "maintenance.png")


def test_take_the_picture_of_a_pipeline(chromium, url, client, register):
    extract = register(name="extract", schedule={"type": "cron", "expression": "0 2 * * *", "timezone": ZONE})
    transform = register(name="transform", schedule=chains.after("extract"))
    load = register(name="load", schedule=chains.after("transform"))
    report = register(name="report", schedule=chains.after("load"))
    days = {"since": (clock.now() - timedelta(days=14)).isoformat(), "until": clock.now().isoformat()}
    client.post(f"{chains.TASKS}/{extract['id']}/backfill", json=days)
    failed_slot = chains.runs_of(extract)[-1].scheduled_for
    for task in (extract, transform, load, report):
        for run in chains.runs_of(task):
            if task is transform and run.scheduled_for == failed_slot:
                chains.fail(chains.claimed(run))
            else:
                chains.succeed(chains.claimed(run))
            chains.fire_followers()
    with signed_in_tab(chromium, url, viewport=WINDOW, timezone_id=ZONE) as page:
        page.goto(f"/tasks/{report['id']}")
        page.locator("section.pipeline").screenshot(path=IMAGES / "pipeline.png")
