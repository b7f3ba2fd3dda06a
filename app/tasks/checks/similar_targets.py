"""Finds the target that a mistyped name probably means."""

import difflib
import re
from collections import defaultdict
from functools import cached_property

from sqlalchemy import select
from sqlalchemy.orm import Session

from app.models import Target
from punctual.execution import project_targets

MAX_SEARCHES = 20
"""The number of different names in one request that get a suggestion. Each search compares all targets."""

DISTINCTIVE_LENGTH = 8
"""Shorter function names, such as `run`, occur in unrelated modules."""

MIN_SPELLING = 0.75
"""How similar a mistyped function or module must be."""

MIN_SIMILARITY = 0.6
"""How similar the whole names must be if the name of the function is not distinctive."""


class Finder:
    """Searches for one request. It reads the targets at its first search. Every key may list all of them."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._found: dict[str, str | None] = {}

    def find(self, typed: str) -> str | None:
        if typed not in self._found and len(self._found) < MAX_SEARCHES:
            self._found[typed] = self._search(typed)
        return self._found.get(typed)

    def _search(self, typed: str) -> str | None:
        """Compare the functions first, because a long common module would make all its functions similar."""
        function = _function(typed)
        scores = self._complete_patterns(typed)
        for spelling in difflib.get_close_matches(function, self._by_spelling, cutoff=MIN_SPELLING):
            for name in filter(project_targets.patterns_for, self._by_spelling[spelling]):
                score = difflib.SequenceMatcher(None, typed.lower(), name.lower()).ratio()
                lacks_module = function == typed.lower() or spelling == name.lower()
                if lacks_module or len(function) >= DISTINCTIVE_LENGTH or score >= MIN_SIMILARITY:
                    scores[name] = (spelling == function, score)
        return max(scores, key=scores.__getitem__, default=None)

    def _complete_patterns(self, typed: str) -> dict[str, tuple[bool, float]]:
        """Return the scores of the targets that the typed function makes of the patterns of projects."""
        scores = {}
        function = re.split("[.:]", typed)[-1]
        for pattern in self._by_spelling.get("*", ()):
            name, place = pattern.replace("*", function), pattern.removesuffix(":*")
            typed_place = typed[: -len(function) - 1].lower()
            # only the module is compared if the project is missing, or is that of the pattern
            if "/" not in typed_place or typed_place.partition("/")[0] == place.partition("/")[0]:
                typed_place, place = typed_place.rpartition("/")[2], place.rpartition("/")[2]
            score = difflib.SequenceMatcher(None, typed_place, place.lower()).ratio()
            if score >= MIN_SPELLING and project_targets.find_pattern(name, [pattern]):
                scores[name] = (True, score)
        return scores

    @cached_property
    def _by_spelling(self) -> dict[str, list[str]]:
        """Return the targets by their whole names and by their functions, in lower case."""
        targets = defaultdict(list)
        for name in self._session.scalars(select(Target.name).order_by(Target.name)):
            for spelling in (name.lower(), _function(name)):
                targets[spelling].append(name)
        return targets


def _function(name: str) -> str:
    return re.split("[.:]", name.lower())[-1]
