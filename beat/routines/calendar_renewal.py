"""Extends the public holidays of calendars. The retention job calls it, because it may take seconds."""

import logging

from app import db, errors
from app.tasks.calendars import calendar_warnings, calendars

log = logging.getLogger(__name__)


def renew_holidays() -> int:
    """Compute old holidays again, and log if they end soon. Return the number of renewed calendars."""
    with db.transaction() as session:
        now = db.now(session)
        due = calendars.due_for_renewal(session, now)
    count = 0
    for name, fields in due.items():
        try:
            public_days = calendars.public_days_for(name, fields, now)
        except errors.Invalid:  # a client has changed or deleted it meanwhile
            continue
        with db.transaction() as session:
            if calendar := calendars.renew(session, name, fields, public_days):
                count += 1
                for warning in calendar_warnings.urgent(calendar, now):
                    log.warning("%s", warning)
    return count
