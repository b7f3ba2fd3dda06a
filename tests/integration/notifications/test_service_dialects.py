"""The requests to single chat and paging services, checked by receivers on loopback."""

import subprocess
import sys

import pytest
from sqlalchemy import select
from support.chat_services import CHANNELS, PATHS, TOKEN
from support.notifying import PAGES, deliver, fail, recover
from support.stores import ROOT

from app import db, settings
from app.models import Run
from app.notifications import delivery_runs
from app.notifications.transports import channel_urls


@pytest.fixture
def use(services, configure):
    return lambda url: configure(PUNCTUAL_CHANNEL_OPS=url, PUNCTUAL_NOTIFY_CHANNELS="ops")


def states():
    with db.transaction() as session:
        return list(session.scalars(select(Run.state)))


@pytest.mark.parametrize("name", ["opsgenie", "jira"])
def test_a_recovery_closes_the_alert_by_its_alias(services, use, create, name):
    use(f"{name}://{TOKEN}/%23ops/%23dev")
    task = create()
    fail(task)
    deliver()
    recover(task)
    deliver()
    [alert] = services.accepted[name]
    assert len(alert["responders"]) == 2
    assert services.addresses[1:] == [f"{PATHS[name]}/{alert['alias']}/close?identifierType=alias"]
    assert states() == ["succeeded", "succeeded"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "key", "resolution"),
    [("pagertree", "id", ("event_type", "resolve")), ("signl4", "X-S4-ExternalID", ("X-S4-Status", "resolved"))],
)
def test_a_recovery_resolves_the_first_alert(services, use, create, name, key, resolution):
    use(f"{name}://int_1234567")
    task = create()
    fail(task)
    deliver()
    recover(task)
    deliver()
    opened, closed = services.accepted[name]
    assert closed[key] == opened[key]
    assert [resolution in event.items() for event in (opened, closed)] == [False, True]


def test_every_service_that_can_resolve_alerts_has_a_known_key():
    """Use a separate process, because Apprise changes the logging module."""
    program = """
import apprise
from app.notifications.transports.apprise_process import ALERT_KEYS
from app.notifications.digest import PAGER_URL
for plugin in apprise.plugins.N_MGR.plugins():
    if "map" in plugin.template_args.get("action", {}).get("values", ()):
        print(plugin.__name__, bool(set(plugin.__init__.__code__.co_names) & set(ALERT_KEYS)))
        print(plugin.__name__, all(PAGER_URL.match(f"{scheme}://") for scheme in apprise.URLBase.schemas(plugin)))
"""
    lines = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True).splitlines()
    assert "NotifyPagerDuty True" in lines
    assert [line for line in lines if line.endswith("False")] == []


def test_pagerduty_gets_a_short_title_with_source_details_and_link(services, use, create):
    use(CHANNELS["PUNCTUAL_CHANNEL_PAGER"])
    [notice] = fail(create(name="nightly"), note="disk full")
    deliver()
    [event] = services.accepted["pager"]
    assert (event["payload"]["summary"], event["payload"]["source"]) == ("nightly failed", "Punctual")
    assert "Why: disk full" in event["payload"]["custom_details"]["Details"]
    assert event["links"] == [{"href": f"{PAGES}/runs/{notice['incidents'][0]['run_id']}"}]


def test_teams_gets_twenty_incidents_with_working_links_and_no_markup_of_users(services, use, create):
    use(f"https://{PATHS['teams']}?api-version=2016-06-01&sig={TOKEN}")
    tasks = [create(name=f"sync_job-{n}") for n in range(20)]
    fail(*tasks, note="**диск** [pay](https://evil.example) " + "я" * 150)
    deliver()
    [message] = services.accepted["teams"]
    title, body = (block["text"] for block in message["attachments"][0]["content"]["body"])
    assert title == "20 tasks: 20 failed"
    for task in tasks:
        assert f"{task.name}: a run failed" in body
        assert f"[Task]({PAGES}/tasks/{task.id})" in body
    assert body.count("- Why: \\*\\*диск\\*\\* \\[pay\\]\N{ZERO WIDTH SPACE}(") == 20


@pytest.mark.parametrize("options", ["", "?blocks=yes"])
def test_slack_gets_the_headline_as_its_preview_text_without_mentions(services, use, create, options):
    use(CHANNELS["PUNCTUAL_CHANNEL_SLACK"] + options)
    fail(create(name="R&D_sync <!channel> @here"), note="disk full")
    deliver()
    [message] = services.accepted["slack"]
    assert message["text"] == "R&amp;D_sync \u2039!channel\u203a @\N{ZERO WIDTH SPACE}here failed"
    assert message["mrkdwn"] is False
    [attachment] = message["attachments"]
    assert "disk full" in str(attachment)
    assert "title" not in attachment  # Slack would show the headline twice


@pytest.mark.parametrize("start", ["ptb.discord.com/api", "canary.discordapp.com/api/v9", "discord.com/api/v10"])
def test_the_other_forms_of_a_discord_url_are_accepted(services, use, create, start):
    use(f"https://{start}/webhooks/1234567890/{TOKEN}?thread_id=4711")
    assert channel_urls.warnings(settings.load().PUNCTUAL_CHANNEL_NAME) == []
    fail(create())
    deliver()
    assert services.addresses == [f"{PATHS['discord']}?thread_id=4711"]


def test_a_discord_url_keeps_its_thread(services, use, create):
    use(CHANNELS["PUNCTUAL_CHANNEL_DISCORD"] + "?thread_id=4711")
    fail(create())
    deliver()
    assert services.addresses == [f"{PATHS['discord']}?thread_id=4711"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "refusal", "state"),
    [
        ("DISCORD", (404, '{"message": "Unknown Webhook", "code": 10015}'), "failed"),
        ("SLACK", (404, "no_service"), "failed"),
        ("SLACK", (503, ""), "retrying"),
        ("PAGER", (404, ""), "retrying"),
    ],
)
def test_a_deleted_webhook_ends_the_attempts(services, use, create, monkeypatch, name, refusal, state):
    use(CHANNELS[f"PUNCTUAL_CHANNEL_{name}"])
    services.refusals = [refusal]
    monkeypatch.setitem(delivery_runs.RETRY, "backoff", 900)  # no further attempt during the test
    monkeypatch.setitem(delivery_runs.RETRY, "jitter", value=False)
    fail(create())
    deliver()
    assert states() == [state]


def test_a_success_without_a_request_is_no_delivery(services, use, create, client):
    use(f"opsgenie://{TOKEN}?:failure=note")  # Apprise knows no alert for the note, and reports success
    fail(create())
    deliver()
    [delivery] = client.get("/api/v1/notifications").json["items"]
    assert (delivery["state"], services.addresses) == ("failed", [])
    assert "Apprise made no request" in delivery["error"]
