"""The task form: the conversion of its inputs to the API's JSON, and of the API's errors back to its inputs."""

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from wtforms import BooleanField, HiddenField, SelectField

from app import errors
from app.schemas.signatures import REQUIRED
from punctual import _time_limits, schedule_types
from punctual.errors import flat
from punctual.text import durations
from web.ui import form_values, refusals
from web.ui.fields import argument_types, calls, notifications, plain, schedules, scripts
from web.ui.fields.inputs import OTHER_QUEUE, TaskInputs
from web.ui.form_values import parse_number

Part = Callable[[], Mapping[str, Any]]
"""Returns some fields of the API's JSON. May raise Invalid."""

ARGUMENT_PREFIX = "kw-"
"""Prefix of the names of argument fields."""

FIELDS_BY_PATH: dict[tuple[str, ...], str] = {
    **{field.path: field.name for field in plain.FIELDS.values()},
    ("retry", "celery_retries"): "max_attempts",
    ("schedule", "task"): "predecessor",
    ("schedule", "on"): "outcome",
    ("notify", "after_failures"): "notify_after_failures",
    ("notify", "remind_after"): "notify_remind_after",
    ("notify", "runs"): "notify_runs",
    ("notify", "slow_after"): "notify_slow_after",
    ("notify", "on"): "notify_on",
    ("notify", "channels"): "notify_channels",
    ("notify", "webhook"): "notify_webhook",
    ("notify", "email"): "notify_email",
}
"""Form fields by their path in the API's JSON."""

TITLES = {"what": "What should run", "retry": "If it fails", "catchup": "Missed runs"}

CONVERTED_BY_HAND = frozenset({"name", "target", "timeout", "message_priority", "sent_by"})
"""The plain fields whose values also depend on the task or on the kind of call."""


class TaskForm(TaskInputs):
    """The form that creates or changes a task."""

    def to_json(self) -> dict[str, Any]:
        """Return the task as JSON for the API's schema. Raise Invalid if a field cannot be parsed."""
        fields, problems = self.read(self.call, lambda: {"schedule": schedules.read(self)}, *self.setting_parts())
        if problems:
            raise errors.Invalid(errors=problems)
        return fields

    @staticmethod
    def read(*parts: Part) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the fields of the valid parts, and the errors of the others."""
        fields: dict[str, Any] = {}
        problems: dict[str, Any] = {}
        for part in parts:
            try:
                fields |= part()
            except errors.Invalid as exc:
                problems |= exc.errors
        return fields, problems

    def setting_parts(self) -> list[Part]:
        """Return the readers of all fields but the call and the schedule."""
        return [
            lambda: {"name": self.text("name") or (self.task.name if self.task else None)},
            lambda: {"labels": self._labels()},
            lambda: schedules.bounds(self),
            self._timeout,
            lambda: {"notify": notifications.read(self)},
            self._plain_settings,
            self._typed_queue,
            self.message_options,
        ]

    def _typed_queue(self) -> dict[str, str]:
        return {"queue": self.text("other_queue")} if self.text("queue") == OTHER_QUEUE else {}

    def _plain_settings(self) -> dict[str, Any]:
        """Return the plain fields, each at its place in the API's JSON."""
        values: dict[str, Any] = {}
        for field in plain.FIELDS.values():
            if field.name in CONVERTED_BY_HAND:
                continue
            parent = values
            for key in field.path[:-1]:
                parent = parent.setdefault(key, {})
            parent[field.path[-1]] = self._plain_value(field)
        values["retry"]["celery_retries"] = not self.text("max_attempts")
        if not values["catchup"]["policy"]:  # the default depends on the schedule
            del values["catchup"]["policy"]
        return values

    def _plain_value(self, field: plain.PlainField) -> Any:
        if isinstance(self[field.name], BooleanField):
            return bool(self[field.name].data)
        if isinstance(self[field.name], SelectField):
            return self.text(field.name)
        return field.from_text(self.text(field.name))

    def message_options(self) -> dict[str, Any]:
        """Return the fields of the Celery message, which the form hides for other kinds of calls. May raise Invalid."""
        if self.card != "celery":
            return {"message_headers": {}, "message_priority": None, "sent_by": "punctual"}
        return {
            "message_headers": form_values.parse_json(self.text("message_headers") or "{}", "message_headers"),
            "message_priority": parse_number(self.text("message_priority"), None),
            "sent_by": self.text("sent_by") or "punctual",
        }

    def call(self) -> dict[str, Any]:
        """Return the target and its arguments. May raise Invalid."""
        if self.card == "celery":
            if not self.text("target"):
                raise errors.Invalid(errors={"target": ["Choose the target to call."]})
            args = form_values.parse_json(self.text("args") or "[]", "args")
            return {"target": self.text("target"), "args": args, "kwargs": self.arguments()}
        texts = {field.name: self.text(field.name) for field in self}
        texts |= {field.name: field.data for field in self if isinstance(field, BooleanField)}
        kwargs = calls.arguments(self.card, texts | {"body": self.exact_text("body")})
        if self.card == "url" and self.text("timeout"):
            kwargs = _time_limits.request_arguments(kwargs, self._time_limit())
        return {"target": calls.TARGETS[self.card], "args": [], "kwargs": kwargs}

    def _labels(self) -> dict[str, str]:
        """Parse the labels. A stored one stays whole, whatever its value contains. May raise Invalid."""
        stored = "\n".join(f"{key}: {value}" for key, value in self.task.labels.items()) if self.task else ""
        stored_lines = [line.strip() for line in stored.splitlines()]
        labels: dict[str, str] = {}
        for line in map(str.strip, self.text("labels").splitlines()):
            if line in stored_lines:
                labels |= form_values.labels([line])
                continue
            for item in _split_labels(line):
                [(key, value)] = form_values.labels([item]).items()
                if labels.setdefault(key, value) != value:
                    raise errors.Invalid(errors={"labels": [f"The label {key!r} has two values. Keep one."]})
        return labels

    def script_warnings(self) -> list[str]:
        """Return the warnings that only the form can give, because the task does not store its ticks."""
        if self.card != "command" or not self.in_shell.data or not self.stop_on_error.data:
            return []
        return scripts.tick_warnings(self.call()["kwargs"]["argv"])

    def _timeout(self) -> dict[str, Any]:
        if self.card == "url" and self.text("timeout"):
            return {"timeout": _time_limits.task_timeout(self._time_limit())}
        typed = self.text("wait_limit" if self.card == "wait" else "timeout")
        return {"timeout": parse_number(typed, None)} if typed else {}

    def _time_limit(self) -> float:
        """Return the seconds of the typed time limit. May raise Invalid."""
        typed = parse_number(self.text("timeout"), None)
        if isinstance(typed, int | float):
            return typed
        try:
            return durations.parse(typed)
        except ValueError as exc:
            raise errors.Invalid(errors={"timeout": [str(exc)]}) from exc

    def arguments(self) -> dict[str, Any]:
        """Return the named arguments: some have their own fields, the JSON field has the others. May raise Invalid."""
        texts = {each["name"]: self.typed(each["name"]) for each in self.parameters}
        by_field, problems = argument_types.parse_all(self.parameters, texts)
        if problems:  # the checks of the API are not reached, so their most common error is added here
            raise errors.Invalid(errors={"kwargs": problems | self._missing_arguments()})
        others = form_values.parse_json(self.exact_text("kwargs").strip() or "{}", "kwargs")
        if not isinstance(others, dict):
            raise errors.Invalid(errors={"kwargs": ["Must be an object."]})
        return others | by_field

    def _missing_arguments(self) -> dict[str, list[str]]:
        if schedule_types.of({"type": self.text("kind")}).is_on_demand:  # each run may give them
            return {}
        required = [each["name"] for each in self.parameters if each["default"] is None]
        missing = [name for name in required if not self.typed(name).strip() and not self.is_in_json(name)]
        return {name: [f"{self.text('target')} {REQUIRED}"] for name in missing}

    @staticmethod
    def argument_field(name: str) -> str:
        return ARGUMENT_PREFIX + name

    def typed(self, name: str) -> str:
        """Return the text in the field of an argument."""
        return str(self.typed_arguments.get(self.argument_field(name), ""))

    def is_in_json(self, name: str) -> bool:
        """Return whether the JSON fields give this argument, so that its empty field does not mean the default."""
        positional = [each["name"] for each in self.parameters if each["kind"] != "keyword_only"]
        with suppress(errors.Invalid, TypeError):  # saving reports these
            args = form_values.parse_json(self.text("args") or "[]", "args")
            kwargs = form_values.parse_json(self.exact_text("kwargs").strip() or "{}", "kwargs")
            return name in kwargs or name in positional[: len(args)]
        return False

    def add_errors(self, problems: errors.FieldErrors) -> None:
        """Attach each error to its field. The page shows errors without a field above the form."""
        named_arguments = {each["name"] for each in self.parameters}
        for path, message in flat(problems):
            name, sentence = self._field_of_error(path), self.reword(message)
            if name == "kwargs" and len(path) > 1 and path[1] in named_arguments:
                self.argument_problems.setdefault(path[1], []).append(sentence)
            elif name in self:
                self[name].errors = [*self[name].errors, sentence]
            else:
                self.other_problems.append(f"{self.label_of_error(path)}: {sentence}")

    def label_of_error(self, path: tuple[str, ...]) -> str:
        name = self._field_of_error(path)
        return str(self[name].label.text) if name in self else path[-1].replace("_", " ").capitalize()

    def title_of(self, name: str) -> str:
        """Return the form's words for a field of the API, which may have several inputs."""
        return TITLES.get(name) or self.label_of_error((name,))

    def labels_by_name(self) -> dict[str, str]:
        """Return the label of each field, by the names that it has in errors."""
        fields = {field.name: field.name for field in self if not isinstance(field, HiddenField)}
        fields |= {".".join(path): name for path, name in FIELDS_BY_PATH.items()}
        if self.card != "celery":
            fields |= dict.fromkeys(("args", "kwargs"), self.card) | calls.FIELDS[self.card]
        labels = {name: str(self[field].label.text) for name, field in fields.items()}
        return labels | {each["name"]: each["name"] for each in self.parameters if self.card == "celery"}

    def reword(self, message: str) -> str:
        return refusals.reword(message, self.labels_by_name())

    def _field_of_error(self, path: tuple[str, ...]) -> str:
        """Return the name of the form field for the path of an error."""
        if path[0] == "schedule" and path[:2] not in FIELDS_BY_PATH:
            return path[1] if len(path) > 1 and path[1] in self else "kind"
        name = FIELDS_BY_PATH.get(path[:2], path[0])
        if self.card != "celery" and name in {"target", "args", "kwargs"}:
            fields = calls.FIELDS[self.card] | {"timeout": "timeout"}
            name = next((fields[part] for part in path[1:] if part in fields), self.card)
        return "wait_limit" if self.card == "wait" and name == "timeout" else name

    @property
    def has_problems(self) -> bool:
        return bool(self.errors or self.argument_problems or self.other_problems)


def _split_labels(line: str) -> list[str]:
    """Split a line such as `team:billing env:prod` or `team: billing, env: prod`. May raise Invalid."""
    if all(re.fullmatch(r"[\w.-]+:(?!//)\S*[^\s,]", word) for word in line.split()):
        line = ",".join(line.split())
    items = [item for item in re.split(r",(?= ?[\w.-]+:)", line) if item.strip()]
    for item in items:
        if second := re.search(r"\S\s+([A-Za-z][\w.-]*):(?!//)", item.partition(":")[2]):
            problem = f"{second[1]!r} may be a second label, or part of a value. Start a new line, or remove its colon."
            raise errors.Invalid(errors={"labels": [problem]})
    return items
