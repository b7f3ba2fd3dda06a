"""A reader follows the tutorial and the guides for migration word for word, and sees the output that they show."""

import re
import tempfile
from pathlib import Path

import pytest
from manual import machine
from support.stores import ROOT

pytestmark = pytest.mark.package


@pytest.fixture(scope="module")
def installation():
    with tempfile.TemporaryDirectory(prefix="punctual-installation-") as folder:
        yield machine.install(Path(folder))


@pytest.mark.timeout(900)  # dozens of steps
@pytest.mark.parametrize("page", ["tutorial/index.md", "guides/from-cron.md", "guides/from-celery-beat.md"])
def test_the_commands_of_a_page_print_what_it_shows(installation, page):
    text = (ROOT / "docs" / page).read_text()
    with machine.reader(installation) as reader:
        # if the machine stalls, a late run would join the notification that the tutorial shows, and change its headline
        reader.env |= {"PUNCTUAL_NOTIFY_ON": "failed"}
        reader.follow(text)
    assert reader.compared >= len(re.findall(r"^```console$", text, re.MULTILINE)) > 0
