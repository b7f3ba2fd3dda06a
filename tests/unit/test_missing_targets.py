"""The warning of a starting server about targets that no worker offers."""

import pytest

from app.settings import Settings
from deploy.local import missing_targets


@pytest.mark.parametrize("has_broken_modules", [False, True])
def test_the_advice_depends_on_broken_modules(monkeypatch, has_broken_modules):
    monkeypatch.setattr(missing_targets, "_query", lambda *_: [("tick", 1, "tick")])
    [warning] = missing_targets.Check(Settings.model_construct(), None, has_broken_modules).warnings()
    assert ("cannot be imported" in warning) == has_broken_modules
    assert ("PUNCTUAL_TASK_MODULES" in warning) != has_broken_modules
