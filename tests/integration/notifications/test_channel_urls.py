"""Warnings at the start about channels whose URL is invalid."""

from datetime import timedelta

from pydantic import SecretStr

from app import db
from app.enums import NodeKind
from app.monitoring import nodes
from app.notifications import contacts
from app.notifications.transports import channel_urls

TOKEN = "t0ps3cr3t"


def test_invalid_urls_are_named_in_the_log_and_on_the_overview(configure, browser, frozen_clock, caplog, monkeypatch):
    monkeypatch.setattr(channel_urls, "_warnings", [])
    configure(
        PUNCTUAL_CHANNEL_TYPO=f"slak://{TOKEN}/b/c",
        PUNCTUAL_CHANNEL_PLAIN=f"https://chat.test/hooks/{TOKEN}",
        PUNCTUAL_CHANNEL_SHORT=f"tgram://{TOKEN}",
        PUNCTUAL_CHANNEL_JSON=f"jsons://chat.test/hooks/{TOKEN}",
        PUNCTUAL_CHANNEL_MATTERMOST=f"mmosts://chat.test/{TOKEN}",
        PUNCTUAL_CHANNEL_SLACK=f"https://hooks.slack.com/services/T1/B1/{TOKEN}",
    )
    channel_urls.check()
    plain, short, typo = channel_urls.found()
    assert "PUNCTUAL_CHANNEL_PLAIN" in plain
    assert "as jsons://HOST/PATH" in plain
    assert "PUNCTUAL_CHANNEL_SHORT" in short
    assert "Did you mean slack://?" in typo
    with db.transaction() as session:
        details = {"buckets": [], "last_tick_age": 0} | contacts.announcement()
        nodes.announce(session, NodeKind.BEAT, "beat", timedelta(0), details)
    for text in (caplog.text, browser.get("/").text):
        assert all(warning in text for warning in (plain, short, typo))
        assert TOKEN not in text
        assert "chat.test" not in text


def test_the_url_of_a_retired_teams_connector_leads_to_workflows():
    urls = {"new": f"https://acme.webhook.office.com/webhookb2/{TOKEN}", "old": f"msteams://acme/{TOKEN}/b/c"}
    warnings = channel_urls.warnings({name: SecretStr(url) for name, url in urls.items()})
    assert [("app Workflows" in each, TOKEN in each) for each in warnings] == [(True, False)] * 2
