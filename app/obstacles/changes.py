"""Decides whether a change of a queue's offers concerns the tasks of a target. Pure."""

from collections.abc import Sequence
from dataclasses import replace

from app.arguments import placeholders
from app.messages import COMMAND
from app.monitoring.offers import FITTING, Offer, Parameter, is_missing


def may_differ(target: str, before: Sequence[Offer], after: Sequence[Offer]) -> bool:
    """Return whether `rules.judge` could find anything else for a task of this target."""
    old, new = _facts(target, before), _facts(target, after)
    return any(each not in new for each in old) or any(each not in old for each in new)


def may_break(target: str, before: Sequence[Offer], after: Sequence[Offer]) -> bool:
    """Return whether a task of this target could have a finding afterwards, although it had none before."""
    if is_missing(target, before):
        return False
    if is_missing(target, after):
        return True
    new_facts = _facts(target, after)
    return not all(any(_covers(target, new, old) for new in new_facts) for old in _facts(target, before))


def _facts(target: str, offers: Sequence[Offer]) -> list[Offer]:
    """Reduce offers to the parts that `rules.judge` reads for a target."""
    if is_missing(target, offers):
        return [Offer(broken_modules=offer.broken_modules) for offer in offers]
    return [_reduce(target, offer) for offer in offers if not offer.lacks(target)] or [FITTING]


def _reduce(target: str, offer: Offer) -> Offer:
    if target not in offer.targets or offer.is_external(target):
        return FITTING
    reduced = Offer(targets={target: offer.targets[target]}, is_complete=offer.is_complete)
    if target not in placeholders.ARGUMENTS:
        return reduced
    return replace(
        reduced,
        secrets=offer.secrets,
        secrets_with_values=list(offer.secrets_with_values),
        allows_private=offer.allows_private,
        files=offer.files if target == COMMAND else {},
    )


def _covers(target: str, new: Offer, old: Offer) -> bool:
    """Return whether a reduced offer accepts every call that another one accepts."""
    if FITTING in (new, old):
        return new == FITTING
    if (new.is_complete, new.files) != (old.is_complete, old.files):
        return False
    if old.allows_private and not new.allows_private:
        return False
    if not set(old.secrets_with_values) <= set(new.secrets_with_values):
        return False
    for name, receivers in old.secrets.items():
        if not set(receivers) <= set(new.secrets.get(name, ())):
            return False
    return _extends(new.targets[target], old.targets[target])


def _extends(new: Sequence[Parameter] | None, old: Sequence[Parameter] | None) -> bool:
    """Return whether a signature has at most gained optional parameters at its end. An unknown one accepts all."""
    if new is None or old is None:
        return new is None
    if list(new[: len(old)]) != list(old):
        return False
    return all(added["default"] is not None and "wrapped" not in added for added in new[len(old) :])
