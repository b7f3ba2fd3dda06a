"""The type of a function's argument, which decides its field, its hint and how its text is parsed.

`app.arguments.declared_types` reads the annotation, and judges the value.
"""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from app import errors, json_values
from app.arguments import declared_types
from app.arguments.declared_types import ANY, NULL, UNREADABLE, DeclaredType, Variant, permits, to_json
from app.schemas.signatures import Parameter
from web.ui import form_values

_JSON_START = re.compile(r'\s*(\[|"|\{(?!\{))')


@dataclass(frozen=True)
class ArgumentType:
    """The values that the field of a parameter accepts."""

    name: str
    variants: tuple[Variant, ...]
    default_text: str = ""
    """The text that is parsed to the default. It is empty if there is no such text, or if the default is None."""
    declared: DeclaredType | None = None
    """The type with the classes that JSON lacks. It rejects no input: the saved task gets a warning instead."""

    @property
    def choices(self) -> list[str]:
        """The texts of all values, or an empty list if the field is not a choice."""
        values: list[Any] = []
        for variant in self.variants:
            if variant.literals:
                values += variant.literals
            elif variant.kind is bool:
                values += [True, False]
            elif variant == NULL:
                values.append(None)
            else:
                return []
        return [text for text in map(self.format, values) if text]

    @property
    def hint(self) -> str:
        """The description of the values, or an empty string if any text is right."""
        declared = self.declared
        if declared is None or not declared.has_classes:
            return "" if self._is_text or ANY[0] in self.variants else _describe(self.variants)
        is_collection = any(variant.kind in {list, dict} for variant in self.variants)
        values = _describe(self.variants if is_collection else declared.variants)
        if declared.is_converted is False:
            return f"{values}. The function declares {declared.name}, but gets the value without conversion"
        return f"{values}. The function declares {declared.name}"

    @property
    def _all_variants(self) -> tuple[Variant, ...]:
        return self.declared.variants if self.declared else self.variants

    @property
    def _is_path(self) -> bool:
        others = {variant.kind for variant in self._all_variants if not variant.is_path}
        return others <= {NULL.kind, str} and any(variant.is_path for variant in self._all_variants)

    @property
    def _is_text(self) -> bool:
        return set(self.variants) - {NULL} == {Variant(str)}

    def parse(self, text: str) -> Any:
        """Return the value for a typed text. Raise Invalid if it does not fit."""
        if self._is_text or any(text in variant.literals for variant in (*self.variants, *self._all_variants)):
            return text
        if self._is_path:
            return None if NULL in self._all_variants and _with_json_spelling(text) == "null" else text
        try:
            value = form_values.parse_json(_with_json_spelling(text), self.name)
        except errors.Invalid as exc:
            if _JSON_START.match(text):
                raise errors.Invalid(errors={"kwargs": exc.errors}) from exc
            value = text
        if permits(self.variants, value):
            return value
        if Variant(str) in self.variants and not _JSON_START.match(text):
            return text
        raise errors.Invalid(errors={"kwargs": {self.name: [f"Must be {_describe(self.variants)}."]}})

    def format(self, value: Any) -> str:
        """Return the text that is parsed to this value, or an empty string if no single line is."""
        candidates = [value, to_json(value)] if isinstance(value, str) else [to_json(value)]
        for text in candidates:
            with suppress(errors.Invalid):
                if json_values.is_equal(self.parse(text), value):
                    is_one_line = text.strip() and text.splitlines() == [text]  # browsers drop line breaks
                    return text if is_one_line else ""
        return ""


def of_parameter(parameter: Parameter) -> ArgumentType:
    """Derive the type from the annotation. If that is missing or unknown, derive it from the default."""
    name = parameter["name"]
    declared = declared_types.of_parameter(parameter)
    variants = declared_types.of_annotation(parameter["annotation"] or "", {})
    try:
        default = declared_types.read_default(parameter)
    except UNREADABLE:
        return ArgumentType(name, variants, declared=declared)
    if variants == ANY and default is not None and parameter["annotation"] not in {"Any", "object"}:
        variants = _of_default(default)
    found = ArgumentType(name, declared_types.with_default(variants, default), declared=declared)
    if default is None:
        return found
    return replace(found, default_text=found.format(default))


def parse_all(parameters: Sequence[Parameter], texts: Mapping[str, str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the values of the fields that are not blank, and the errors of all fields that do not fit."""
    values: dict[str, Any] = {}
    problems: dict[str, Any] = {}
    for parameter in parameters:
        name = parameter["name"]
        if texts[name].strip():
            try:
                values[name] = of_parameter(parameter).parse(texts[name])
            except errors.Invalid as exc:
                problems |= exc.errors["kwargs"]
    return values, problems


def _of_default(default: Any) -> tuple[Variant, ...]:
    """Return the likely variants. A function with `timeout=30` may also accept 0.5 or None."""
    if isinstance(default, bool):
        return (Variant(bool),)
    if isinstance(default, int):
        return Variant(float), NULL
    return Variant(type(default)), NULL


def _describe(variants: tuple[Variant, ...]) -> str:
    described = [variant for variant in variants if variant != NULL] or [NULL]
    return " or ".join(dict.fromkeys(variant.describe() for variant in described))


def _with_json_spelling(text: str) -> str:
    """Translate Python's constants. The word `none` stays text, because it is a common name of an option."""
    word = text.strip()
    if word.lower() in {"true", "false"}:
        return word.lower()
    return "null" if word == "None" else text
