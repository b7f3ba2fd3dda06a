"""The text in the field of an argument keeps its meaning, or is refused."""

import pytest

from app import errors
from web.ui.fields import argument_types

REFUSED = "refused"


def type_of(annotation, default=None):
    return argument_types.of_parameter({"name": "x", "annotation": annotation, "default": default})


@pytest.mark.parametrize(
    ("annotation", "default", "meanings"),
    [
        (None, "False", {"False": False, " TRUE ": True, "no": REFUSED, "0": REFUSED, '"False"': REFUSED}),
        (None, "30", {"7": 7, "0.5": 0.5, "None": None, "1,000": REFUSED, "True": REFUSED}),
        (None, "'01067'", {"10115": "10115", "False": "False"}),
        (None, "(1, 2)", {"[3]": [3], "1, 2": REFUSED}),
        (None, "None", {"False": False, "None": None, "none": "none", '"None"': "None", "[1": REFUSED}),
        ("Optional[bool]", "None", {"False": False, "None": None, "off": REFUSED}),
        ("typing.Optional[int]", None, {"1,000": REFUSED, "1.000": REFUSED, "null": None}),
        ("Union[int, float, NoneType]", None, {"1,5": REFUSED, "1.5": 1.5, "None": None}),
        ("Optional[ForwardRef('int')]", None, {"x": REFUSED}),
        ("'int'", "None", {"None": None, "x": REFUSED}),
        ("List[int]", None, {"1, 2": REFUSED, '["1"]': REFUSED, "[1,000]": REFUSED, "[1, 2]": [1, 2]}),
        ("tuple[str, ...]", None, {"a": REFUSED, "[1]": REFUSED, '["a"]': ["a"]}),
        ("collections.abc.Mapping[str, bool]", None, {'{"a": "False"}': REFUSED, '{"a": false}': {"a": False}}),
        ("Annotated[int, AfterValidator(func=<function <lambda> at 0x7f>)]", None, {"x": REFUSED, "1": 1}),
        ("Optional[Literal['5', 'a|b', 7]]", None, {"5": "5", "a|b": "a|b", "7": 7, "8": REFUSED, "None": None}),
        ("str | list[str]", None, {"5": "5", '["a"]': ["a"], "[1]": REFUSED}),
        ("Union[str, None]", None, {"5": "5"}),
        ("shop.Collection", None, {'{"id": 1}': {"id": 1}}),
        ("datetime.date", None, {"2090-01-04": "2090-01-04"}),
        ("whether to delete", "False", {"no": REFUSED}),
    ],
)
def test_a_text_is_parsed_by_the_annotation_or_else_by_the_default(annotation, default, meanings):
    for text, meant in meanings.items():
        try:
            value = type_of(annotation, default).parse(text)
        except errors.Invalid:
            value = REFUSED
        assert repr(value) == repr(meant), text


@pytest.mark.parametrize("annotation", [None, "Any", "int", "str | None"])
def test_typing_the_shown_default_gives_the_default(annotation):
    for default in (False, 30, 0.5, "it's", "C:\\data", "5", "False", ["a", None], {"a": True}):
        type_ = type_of(annotation, repr(default))
        assert repr(type_.parse(type_.default_text)) == repr(default)


def test_a_default_that_cannot_be_typed_is_not_shown():
    for default in ("<Mode.DRY: 'dry'>", "PosixPath('/srv')", "b'x'", "{1}"):
        assert type_of(None, default).default_text == ""
