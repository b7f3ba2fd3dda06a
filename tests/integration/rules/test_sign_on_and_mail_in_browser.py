"""Single sign-on and mail contacts from the pages, in Chromium, against a local provider and a local mail server."""

import pytest
from playwright.sync_api import expect
from support.openid_provider import IGNORE_DEPRECATIONS, Provider

pytestmark = IGNORE_DEPRECATIONS


@pytest.fixture
def system_settings(box, url):
    mail = {"PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}", "PUNCTUAL_MAIL_FROM": "punctual@example.com"}
    with Provider(url) as provider:
        yield provider.settings | mail | {"PUNCTUAL_HTTP_ALLOW_PRIVATE": "on"}


@pytest.fixture
def page(chromium, url):
    with chromium.new_context(base_url=url) as context:
        yield context.new_page()


def test_a_person_signs_on_adds_a_mail_contact_and_gets_a_test_and_an_alert(system, page, box):
    task = system.create(name="backup", target="debug.fail", schedule={"type": "manual"})
    page.goto(f"/tasks/{task['id']}/edit")
    page.get_by_role("link", name="single sign-on").click()
    page.locator("input[name=sub]").fill("developer")
    page.get_by_role("button", name="Authorize").click()

    page.locator("summary", has_text="Notify").click()
    page.locator("[name=notify_email]").fill("oncall@example.com")
    page.get_by_role("button", name="Save").click()
    page.get_by_role("button", name="Send a test").click()
    expect(page.get_by_text("Sending a test to 1 contact.")).to_be_visible()
    system.run_until(lambda: box.mails)
    page.reload()
    expect(page.get_by_role("row", name="oncall@example.com")).to_contain_text("Delivered")

    system.call("POST", f"/tasks/{task['id']}/run")
    system.run_until(lambda: len(box.mails) == 2)
    assert [recipients for recipients, _ in box.mails] == [["oncall@example.com"]] * 2
    assert box.mails[1][1]["Subject"] == "[Punctual] backup failed"
    page.goto("/incidents")
    expect(page.get_by_text("Notified:")).to_contain_text("oncall@example.com")
    [change] = system.get("/audit", action="change")["items"]
    assert change["actor_name"] == "developer@example.com"
