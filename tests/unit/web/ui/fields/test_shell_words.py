"""The words of a pasted shell command."""

import shlex

from hypothesis import given, settings
from hypothesis import strategies as st

from web.ui.fields import shell_words

SPECIAL_CHARACTERS = " \t\n'\"\\$`^~#%;&|*{},"


@settings(max_examples=300)
@given(st.lists(st.text(f"xyß{SPECIAL_CHARACTERS}", max_size=8), max_size=5))
def test_quoted_arguments_are_split_into_the_same_words(arguments):
    words = ["curl", *arguments]
    assert shell_words.split(shlex.join(words)) == words
