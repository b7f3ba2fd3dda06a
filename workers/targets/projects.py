"""The targets of projects. The worker knows only their patterns, because it imports nothing of a project."""

import asyncio
import os
from functools import lru_cache
from typing import Any

from app import projects, secrets, settings
from app.arguments import variables
from app.broker.celery_app import celery_app
from app.settings.projects import Project
from punctual.execution import project_targets
from workers.attempt import coroutines, run_context
from workers.attempt.task_class import TargetTask
from workers.celery_internals.task_stack import ContextStack
from workers.programs import NoRoom
from workers.targets import function_calls
from workers.targets.commands import ProgramFailed


class ProjectTask(TargetTask):
    """One function or management command. Celery does not list it, so only a run can call it."""

    runs_program = True

    def __init__(self, name: str) -> None:
        self.name = name
        self.request_stack = ContextStack()

    def run(self, /, *args: Any, **kwargs: Any) -> Any:
        return coroutines.finish(self._call(list(args), kwargs))

    async def _call(self, args: list[Any], kwargs: dict[str, Any]) -> Any:
        name, _, function = self.name.partition("/")
        project = settings.load().PUNCTUAL_PROJECT_NAME[name]
        of_command = variables.of_command(run_context.current(), os.environ)
        try:  # in a thread, because a lost network drive would block all other commands
            place = await asyncio.to_thread(_locate, project, of_command)
        except projects.Unusable as exc:
            raise ProgramFailed(str(exc)) from None
        except RuntimeError as exc:  # the system has no thread left
            raise NoRoom(exc) from None
        request = {"function": function, "args": args, "kwargs": kwargs, "allow": project.allow}
        return await function_calls.call(request, place.python, place.env, place.cwd)


def _locate(project: Project, of_command: dict[str, str]) -> projects.Place:
    place = projects.locate(project, of_command)
    secrets.add_variables(place.own_variables)
    return place


def find(target: str) -> ProjectTask | None:
    """Return the task for a target, if a project of this worker allows it."""
    if project_targets.split(target) and project_targets.find_pattern(target, projects.patterns()):
        return _task(target)
    return None


_task = lru_cache(maxsize=1_000)(ProjectTask)
ProjectTask.bind(celery_app)
celery_app.tasks.find_unlisted = find
