"""The type that a function declares for a parameter, and whether a JSON value has this type.

Workers announce annotations and defaults as Python code. This module parses that code, and never executes it.
"""

import ast
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from types import NoneType
from typing import Any

Classes = Mapping[str, Any]
"""The classes that JSON lacks by their names, each with its values if it is an enum."""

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

UNREADABLE = (SyntaxError, ValueError, TypeError, RecursionError, MemoryError)
_PATH = re.compile(r"(pathlib\.(_local\.)?)?(Pure)?(Posix|Windows)?Path|(os\.)?PathLike")

MAX_NAME_LENGTH = 80


@dataclass(frozen=True)
class Variant:
    """One member of a union. The kind `object` permits any value."""

    kind: type
    literals: tuple[Any, ...] = ()
    items: tuple["Variant", ...] = ()
    """The variants of a list's items or of a dictionary's values, if they are known."""
    is_class: bool = False
    """Whether it is a class that JSON lacks, so that it permits no value. `literals` has the values of an enum."""
    is_path: bool = False

    def permits(self, value: Any) -> bool:
        if isinstance(value, dict) and value.keys() == {"__type__", "__value__"}:  # Celery decodes it to an object
            return self.kind in {object, dict}
        if self.kind is object or (self.kind is float and type(value) is int):
            return not self.is_class
        if type(value) is not self.kind:
            return False
        if self.literals:
            return value in self.literals
        if not self.items:
            return True
        items: Any = value.values() if isinstance(value, dict) else value
        return all(permits(self.items, item) for item in items)

    def example(self) -> Any:
        if self.literals:
            return self.literals[0]
        if self.kind in EXAMPLES:
            return EXAMPLES[self.kind]
        item = (self.items or ANY)[0].example()
        return [item] if self.kind is list else {"name": item}

    def describe(self) -> str:
        if self.literals:
            return " or ".join(map(to_json, self.literals))
        if self.kind in {list, dict}:
            return f"{DESCRIPTIONS[self.kind]}, such as {to_json(self.example())}"
        return "a path" if self.is_path else DESCRIPTIONS.get(self.kind, "a value")


ANY = (Variant(object),)
NULL = Variant(NoneType)


@dataclass(frozen=True, kw_only=True)
class DeclaredType:
    """The type of a parameter, as its worker has announced it."""

    name: str
    variants: tuple[Variant, ...]
    has_classes: bool
    """Whether it names a class that JSON lacks, such as an enum or `date`."""
    is_converted: bool | None
    """Whether pydantic converts the argument. None if it does not, but other code may."""

    def differs_from(self, value: Any) -> bool:
        """Return whether the function would get another type than it declares."""
        return not self.is_converted and not permits(self.variants, value)

    def describe_misfit(self, value: Any) -> str:
        if not any(variant.kind is type(value) for variant in self.variants):
            return "None" if value is None else f"a value of type {type(value).__name__}"
        return "other items" if isinstance(value, list | dict) else "another value"


def of_parameter(parameter: Mapping[str, Any]) -> DeclaredType | None:
    """Return None if the worker has not described the type."""
    match parameter.get("type"):
        case {"code": str(code), "classes": dict(classes), "is_converted": bool() | None as is_converted}:
            known = {_without_brackets(name): values for name, values in classes.items()}
            variants = of_annotation(code, known)
            with suppress(*UNREADABLE):
                variants = with_default(variants, read_default(parameter))
            name = re.sub(r"\b([a-zA-Z_]\w*\.(<locals>\.)?)+(?=[a-zA-Z_])", "", code)[:MAX_NAME_LENGTH]
            return DeclaredType(name=name, variants=variants, has_classes=bool(classes), is_converted=is_converted)
    return None


def read_default(parameter: Mapping[str, Any]) -> Any:
    """Raise one of UNREADABLE if the argument is required, or if JSON cannot express its default."""
    return json.loads(to_json(ast.literal_eval(parameter["default"] or "")))


def with_default(variants: tuple[Variant, ...], default: Any) -> tuple[Variant, ...]:
    """Permit the default too, as in `days: int = None`."""
    return variants if permits(variants, default) else (*variants, _of_literal(default))


def _of_literal(value: Any) -> Variant:
    if value is None or isinstance(value, list | dict):
        return Variant(type(value))
    return Variant(type(value), literals=(value,))


def of_annotation(code: str, classes: Classes) -> tuple[Variant, ...]:
    for text in (code, _without_brackets(code)):
        with suppress(*UNREADABLE):
            return tuple(dict.fromkeys(_of_node(ast.parse(text, mode="eval").body, classes)))
    return ANY


def _without_brackets(code: str) -> str:
    """Replace texts that are not Python, such as `<locals>`, or `<function check at 0x7f>` in `Annotated`."""
    return re.sub(r"<[^<>]*>", "_", re.sub(r"<\w+>", "_", code))


def _of_node(node: ast.expr, classes: Classes) -> tuple[Variant, ...]:
    bare = node.value if isinstance(node, ast.Subscript) else node
    name, is_path = ast.unparse(bare), bool(_PATH.fullmatch(_name(bare)))
    if name in classes or is_path:
        return (Variant(object, literals=tuple(classes.get(name, ())), is_class=name in classes, is_path=is_path),)
    match node:
        case ast.Constant(value=None):
            return (NULL,)
        case ast.Constant(value=str(code)) | ast.Call(func=ast.Name("ForwardRef"), args=[ast.Constant(str(code))]):
            return of_annotation(code, classes)
        case ast.BinOp(left=left, op=ast.BitOr(), right=right):
            return _of_node(left, classes) + _of_node(right, classes)
        case ast.Subscript(value=generic, slice=inner):
            return _of_generic(generic, inner.elts if isinstance(inner, ast.Tuple) else [inner], classes)
    return (Variant(_kind(node)),)


def _of_generic(generic: ast.expr, arguments: list[ast.expr], classes: Classes) -> tuple[Variant, ...]:
    match _name(generic):
        case "Optional":
            return (*_union(arguments, classes), NULL)
        case "Union":
            return _union(arguments, classes)
        case "Annotated":
            return _union(arguments[:1], classes)
        case "Literal":
            values = json.loads(to_json([ast.literal_eval(each) for each in arguments]))
            return tuple(map(_of_literal, values))
    kind = _kind(generic)
    if kind is dict:
        return (Variant(dict, items=_union(arguments[1:], classes)),)
    items = [each for each in arguments if ast.unparse(each) != "..."]
    return (Variant(list, items=_union(items, classes)),) if kind is list else ANY


def _union(nodes: list[ast.expr], classes: Classes) -> tuple[Variant, ...]:
    return tuple(variant for node in nodes for variant in _of_node(node, classes))


def _name(node: ast.expr) -> str:
    """Return the name of a type. Those of a project keep their module, because `shop.Collection` is no list."""
    name = ast.unparse(node).partition("(")[0]
    return re.sub(r"^(t|typing|typing_extensions|builtins|abc|collections(\.abc)?|pydantic(\.types)?)\.", "", name)


def _kind(node: ast.expr) -> type:
    for kind, names in KINDS.items():
        if re.fullmatch(names, _name(node), re.IGNORECASE):
            return kind
    return object


def permits(variants: tuple[Variant, ...], value: Any) -> bool:
    return any(variant.permits(value) for variant in variants)


def to_json(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)
