"""The parameters of a target that have their own field in a form."""

from collections.abc import Sequence

from sqlalchemy.orm import Session

from app import queries
from app.messages import NAMES_TASKS
from app.models import Target
from app.schemas import signatures
from app.schemas.signatures import Parameter
from punctual.execution import project_targets
from web.ui.fields import argument_types
from web.ui.rendering import blp

blp.add_app_template_filter(argument_types.of_parameter, "argument_type")


def of_target(session: Session, name: str) -> list[Parameter]:
    return named(find_target(queries.targets(session), name))


def find_target(offered: Sequence[queries.TargetDetail], name: str) -> Target | None:
    """Return the target with this name, or the pattern of a project that covers it."""
    by_name = {each.target.name: each.target for each in offered}
    return by_name.get(name) or by_name.get(project_targets.find_pattern(name, by_name) or name)


def named(target: Target | None) -> list[Parameter]:
    parameters = target.parameters if target else None
    return [each for each in parameters or [] if each["kind"] in signatures.NAMED]


def is_wait(parameters: Sequence[Parameter]) -> bool:
    """Return whether these are the parameters of the built-in `upstream.wait`, and not of a user's own target."""
    return any(each.get(NAMES_TASKS) for each in parameters)
