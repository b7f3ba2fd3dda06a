"""Blank values, and objects of every kind that a slip could change."""

from datetime import UTC, datetime, timedelta
from uuid import UUID

from sqlalchemy import text

from app import db
from support.browsing import record

BLANKS = ("", " ", "\t\n", "\N{NO-BREAK SPACE}", "\N{IDEOGRAPHIC SPACE}", "\N{ZERO WIDTH SPACE}")

TABLES = ("tasks", "runs", "limits", "audit", "saved_responses")


def populate(client, register):
    """Create an active task with a failed and a pending run, a paused task, a limit and a key. Return their ids."""
    anchor = (datetime.now(UTC) - timedelta(days=1)).isoformat()
    hourly = {"type": "interval", "every": 3600, "anchor": anchor}
    active = register(name="daily report", labels={"env": "prod"}, schedule=hourly)["id"]
    paused = register(name="night backup", labels={"env": "prod"})["id"]
    client.post(f"/api/v1/tasks/{paused}/pause", json={"note": "disk is full"})
    with db.transaction() as session:
        record(session, db.now(session), UUID(active), 1, "failed")
    [failed] = client.get("/api/v1/runs?state=failed").json["items"]
    pending = client.post(f"/api/v1/tasks/{active}/run").json
    client.put("/api/v1/limits/mail", json={"concurrency": 1})
    key = client.post("/api/v1/keys", json={"name": "spare", "role": "viewer"}).json
    return {"active": active, "paused": paused, "failed": failed["id"], "pending": pending["id"], "key": key["id"]}


def stored():
    """Return all rows that a request can change. A change of a key shows in the audit log."""
    with db.transaction() as session:
        return {name: sorted(session.scalars(text(f"SELECT each::text FROM {name} AS each"))) for name in TABLES}
