"""Finds the stored tasks whose function a deploy has broken in a project's own Python.

Only `reload --check` asks, because imports take seconds and may have side effects.
"""

import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from sqlalchemy import select
from sqlalchemy.orm import Session

from app import projects
from app.arguments import placeholders, validation, variables
from app.enums import ObstacleKind, TaskState
from app.messages import COMMAND
from app.models import Task
from app.monitoring.obstacle import Obstacle
from app.queries.obstacles import Cause, Example
from app.secrets import SHELL
from deploy.server.folder.configuration import Configuration
from deploy.server.running.children import own_python
from punctual import schedule_types
from punctual.execution import project_targets

CALL_COMMAND = "django.core.management:call_command"

REMEDY = "Correct the code or the task."

_SECRET = re.compile(r"\{\{secret\.(\w+)\}\}")


class Calls:
    """The calls of this machine's tasks, by their project or by the JSON of their command."""

    def __init__(self, config: Configuration) -> None:
        self.config = config
        self.tasks: dict[str, dict[str, list[Example]]] = defaultdict(lambda: defaultdict(list))
        """The tasks of each Python, by the JSON of their check."""

    def read(self, session: Session, queues: Collection[str]) -> None:
        """Add the active tasks of these queues in one shard."""
        query = select(Task.id, Task.name, Task.target, Task.args, Task.kwargs, Task.schedule)
        may_call = (Task.target == COMMAND) | Task.target.regexp_match(project_targets.START)
        query = query.where(may_call, Task.state == TaskState.ACTIVE, Task.queue.in_(queues))
        for task in session.execute(query.order_by(Task.name)):
            if found := self._find_call(task.target, task.args, task.kwargs):
                python, call = found
                check = _describe(call, may_omit=schedule_types.of(task.schedule).is_on_demand)
                self.tasks[python][check].append(Example(task.id, task.name))

    def _find_call(self, target: str, args: list[Any], kwargs: dict[str, Any]) -> tuple[str, Mapping[str, Any]] | None:
        """Leave out a call that this machine refuses, because the check of the offers reports it."""
        settings = self.config.settings
        if parts := project_targets.split(target):
            name, function = parts
            allowed = settings.PUNCTUAL_PROJECT_NAME[name].allow if name in settings.PUNCTUAL_PROJECT_NAME else ()
            if project_targets.find_pattern(target, [f"{name}/{each}" for each in allowed]):
                return name, {"function": function, "args": args, "kwargs": kwargs}
            return None
        given = placeholders.by_name(target, args, kwargs)
        if not (settings.PUNCTUAL_SHELL and given.get("call")) or any(validation.program_errors(given)):
            return None
        if placeholders.PLACEHOLDER.search(f"{given['argv']} {given.get('cwd')}"):  # only a run can fill it
            return None
        return json.dumps([given["argv"], given.get("env") or {}, given.get("cwd")], sort_keys=True), given["call"]

    def check(self) -> Iterator[Cause]:
        """Start each Python once. No transaction may be open, because that takes seconds."""
        for python, by_check in self.tasks.items():
            problems = self._find_problems(python, [json.loads(check) for check in by_check])
            for problem, tasks in zip(problems, by_check.values(), strict=True):
                if problem:
                    found = Obstacle(kind=ObstacleKind.ARGUMENTS, message=f"{problem.rstrip('.')}.", remedy=REMEDY)
                    yield from (Cause(obstacle=found, count=1, examples=[task]) for task in tasks)

    def _find_problems(self, python: str, checks: list[dict[str, Any]]) -> list[str | None]:
        settings = self.config.settings
        project = settings.PUNCTUAL_PROJECT_NAME.get(python)
        of_command = variables.of_command(None, self.config.env)
        secrets = {name: value.get_secret_value() for name, value in settings.PUNCTUAL_SECRET_NAME.items()}
        try:
            if project:
                return own_python.check(projects.locate(project, of_command), checks, project.allow, secrets.values())
            argv, env, cwd = json.loads(python)
            permitted = {name: value for name, value in secrets.items() if (name, SHELL) in settings.PUNCTUAL_SECRETS}
            env = {name: _SECRET.sub(lambda found: permitted.get(found[1], ""), text) for name, text in env.items()}
            return own_python.check(projects.Place(argv, of_command | env, cwd, env), checks, None, secrets.values())
        except own_python.CannotStart as exc:  # the rules for commands judge a missing program
            return [str(exc) if project else None] * len(checks)
        except (projects.Unusable, own_python.Failed) as exc:
            return [str(exc)] * len(checks)


def _describe(call: Mapping[str, Any], *, may_omit: bool) -> str:
    """Return the JSON of a check. Only a management command needs the values, so most tasks share their check."""
    function, args, kwargs = call["function"], call.get("args", []), call.get("kwargs", {})
    if function == CALL_COMMAND and args and not placeholders.PLACEHOLDER.search(f"{args} {kwargs}"):
        function, args = f"{project_targets.MANAGE}:{args[0]}", args[1:]
    if not project_targets.command_of(function):
        args, kwargs = [None] * len(args), dict.fromkeys(kwargs)
    return json.dumps({"function": function, "args": args, "kwargs": kwargs, "may_omit": may_omit}, sort_keys=True)
