"""Numbers and booleans in task files."""

import json
import random

import pytest
import yaml

from punctual.cli.commands.files import yaml_export
from punctual.cli.errors import CliError
from punctual.cli.importers import yaml_tasks
from punctual.converters.drafts import Conversion


@pytest.mark.parametrize(
    ("field", "text", "value", "has_note"),
    [
        ("message_headers", "NO", False, True),
        ("message_headers", "01234", 668, True),
        ("message_headers", "17:30", 1050, True),
        ("message_headers", "17", 17, False),
        ("kwargs", "3.10", 3.1, True),
        ("kwargs", "0x1F", 31, True),
        ("kwargs", "3.0", 3.0, False),
        ("kwargs", "17:30", "17:30", False),
    ],
)
def test_a_value_that_loses_its_spelling_has_a_note(field, text, value, has_note):
    conversion = Conversion()
    assert yaml_tasks.entries(conversion, "a.yaml", f"{field}:\n  a: {text}") == [{field: {"a": value}}]
    assert any(f"{text} is read as" in str(note) for note in conversion.notes) == has_note


def read(text, path="a.yaml"):
    conversion = Conversion()
    found = yaml_tasks.entries(conversion, path, text)
    assert not conversion.notes
    return found


@pytest.mark.parametrize("text", ["1e-5", "-1E-5", "3e+8", "5e-324", "2.5e3", ".5e3", "1e6", "1.0e-5"])
def test_a_number_may_have_an_exponent(text):
    assert read(f"args: [{text}, '{text}', !!str {text}]") == [{"args": [float(text), text, text]}]
    assert read(f"name: {text}\ntimeout: {text}") == [{"name": text, "timeout": float(text)}]


@pytest.mark.parametrize("text", ["12e3456", "1234e56", "123456789e12", "1e", "e5", "1e-5x"])
def test_the_hash_of_a_commit_stays_text(text):
    assert read(f"args: [{text}]") == [{"args": [text]}]


def test_exported_texts_and_numbers_keep_their_types():
    rng = random.Random(0)
    texts = ["".join(rng.choices("0112eE+-.", k=rng.randint(2, 7))) for _ in range(2000)]
    entry = {"args": [*texts, 1e-5, 1e22], "kwargs": {"1e-5": "1e-5"}}
    assert read(yaml_export.dump(entry)) == [entry]


@pytest.mark.skipif(not yaml.__with_libyaml__, reason="PyYAML lacks libyaml")
def test_libyaml_writes_an_export(monkeypatch):
    monkeypatch.delattr(yaml.emitter.Emitter, "emit")
    assert yaml_export.dump({"name": "büro", "args": [1]}) == "- name: büro\n  args: [1]\n"


def test_an_export_looks_the_same_with_and_without_libyaml():
    rng = random.Random(0)
    pieces = [*"ab1 \n\t\r:#-?,[]{}'\"\\*&!|>%@`.~é😀\x85\xa0\u2028\ufeff", "---", "...", "null", "word " * 5]
    for _ in range(300):
        text = "".join(rng.choices(pieces, k=rng.randint(1, 4)))
        entry = {"args": [text, 1.5], "kwargs": {"a": [{"b": text * 5}]}, "description": text}
        plain = yaml.dump([entry], Dumper=yaml_export._Dumper, sort_keys=False, allow_unicode=True, width=10_000)
        assert yaml_export.dump(entry) == plain
        assert read(plain) == [entry]


@pytest.mark.parametrize("path", ["a.json", "A.JSON", "/dev/stdin"])
def test_a_json_file_is_read_as_json(path):
    text = '[\n\t{"args": [1234e56, 3.10, "a\x85b\x7f"], "kwargs": {"%s": 1}}\n]' % ("k" * 2000)
    assert read(text, path) == json.loads(text)


@pytest.mark.parametrize(
    ("text", "words"), [('{\n"a": None}', "line 2"), ('{"a": 1, "a": 2}', "given twice"), ('{"a": NaN}', "NaN")]
)
def test_a_mistake_in_a_json_file_is_refused(text, words):
    with pytest.raises(CliError, match=f"a.json: invalid JSON: .*{words}"):
        read(text, "a.json")


def test_a_word_of_a_command_keeps_its_exponent_as_text():
    assert read("kwargs: {env: {RATE: 1e-5}}") == [{"kwargs": {"env": {"RATE": "1e-5"}}}]
    assert read("kwargs: {argv: [train, --rate, 1e-5]}") == [{"kwargs": {"argv": ["train", "--rate", "1e-5"]}}]
