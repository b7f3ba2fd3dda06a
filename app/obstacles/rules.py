"""Decides whether workers can execute the call of a task. Neither settings nor the database affect that."""

from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple
from uuid import UUID

from app import secrets
from app.arguments import placeholders
from app.enums import ObstacleKind
from app.messages import COMMAND, HTTP_REQUEST
from app.monitoring import obstacle
from app.monitoring.obstacle import Obstacle
from app.obstacles.offers import Offer
from app.outgoing import route, safe_http
from app.schemas import signatures
from app.settings.formats import BUILT_IN_TARGET_PATTERN
from app.tasks import manual
from app.tasks.checks import arguments

MAX_MESSAGE_LENGTH = 500

COMMANDS_OFF = Obstacle(
    kind=ObstacleKind.COMMANDS_OFF, message="The workers do not allow commands.", remedy=arguments.SHELL_ADVICE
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


def find(call: Call, offers: Sequence[Offer]) -> list[Obstacle]:
    """Return the obstacles of a call, given the offers for its queue. One offer that fits is enough."""
    if not offers:
        return [obstacle.no_worker(call.queue)]
    # a deferred call keeps its original message
    if call.call_id or arguments.is_only_shown(call.sent_by, call.message_headers):
        return []
    with_target = [offer for offer in offers if not _lacks_target(offer, call.target)]
    if not with_target:
        return [_missing_target(call, offers)]
    return min((list(_against(call, offer)) for offer in with_target), key=len)


def _lacks_target(offer: Offer, target: str) -> bool:
    if target in offer.targets or _is_external(offer, target):
        return False
    return offer.is_complete or target in offer.former_targets


def _is_external(offer: Offer, target: str) -> bool:
    if not offer.external_targets:
        return False
    if BUILT_IN_TARGET_PATTERN.fullmatch(target) and (target == COMMAND or target in offer.targets):
        return False
    return target.startswith("celery.") or any(fnmatchcase(target, each) for each in offer.external_targets)


def _missing_target(call: Call, offers: Sequence[Offer]) -> Obstacle:
    if call.target == COMMAND:
        return COMMANDS_OFF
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
        remedy="If it was renamed, edit the task or roll back."
        " Otherwise add its module to PUNCTUAL_TASK_MODULES and run `punctual reload`.",
    )


def _against(call: Call, offer: Offer) -> Iterator[Obstacle]:
    """Yield at most one obstacle of each kind."""
    if call.target not in offer.targets or _is_external(offer, call.target):
        return
    yield from _unfit_arguments(call, offer)
    if offer.is_complete and call.target in placeholders.ARGUMENTS:
        by_name = placeholders.by_name(call.target, call.args, call.kwargs)
        yield from _refused_secret(call.target, by_name, offer)
        if not offer.allows_private and _has_private_address(by_name.get("url")):
            yield PRIVATE_ADDRESS


def _unfit_arguments(call: Call, offer: Offer) -> Iterator[Obstacle]:
    parameters = offer.targets[call.target]
    if parameters is None:
        return
    may_omit = manual.is_manual(call.schedule) and call.target not in arguments.ALWAYS_COMPLETE
    problems = signatures.find_errors(call.target, parameters, call.args, call.kwargs, may_omit=may_omit)
    if problems:
        yield Obstacle(
            kind=ObstacleKind.ARGUMENTS,
            message=f"The arguments do not fit: {signatures.describe(problems)}"[:MAX_MESSAGE_LENGTH],
            remedy="Edit the arguments of the task, or let the function accept them again.",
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
