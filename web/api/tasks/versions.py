"""`/tasks/{id}/versions` and `/tasks/{id}/restore`: read the changes of a task, and undo them or its deletion."""

from typing import Any
from uuid import UUID

from app import db, queries
from app.tasks import operations
from app.tasks.history import versions
from web.access import auth
from web.api.tasks.tasks import tag
from web.blueprint import ETAG, Blueprint
from web.schemas import common as web_schemas
from web.schemas.tasks import tasks as task_schemas
from web.schemas.tasks import versions as version_schemas

Fields = dict[str, Any]

blp = Blueprint("versions", "Earlier versions of tasks, and deleted tasks.")


@blp.view("GET", "/tasks/<uuid:task_id>/versions")
@blp.response(200, version_schemas.VersionsSchema)
@blp.error_responses(404)
def index(task_id: UUID) -> Fields:
    """List the earlier definitions of a task, with who changed what and when.

    A task keeps its last 20 for 90 days, also if it is deleted.
    """
    with auth.transaction() as session:
        task = queries.find_task(session, task_id)
        return {"items": versions.of_task(session, task.id)}


@blp.view("POST", "/tasks/<uuid:task_id>/restore")
@blp.arguments(web_schemas.IfMatchSchema, location="headers")
@blp.arguments(version_schemas.RestoreSchema, required=False)
@blp.response(200, task_schemas.SavedTaskSchema, headers=ETAG)
@blp.error_responses(404, 409, 412, 428)
def restore(query: Fields, fields: Fields, task_id: UUID) -> tuple[operations.Saved, dict[str, str]]:
    """Restore a deleted task, or an earlier definition of a task.

    The slots that a task missed while it was deleted do not run.
    """
    with auth.transaction() as session:
        saved = operations.restore(session, db.now(session), task_id, fields["version"], version=query["version"])
    return saved, tag(saved.task)
