"""Decides whether a task can run. Saving, resuming, reloading and the health of tasks all use `judge`."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple
from uuid import UUID

from app import json_values, secrets, settings
from app.arguments import causes, placeholders, validation
from app.enums import ObstacleKind, SentBy
from app.messages import COMMAND, HTTP_REQUEST
from app.monitoring import obstacle
from app.monitoring.obstacle import Obstacle
from app.monitoring.offers import Offer, is_missing
from app.obstacles import files
from app.outgoing import route, safe_http
from app.schemas import signatures
from app.settings import hints
from punctual import schedule_types
from punctual.celery.shared import sending
from punctual.execution import project_targets
from punctual.execution.signatures import find_wrapped

MAX_MESSAGE_LENGTH = 500

UNKNOWN_CHANNEL = "unknown_channel"

UNFIT_PREFIX = "The arguments do not fit: "

ALWAYS_COMPLETE = {"http.request", "shell.run"}
"""The targets whose required arguments even a manual task must have, because its URL or program describes the task."""


_CAUSE = re.compile(rf"\{{\{{(url:|json:)?{causes.PATTERN}\}}\}}")

COMMANDS_OFF = Obstacle(
    kind=ObstacleKind.COMMANDS_OFF,
    message="The workers do not allow commands.",
    remedy=(
        "Commands need PUNCTUAL_SHELL=on for the workers. For the jobs of a joined machine, set it only there."
        f" {settings.config_hint('PUNCTUAL_SHELL=on')}"
    ),
)

NO_PREDECESSOR = Obstacle(
    kind=ObstacleKind.PLACEHOLDER,
    message="Only a task with the schedule after has values for {{caused_by.…}}, so each run will fail.",
    remedy="Remove the placeholder, or change the schedule.",
)

PRIVATE_ADDRESS = Obstacle(
    kind=ObstacleKind.PRIVATE_ADDRESS,
    message="The URL has a private address, which the workers do not allow.",
    remedy=safe_http.PRIVATE_ADVICE,
)


class Call(NamedTuple):
    """The columns of a task that a check reads."""

    id: UUID
    name: str
    queue: str
    target: str
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    schedule: Mapping[str, Any]
    sent_by: str
    message_headers: Mapping[str, Any]
    call_id: str | None
    notify: Mapping[str, Any] | None = None


class Risk(Obstacle):
    """A finding with which runs may still succeed. It is a warning, and never affects the health of its task."""


def judge(call: Call, offers: Sequence[Offer], channels: Collection[str] | None = None) -> list[Obstacle]:
    """Return the obstacles and risks of a call, given the offers for its queue and the channels, if they are known."""
    return [*_of_workers(call, offers), *_of_placeholders(call), *_of_channels(call, channels)]


def find(call: Call, offers: Sequence[Offer]) -> list[Obstacle]:
    """Return only the obstacles of a call."""
    return _without_risks(judge(call, offers))


def is_only_shown(sent_by: str, message_headers: Mapping[str, Any]) -> bool:
    """Return whether a task's call is only for display, because the app's own scheduler makes it."""
    return sent_by == SentBy.APP and bool(sending.find_scheduler_queue(message_headers))


def _without_risks(findings: list[Obstacle]) -> list[Obstacle]:
    return [each for each in findings if not isinstance(each, Risk)]


def _of_placeholders(call: Call) -> Iterator[Obstacle]:
    texts = json_values.texts(placeholders.by_name(call.target, call.args, call.kwargs))
    schedule_type = schedule_types.of(call.schedule)
    if not schedule_type.has_upstream and any(map(_CAUSE.search, texts)):
        # each run of a manual task may bring its own arguments
        yield Risk(**vars(NO_PREDECESSOR)) if schedule_type.is_on_demand else NO_PREDECESSOR


def _of_channels(call: Call, channels: Collection[str] | None) -> Iterator[Risk]:
    if channels is None or not call.notify or call.notify.get("on") == []:
        return
    for name in call.notify.get("channels", ()):
        if name not in channels:
            yield Risk(
                kind=UNKNOWN_CHANNEL,
                message=f"The channel {name} is not set, so notifications to it fail.",
                remedy="Set the channel again, or choose other contacts.",
            )


def _of_workers(call: Call, offers: Sequence[Offer]) -> list[Obstacle]:
    """Return the findings for the offer that fits best, because one fitting worker is enough."""
    if not offers:
        return [obstacle.no_worker(call.queue)]
    # a deferred call keeps its original message
    if call.call_id or is_only_shown(call.sent_by, call.message_headers):
        return []
    if is_missing(call.target, offers):
        return _name_machines([_missing_target(call, offers)], offers)
    by_offer = [list(_against(call, offer)) for offer in offers if not offer.lacks(call.target)]
    return _name_machines(min(by_offer, key=lambda found: (len(_without_risks(found)), len(found))), offers)


def _name_machines(findings: list[Obstacle], offers: Sequence[Offer]) -> list[Obstacle]:
    """Name the place of the findings if only joined machines read the queue, because the server's settings are fine."""
    if not findings or not all(offer.machine for offer in offers):
        return findings
    names = ", ".join(sorted({offer.machine for offer in offers}))
    return [
        replace(each, message=f"On {names}: {each.message}", remedy=hints.for_machine(each.remedy, names))
        for each in findings
    ]


def project_advice(target: str) -> str:
    """Return how to allow a project's target. It names no function, because an administrator may paste the command."""
    hint = settings.command_hint(f"projects set {target.partition('/')[0]} --allow PATTERN …")
    return f"A project must allow it. {hint} That replaces the project, so repeat its other options."


def _missing_target(call: Call, offers: Sequence[Offer]) -> Obstacle:
    if call.target == COMMAND:
        return COMMANDS_OFF
    if project_targets.split(call.target):
        message = f"No worker allows {call.target} in queue {call.queue}."
        remedy = f"If another queue has it, move the task there. {project_advice(call.target)}"
        return Obstacle(kind=ObstacleKind.UNKNOWN_TARGET, message=message, remedy=remedy)
    broken = sorted(item for offer in offers for item in offer.broken_modules.items())
    for module, problem in broken:
        if call.target.startswith(f"{module}."):
            return obstacle.broken_module(problem)
    missing = f"No worker offers {call.target} in queue {call.queue}"
    if call.target == HTTP_REQUEST:
        remedy = "Each of Punctual's workers offers it. Check the worker's log."
        return Obstacle(kind=ObstacleKind.UNKNOWN_TARGET, message=f"{missing}.", remedy=remedy)
    if broken:  # a target may have any name, and a broken module does not reveal its targets
        module, _ = broken[0]  # not its error, which may quote code that a restricted key has no task for
        return obstacle.broken_module(f"{missing}, perhaps because the module {module} is broken.")
    return Obstacle(
        kind=ObstacleKind.UNKNOWN_TARGET,
        message=f"{missing}.",
        remedy="If it was renamed, edit the task or roll back. If another queue has it, move the task there."
        " Otherwise add its module to PUNCTUAL_TASK_MODULES and run `punctual reload`.",
    )


def _against(call: Call, offer: Offer) -> Iterator[Obstacle]:
    """Yield at most one obstacle of each kind."""
    if call.target not in offer.targets or offer.is_external(call.target):
        return
    yield from _unfit_arguments(call, offer)
    if offer.is_complete and call.target in placeholders.ARGUMENTS:
        by_name = placeholders.by_name(call.target, call.args, call.kwargs)
        yield from _refused_secret(call.target, by_name, offer)
        if not offer.allows_private and _has_private_address(by_name.get("url")):
            yield PRIVATE_ADDRESS
        if call.target == COMMAND:
            yield from _missing_file(call, by_name, offer)


def _unfit_arguments(call: Call, offer: Offer) -> Iterator[Obstacle]:
    parameters = offer.targets[call.target]
    if parameters is None:
        return
    may_omit = schedule_types.of(call.schedule).is_on_demand and call.target not in ALWAYS_COMPLETE
    problems = signatures.find_errors(call.target, parameters, call.args, call.kwargs, may_omit=may_omit)
    is_certain = True
    if not problems and (wrapped := find_wrapped(parameters)):
        is_certain = wrapped["is_certain"]
        args = call.args if is_certain else ()  # an unknown decorator may insert arguments anywhere
        may_omit = may_omit or not is_certain
        problems = signatures.find_errors(call.target, wrapped["parameters"], args, call.kwargs, may_omit=may_omit)
    if problems and is_certain:
        yield Obstacle(
            kind=ObstacleKind.ARGUMENTS,
            message=f"{UNFIT_PREFIX}{signatures.describe(problems)}"[:MAX_MESSAGE_LENGTH],
            remedy="Edit the arguments of the task, or let the function accept them again.",
        )
    elif problems:
        yield Risk(
            kind=ObstacleKind.ARGUMENTS,
            message=signatures.describe(problems)[:MAX_MESSAGE_LENGTH],
            remedy="Edit the arguments of the task, unless a decorator of the function takes them.",
        )


def _missing_file(call: Call, by_name: Mapping[str, Any], offer: Offer) -> Iterator[Obstacle]:
    if not offer.files or any(validation.program_errors(by_name)):
        return
    if problem := files.find_problem(by_name, offer.files):
        schedule_type = schedule_types.of(call.schedule)
        # an upstream task may create the file, and a manual run may name another one
        finding = Risk if schedule_type.has_upstream or schedule_type.is_on_demand else Obstacle
        yield finding(
            kind=ObstacleKind.MISSING_FILE,
            message=problem[:MAX_MESSAGE_LENGTH],
            remedy="Correct the command, or provide the file before the next run.",
        )


def _refused_secret(target: str, by_name: Mapping[str, Any], offer: Offer) -> Iterator[Obstacle]:
    try:
        for name, receiver in placeholders.used_secrets(target, by_name):
            secrets.check_receiver(name, receiver, offer.secrets)
            secrets.check_value(name, offer.secrets_with_values)
    except secrets.SecretRefused as exc:
        yield Obstacle(kind=ObstacleKind.SECRET, message=exc.problem[:MAX_MESSAGE_LENGTH], remedy=exc.remedy)


def _has_private_address(url: object) -> bool:
    if not isinstance(url, str):
        return False
    try:
        host = route.destination(url).host
        safe_http.check_address("127.0.0.1" if host == "localhost" else host)
    except safe_http.AddressRefused:
        return True
    except ValueError:  # a name, whose address only a run finds out
        return False
    return False
