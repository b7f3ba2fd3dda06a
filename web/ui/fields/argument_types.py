"""The type of a function's argument, which decides its field, its hint and how its text is parsed.

Workers announce annotations and defaults as Python code. This module parses that code, and never executes it.
"""

import ast
import json
import re
from contextlib import suppress
from dataclasses import dataclass, replace
from types import NoneType
from typing import Any

from app import errors, json_values
from app.schemas.signatures import Parameter
from web.ui import form_values

KINDS: dict[type, str] = {
    bool: "bool|StrictBool",
    int: "int|conint|(Strict|(Non)?(Positive|Negative))Int",
    float: "float|confloat|(Strict|Finite|(Non)?(Positive|Negative))Float",
    str: "str|constr|StrictStr|LiteralString",
    list: "list|tuple|(frozen|Abstract|Mutable)?set|(Mutable)?Sequence|Iterable|Collection",
    dict: "(default|Ordered)?dict|(Mutable)?Mapping",
    NoneType: "NoneType",
}
"""The names in annotations, in any case, for each type of JSON."""

DESCRIPTIONS: dict[type, str] = {
    bool: "true or false",
    int: "a whole number",
    float: "a number",
    str: "text",
    list: "a JSON array",
    dict: "a JSON object",
    NoneType: "null",
}

EXAMPLES: dict[type, Any] = {bool: True, int: 1, float: 1.5, str: "text", NoneType: None, object: "value"}

_UNREADABLE = (SyntaxError, ValueError, TypeError, RecursionError, MemoryError)
_JSON_START = re.compile(r'\s*(\[|"|\{(?!\{))')


@dataclass(frozen=True)
class Variant:
    """One member of a union. The kind `object` permits any value."""

    kind: type
    literals: tuple[Any, ...] = ()
    items: tuple["Variant", ...] = ()
    """The variants of a list's items or of a dictionary's values, if they are known."""

    def permits(self, value: Any) -> bool:
        if self.kind is object or (self.kind is float and type(value) is int):
            return True
        if type(value) is not self.kind:
            return False
        if self.literals:
            return value in self.literals
        if not self.items:
            return True
        items: Any = value.values() if isinstance(value, dict) else value
        return all(_permits(self.items, item) for item in items)

    def example(self) -> Any:
        if self.literals:
            return self.literals[0]
        if self.kind in EXAMPLES:
            return EXAMPLES[self.kind]
        item = (self.items or ANY)[0].example()
        return [item] if self.kind is list else {"name": item}

    def describe(self) -> str:
        if self.literals:
            return " or ".join(map(_to_json, self.literals))
        if self.kind in {list, dict}:
            return f"{DESCRIPTIONS[self.kind]}, such as {_to_json(self.example())}"
        return DESCRIPTIONS[self.kind]


ANY = (Variant(object),)
NULL = Variant(NoneType)


@dataclass(frozen=True)
class ArgumentType:
    """The values that the field of a parameter accepts."""

    name: str
    variants: tuple[Variant, ...]
    default_text: str = ""
    """The text that is parsed to the default. It is empty if there is no such text, or if the default is None."""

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
        if self._is_text or ANY[0] in self.variants:
            return ""
        described = [variant for variant in self.variants if variant != NULL] or [NULL]
        return " or ".join(variant.describe() for variant in described)

    @property
    def _is_text(self) -> bool:
        return set(self.variants) - {NULL} == {Variant(str)}

    def parse(self, text: str) -> Any:
        """Return the value for a typed text. Raise Invalid if it does not fit."""
        if self._is_text or any(text in variant.literals for variant in self.variants):
            return text
        try:
            value = form_values.parse_json(_with_json_spelling(text), self.name)
        except errors.Invalid as exc:
            if _JSON_START.match(text):
                raise errors.Invalid(errors={"kwargs": exc.errors}) from exc
            value = text
        if _permits(self.variants, value):
            return value
        if Variant(str) in self.variants and not _JSON_START.match(text):
            return text
        raise errors.Invalid(errors={"kwargs": {self.name: [f"Must be {self.hint}."]}})

    def format(self, value: Any) -> str:
        """Return the text that is parsed to this value, or an empty string if no single line is."""
        candidates = [value, _to_json(value)] if isinstance(value, str) else [_to_json(value)]
        for text in candidates:
            with suppress(errors.Invalid):
                if json_values.is_equal(self.parse(text), value):
                    is_one_line = text.strip() and text.splitlines() == [text]  # browsers drop line breaks
                    return text if is_one_line else ""
        return ""


def of_parameter(parameter: Parameter) -> ArgumentType:
    """Derive the type from the annotation. If that is missing or unknown, derive it from the default."""
    name = parameter["name"]
    variants = _of_annotation(parameter["annotation"] or "")
    try:
        default = json.loads(_to_json(ast.literal_eval(parameter["default"] or "")))
    except _UNREADABLE:  # the argument is required, or JSON cannot express its default
        return ArgumentType(name, variants)
    if variants == ANY and default is not None and parameter["annotation"] not in {"Any", "object"}:
        variants = _of_default(default)
    if not _permits(variants, default):  # as in `days: int = None`
        variants += (_of_literal(default),)
    found = ArgumentType(name, variants)
    if default is None:
        return found
    return replace(found, default_text=found.format(default))


def _of_default(default: Any) -> tuple[Variant, ...]:
    """Return the likely variants. A function with `timeout=30` may also accept 0.5 or None."""
    if isinstance(default, bool):
        return (Variant(bool),)
    if isinstance(default, int):
        return Variant(float), NULL
    return Variant(type(default)), NULL


def _of_literal(value: Any) -> Variant:
    if value is None or isinstance(value, list | dict):
        return Variant(type(value))
    return Variant(type(value), literals=(value,))


def _of_annotation(code: str) -> tuple[Variant, ...]:
    # the metadata of `Annotated` may contain texts such as `<function check at 0x7f>`
    for text in (code, re.sub(r"<[^<>]*>", "_", re.sub(r"<\w+>", "_", code))):
        with suppress(*_UNREADABLE):
            return tuple(dict.fromkeys(_of_node(ast.parse(text, mode="eval").body)))
    return ANY


def _of_node(node: ast.expr) -> tuple[Variant, ...]:
    match node:
        case ast.Constant(value=None):
            return (NULL,)
        case ast.Constant(value=str(code)) | ast.Call(func=ast.Name("ForwardRef"), args=[ast.Constant(str(code))]):
            return _of_annotation(code)
        case ast.BinOp(left=left, op=ast.BitOr(), right=right):
            return _of_node(left) + _of_node(right)
        case ast.Subscript(value=generic, slice=inner):
            return _of_generic(generic, inner.elts if isinstance(inner, ast.Tuple) else [inner])
    return (Variant(_kind(node)),)


def _of_generic(generic: ast.expr, arguments: list[ast.expr]) -> tuple[Variant, ...]:
    match _name(generic):
        case "Optional":
            return (*_union(arguments), NULL)
        case "Union":
            return _union(arguments)
        case "Annotated":
            return _union(arguments[:1])
        case "Literal":
            values = json.loads(_to_json([ast.literal_eval(each) for each in arguments]))
            return tuple(map(_of_literal, values))
    kind = _kind(generic)
    if kind is dict:
        return (Variant(dict, items=_union(arguments[1:])),)
    items = [each for each in arguments if ast.unparse(each) != "..."]
    return (Variant(list, items=_union(items)),) if kind is list else ANY


def _union(nodes: list[ast.expr]) -> tuple[Variant, ...]:
    return tuple(variant for node in nodes for variant in _of_node(node))


def _name(node: ast.expr) -> str:
    """Return the name of a type. Those of a project keep their module, because `shop.Collection` is no list."""
    name = ast.unparse(node).partition("(")[0]
    return re.sub(r"^(t|typing|typing_extensions|builtins|abc|collections(\.abc)?|pydantic(\.types)?)\.", "", name)


def _kind(node: ast.expr) -> type:
    for kind, names in KINDS.items():
        if re.fullmatch(names, _name(node), re.IGNORECASE):
            return kind
    return object


def _permits(variants: tuple[Variant, ...], value: Any) -> bool:
    return any(variant.permits(value) for variant in variants)


def _with_json_spelling(text: str) -> str:
    """Translate Python's constants. The word `none` stays text, because it is a common name of an option."""
    word = text.strip()
    if word.lower() in {"true", "false"}:
        return word.lower()
    return "null" if word == "None" else text


def _to_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)
