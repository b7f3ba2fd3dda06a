"""Computes the slots of schedules: the times at which tasks are due. Pure: it does not even read the clock.

Only this package handles time zones. Its functions take and return aware datetimes in UTC.
"""

from app.schedules.bulk_slots import offsets as offsets
from app.schedules.definitions import OUTCOMES as OUTCOMES
from app.schedules.definitions import START_FIELDS as START_FIELDS
from app.schedules.definitions import Cron as Cron
from app.schedules.definitions import Interval as Interval
from app.schedules.definitions import Once as Once
from app.schedules.definitions import Rrule as Rrule
from app.schedules.definitions import Schedule as Schedule
from app.schedules.serialization import dump as dump
from app.schedules.serialization import parse as parse
from app.schedules.serialization import parse_time as parse_time
from app.schedules.serialization import with_stored_fields as with_stored_fields
from app.schedules.timetable import MAX_JITTER as MAX_JITTER
from app.schedules.timetable import NO_TASK as NO_TASK
from app.schedules.timetable import Timetable as Timetable
from app.schedules.wording.caveats import warnings as warnings
from app.schedules.wording.descriptions import describe as describe
