"""The target filters of the lists, with the functions of a project."""

import pytest

from workers.targets import projects  # noqa: F401 - provides the targets


@pytest.fixture
def system_settings():
    return {"PUNCTUAL_PROJECT_SHOP": '{"dir": "/srv/shop", "allow": ["app.jobs:*"]}'}


@pytest.mark.parametrize("path", ["/tasks", "/runs"])
def test_a_filter_offers_the_used_functions_that_its_reader_may_see(system, visitor, browser, path):
    for team in ("billing", "payroll"):
        system.create(target=f"shop/app.jobs:{team}", labels={"team": team}, schedule={"type": "manual"})
    page = browser.get(f"{path}?q=nothing").text
    assert ("shop/app.jobs:payroll" in page, "shop/app.jobs:*" in page) == (True, False)
    page = visitor("viewer", labels={"team": "billing"}).get(f"{path}?q=nothing").text
    assert ("shop/app.jobs:billing" in page, "shop/app.jobs:payroll" in page) == (True, False)
