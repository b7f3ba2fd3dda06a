"""`GET /stats`: outcomes and delays of past runs."""

from datetime import timedelta
from typing import Any

from app import db, queries
from app.monitoring.statistics import lateness
from web.access import auth
from web.blueprint import Blueprint
from web.schemas.system import cluster

Fields = dict[str, Any]

blp = Blueprint("stats", "Outcomes and delays of past runs.")

HOUR = timedelta(hours=1)


@blp.view("GET", "/stats")
@blp.arguments(cluster.StatsQuerySchema, location="query")
@blp.response(200, cluster.StatsSchema)
@blp.error_responses(404)
def show(query: Fields) -> dict[str, Any]:
    """Count runs by state, and show how late they started and which stage delayed them."""
    if "task_id" in query:
        with auth.transaction() as session:  # from the primary, so that a new task is found immediately
            queries.find_task(session, query["task_id"])
    with auth.reading() as session:
        now = db.now(session)
        stats = lateness.read(session, now, query.get("since", now - HOUR), query.get("task_id"))
    return {
        "since": stats.since,
        "until": stats.until,
        "runs": stats.runs,
        "on_time_ratio": stats.on_time_ratio,
        "lateness": {"p50_ms": _ms(stats.p50), "p99_ms": _ms(stats.p99), "max_ms": _ms(stats.worst)},
        "late": {
            "runs": stats.late,
            "stages": {
                name: {"runs": stage.runs, "p50_ms": _ms(stage.p50), "max_ms": _ms(stage.longest)}
                for name, stage in stats.stages.items()
            },
        },
    }


def _ms(duration: timedelta | None) -> float | None:
    return None if duration is None else round(duration / timedelta(milliseconds=1), 1)
