"""Finds the parameters of a function, also behind decorators that accept any arguments."""

import inspect
import sys
import typing
from functools import partial
from inspect import Parameter
from typing import Any, NamedTuple

from punctual.execution import wrappers

POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class Unwrapped(NamedTuple):
    """The parameters that a caller can pass through all decorators."""

    parameters: list[Parameter]
    is_certain: bool
    """False if a decorator may add, remove or rename further arguments."""


def read_signature(function: Any, *, follow_wrapped: bool = False) -> inspect.Signature:
    """Return a signature. Its annotations are source text if one of them cannot be evaluated.

    Since Python 3.14, an annotation may name a type that is imported only under `TYPE_CHECKING`.
    """
    read = partial(inspect.signature, function, follow_wrapped=follow_wrapped)  # noqa: TID251 - the only place
    try:
        return read()
    except Exception:  # annotations are the target's own code
        if sys.version_info >= (3, 14):
            import annotationlib  # noqa: PLC0415 - earlier versions lack it

            # not FORWARDREF, whose texts contain memory addresses, so that equal workers would make different offers
            return read(annotation_format=annotationlib.Format.STRING)
        raise


def unwrap(function: Any) -> Unwrapped:
    """Follow `functools.wraps`. Raise ValueError if the parameters cannot be known."""
    if inspect.ismethod(function):
        parameters, is_certain = unwrap(function.__func__)
        return Unwrapped(_without_leading(parameters, 1), is_certain)
    is_wrapper = hasattr(function, "__wrapped__")
    if is_wrapper and not inspect.isfunction(function):
        return Unwrapped(unwrap(function.__wrapped__).parameters, is_certain=False)
    own = list(read_signature(function).parameters.values())
    if not is_wrapper or not any(each.kind == Parameter.VAR_KEYWORD for each in own):
        return Unwrapped(own, is_certain=True)
    inner = unwrap(function.__wrapped__)
    if is_celery_pydantic(function):
        return inner
    if is_validate_call(function):
        return Unwrapped(_validated(function, inner.parameters), inner.is_certain)
    forwarding = wrappers.read(function)
    return Unwrapped(_combine(own, inner.parameters, forwarding), inner.is_certain and forwarding.is_certain)


def is_celery_pydantic(wrapper: Any) -> bool:
    """Return whether a function is the wrapper that Celery adds for `pydantic=True`."""
    return _module(wrapper).startswith("celery.") and wrapper.__code__.co_qualname.startswith("pydantic_wrapper.")


def is_validate_call(wrapper: Any) -> bool:
    return _module(wrapper).startswith("pydantic.") and hasattr(wrapper, "raw_function")


def _module(wrapper: Any) -> str:
    """Return the module that defines a wrapper. `wraps` has replaced its `__module__`."""
    return str(getattr(wrapper, "__globals__", {}).get("__name__", ""))


def _without_leading(parameters: list[Parameter], count: int) -> list[Parameter]:
    return [each for index, each in enumerate(parameters) if index >= count or each.kind not in POSITIONAL]


def _combine(own: list[Parameter], inner: list[Parameter], forwarding: wrappers.Forwarding) -> list[Parameter]:
    """Replace the variable parameters of a wrapper with the parameters that it leaves to its caller."""
    combined = {each.name: each for each in own if each.kind not in VARIABLE}
    for each in _without_leading(inner, forwarding.leading):
        if each.name not in forwarding.injected:
            combined.setdefault(each.name, each)
    for name in sorted(filter(str.isidentifier, forwarding.optional)):
        parameter = combined.get(name) or Parameter(name, Parameter.KEYWORD_ONLY)
        if parameter.default is Parameter.empty:
            combined[name] = parameter.replace(default=None)
    return sorted(combined.values(), key=lambda each: each.kind)


def _validated(function: Any, parameters: list[Parameter]) -> list[Parameter]:
    """Apply the defaults of pydantic's `Field`. Raise ValueError if arguments have aliases."""
    validator = getattr(wrappers.closure(function).get("wrapper"), "__self__", None)
    if getattr(getattr(validator, "config_wrapper", None), "alias_generator", None):
        raise ValueError("the arguments have aliases")
    hints = typing.get_type_hints(function, include_extras=True)  # noqa: TID251 - pydantic has evaluated them too
    result = []
    for parameter in parameters:
        default = parameter.default
        for field in (*getattr(hints.get(parameter.name), "__metadata__", ()), parameter.default):
            if type(field).__name__ != "FieldInfo":
                continue
            if field.alias or field.validation_alias:
                raise ValueError("the arguments have aliases")
            if not field.is_required():
                default = None if field.default_factory else field.default
            elif field is default:
                default = Parameter.empty
        result.append(parameter.replace(default=default))
    return result
