"""Each role follows every link and presses every button that it is offered. None ends on an error page."""

import re
from datetime import timedelta
from urllib.parse import parse_qs, urljoin, urlsplit

import pytest
from support.browsing import fail_all
from support.buttons import Offers
from support.views import words
from werkzeug.datastructures import MultiDict

from app import clock, db
from app.enums import IncidentKind
from app.monitoring import causes, incidents
from web.access import auth

TEAM = {"team": "billing"}
NOT_PAGES = ("/api/", "/docs", "/manual/", "/calendar/")
NOT_OFFERED = {"ui.save_arguments"}
"""It needs a run that has repaired another one."""
ENDS_SESSION = ("/revoke", "/sign-out")
LAST = ("maintenance", "delete", *ENDS_SESSION)
"""Buttons that remove other buttons, in the order in which they are pressed."""


@pytest.fixture
def installation(client, register, make_key):
    """Tasks of each kind, failed and waiting runs, an incident, and one of everything else."""
    for name in ("office", "unused"):
        client.put(f"/api/v1/calendars/{name}", json={})
    client.put("/api/v1/limits/mail", json={"concurrency": 2})
    make_key()
    schedules = {
        "daily": {"type": "cron", "expression": "0 9 * * *", "calendar": "office"},
        "next": {"type": "after", "task": "daily"},
        "delay": {"type": "interval", "every": 3600, "from_end": True},
        "manual": {"type": "manual"},
        "paused": {"type": "interval", "every": 3600},
        "deleted": {"type": "now"},
    }
    ids = {name: register(name=name, schedule=each, labels=TEAM)["id"] for name, each in schedules.items()}
    register(name="of another team")
    failed = client.post(f"/api/v1/tasks/{ids['daily']}/run").json
    fail_all(error={"type": "ValueError", "message": "no rows", "traceback": ""})
    with db.transaction() as session:
        problem = incidents.Problem(task_id=ids["daily"], run_id=failed["id"], slot=db.now(session))
        incidents.report(session, IncidentKind.FAILED, [problem])
        causes_by_name = dict.fromkeys(("delay", "next"), causes.Cause("host", "the host is slow")) | {"manual": None}
        late = [incidents.Problem(task_id=ids[name], cause=cause) for name, cause in causes_by_name.items()]
        incidents.report(session, IncidentKind.LATE, late)
    client.patch(f"/api/v1/tasks/{ids['daily']}", json={"notify": {"webhook": "https://hooks.example/a"}})
    client.post(f"/api/v1/tasks/{ids['manual']}/run")
    client.post(f"/api/v1/tasks/{ids['paused']}/pause", json={"note": "Waits for a fix"})
    client.delete(f"/api/v1/tasks/{ids['deleted']}")


class Visit:
    def __init__(self, app, browser):
        self.routes = app.url_map.bind("")
        self.browser = browser
        self.pages = {}
        self.pressed = set()
        self.endpoints = set()
        self.faults = []
        days = {"since": 3, "until": 1}
        self.required = {name: f"{clock.now() - timedelta(days=n):%Y-%m-%dT%H:%M}" for name, n in days.items()}

    def explore(self, address):
        """Open a page and those that it links to. Links that differ only in the values of filters count once."""
        parts = urlsplit(address)
        key = (parts.path, *sorted(parse_qs(parts.query)))
        if key in self.pages or parts.path.startswith(NOT_PAGES):
            return
        self.pages[key] = (address, [])
        answer = self.browser.get(address, follow_redirects=True)
        if answer.status_code != 200:
            self.faults.append(f"the link {address} has status {answer.status_code}")
        elif answer.mimetype == "text/html":
            offers = Offers(answer.text, self.required)
            self.pages[key] = (address, offers.buttons)
            for link in offers.links + offers.queries:
                self.explore(urljoin(address, link))

    def press_all(self):
        offered = [(address, button) for address, buttons in self.pages.values() for button in buttons]
        offered.sort(key=lambda each: [word in each[1].address + each[1].value for word in reversed(LAST)])
        for address, button in offered:
            self.press(address, button)

    def press(self, origin, button):
        """Press a button, and those that its answer adds, such as a confirmation or Undo."""
        address = button.address or origin
        key = (address, button.label, button.value)
        if key in self.pressed:
            return
        self.pressed.add(key)
        self.endpoints.add(self.routes.match(urlsplit(address).path, "POST")[0])
        headers = {"Referer": f"http://localhost{origin}"}
        answer = self.browser.post(address, data=MultiDict(button.fields), headers=headers, follow_redirects=True)
        is_error_page = answer.status_code not in {200, 422} or "Go to Overview" in answer.text
        if answer.request.path == "/sign-in" and not address.endswith(ENDS_SESSION):
            self.faults.append(f"“{button.label}” on {origin} was pressed without a session")
        if is_error_page or re.search("requires the role|is restricted to", answer.text):
            self.faults.append(f"“{button.label}” on {origin}: {answer.status_code} {words(answer.text)[-300:]}")
            return
        is_question = answer.status_code == 200 and not answer.history
        for each in Offers(answer.text, self.required).buttons:
            is_new = each.label == "Undo" or (is_question and not each.address.endswith(ENDS_SESSION))
            if is_new or each.address.startswith("/maintenance"):
                self.press(answer.request.full_path.rstrip("?"), each)


@pytest.mark.usefixtures("installation")
@pytest.mark.parametrize(
    ("role", "bounds"),
    [
        pytest.param("editor", {"labels": TEAM, "queues": ["default"]}, id="restricted", marks=pytest.mark.thorough),
        pytest.param("viewer", {}, id="viewer", marks=pytest.mark.thorough),
        *(pytest.param(role, {}, id=role, marks=pytest.mark.slow) for role in ("operator", "editor", "admin")),
    ],
)
def test_no_link_or_button_ends_on_an_error_page(app, visitor, role, bounds):
    visit = Visit(app, visitor(role, **bounds))
    visit.explore("/")
    visit.press_all()
    assert visit.faults == []
    actions = {rule.endpoint for rule in app.url_map.iter_rules() if "POST" in rule.methods}
    allowed = {name for name in actions if name.startswith("ui.") and auth.RULES[name] == role}
    withheld = {name for name in allowed if bounds and name.endswith("calendar")}
    assert allowed - visit.endpoints == withheld | (allowed & NOT_OFFERED)
