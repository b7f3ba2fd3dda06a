"""The methods of `Client` for calendars."""

from collections.abc import Mapping
from typing import Any

from punctual import _http
from punctual._connection import Connection
from punctual.types import Json


class CalendarMethods(Connection):
    def calendars(self) -> list[Json]:
        """Return all calendars."""
        return list(self.get("/calendars")["items"])

    def get_calendar(self, name: str, *, year: int | None = None) -> Json:
        """Return a calendar. Its `days` are the holidays and custom days of a year, by default of this year."""
        return dict(self.get(_path(name), {"year": year}))

    def put_calendar(self, name: str, fields: Mapping[str, Any], *, dry_run: bool = False) -> Json:
        """Create a calendar or replace its fields, such as `{"holidays": "DE-BY", "closed": ["2027-12-24"]}`.

        If the working days change, the result has the `affected_tasks`. With `dry_run`, nothing is saved.
        """
        return dict(self.put(_path(name), dict(fields), query={"dry_run": 1} if dry_run else None))

    def read_days(self, text: str, *, date_order: str | None = None) -> Json:
        """Return the `days` in typed lines, CSV or iCalendar, and the `coming` ones with their names."""
        return dict(self.post("/schedules/days", {"text": text, "date_order": date_order}, is_repeatable=False))

    def delete_calendar(self, name: str) -> None:
        """Delete a calendar that no task uses."""
        self.delete(_path(name))


def _path(name: str) -> str:
    _http.require_values({"name": name})
    return f"/calendars/{_http.segment(name)}"
