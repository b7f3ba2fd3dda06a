"""Request and response schemas of tasks, runs and targets, shared by the REST API and Celery calls.

Loading a task returns the `fields` for `app.tasks.lifecycle`. Dumping takes database rows.
"""

from app.schemas.runs import IncidentSchema as IncidentSchema
from app.schemas.runs import RunDetailSchema as RunDetailSchema
from app.schemas.runs import RunSchema as RunSchema
from app.schemas.runs import current_attempt as current_attempt
from app.schemas.runs import lateness as lateness
from app.schemas.schema import Schema as Schema
from app.schemas.schema import flatten_errors as flatten_errors
from app.schemas.schema import load as load
from app.schemas.skips import SkippedSlotSchema as SkippedSlotSchema
from app.schemas.skips import SkipSchema as SkipSchema
from app.schemas.skips import coming_skips as coming_skips
from app.schemas.targets import TargetSchema as TargetSchema
from app.schemas.task_actions import BackfillSchema as BackfillSchema
from app.schemas.task_actions import PauseOneSchema as PauseOneSchema
from app.schemas.task_actions import PauseSchema as PauseSchema
from app.schemas.task_actions import ResumeSchema as ResumeSchema
from app.schemas.task_actions import RunNowSchema as RunNowSchema
from app.schemas.tasks import LIMIT as LIMIT
from app.schemas.tasks import LIMIT_RULE as LIMIT_RULE
from app.schemas.tasks import QUEUE as QUEUE
from app.schemas.tasks import QUEUE_RULE as QUEUE_RULE
from app.schemas.tasks import VISIBLE as VISIBLE
from app.schemas.tasks import VISIBLE_RULE as VISIBLE_RULE
from app.schemas.tasks import ListedTaskSchema as ListedTaskSchema
from app.schemas.tasks import TaskChangeSchema as TaskChangeSchema
from app.schemas.tasks import TaskDetailSchema as TaskDetailSchema
from app.schemas.tasks import TaskSchema as TaskSchema
