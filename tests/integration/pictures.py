"""Takes the pictures in docs/images. It runs only by its name: `script/test tests/integration/pictures.py`."""

from sqlalchemy import select, update
from support import notifying, sample_day
from support.stores import ROOT
from support.tabs import signed_in_tab

from app import db, messages
from app.models import Run

IMAGES = ROOT / "docs/images"
WINDOW = {"width": 1280, "height": 520}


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
    with signed_in_tab(chromium, url, viewport=WINDOW, timezone_id="Europe/Berlin") as page:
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
