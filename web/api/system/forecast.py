"""`GET /forecast`: expected load and delays."""

from typing import Any

from app import forecast
from web.access import auth
from web.blueprint import Blueprint
from web.schemas.system import forecast as schema_forecast

Fields = dict[str, Any]

blp = Blueprint("forecast", "Expected load and delays.")


@blp.view("GET", "/forecast")
@blp.arguments(schema_forecast.ForecastQuerySchema, location="query")
@blp.response(200, schema_forecast.OutlookSchema)
def show(query: Fields) -> Fields:
    """Forecast the runs of the next day, expected delays, and their causes."""
    outlook = forecast.current(auth.transaction, query["minutes"])
    outlook = outlook.for_queue(query["queue"]) if "queue" in query else outlook
    actor = auth.actor()
    return {
        **vars(outlook),
        "runs": outlook.runs,
        "unexplained_periods": outlook.unexplained_periods,
        "restricted": actor is not None and actor.is_restricted,
        "by_minute": schema_forecast.by_minute(outlook),
    }
