"""Reads all places that show a diagnosis: the pages, `doctor`, `punctual system` and the API."""

import html
import re

from app import db, shards
from deploy.server.commands.doctor import servers
from support import terminals

ALL_IS_WELL = re.compile(r'All parts are working|class="health ok"|All \d+ tasks are healthy')


def words(text):
    """Return a text without tags, backticks and line breaks."""
    return " ".join(html.unescape(re.sub(r"<[^>]+>|`", "", text)).split())


class Views:
    def __init__(self, system, browser):
        self.system = system
        self.browser = browser

    def page(self, address):
        response = self.browser.get(address, headers={"X-Part": "live"})
        assert response.status_code == 200
        return response.text

    def obstacles(self):
        return self.system.get("/cluster")["obstacles"]

    def messages(self):
        return [each["message"] for each in self.obstacles()]

    def doctor(self):
        """Leave out the check of the schema, because the test's clock changes how defaults are printed."""
        findings = []
        for shard in range(shards.count()):
            with shards.on(shard), db.transaction() as session:
                findings += servers.diagnose(session, db.now(session))
        return [each for each in findings if each.remedy]

    def terminal(self, *options):
        code, text = terminals.call(["system", *options], columns=500)
        assert code == 0, text
        return text

    def of_system(self):
        return {
            "overview": self.page("/"),
            "System": self.page("/cluster"),
            "doctor": " ".join(f"{each.text} {each.remedy}" for each in self.doctor()),
            "punctual system": self.terminal(),
        }

    def of_task(self, task):
        listed = self.page(f"/tasks?search={task['name']}")
        return {"list": listed, "task page": self.page(f"/tasks/{task['id']}")}
