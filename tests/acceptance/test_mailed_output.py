"""The output of real commands arrives at a real mail server, and a hanging command is reported."""

import pytest
from support.receivers import module_box  # noqa: F401 - the fixture `box`
from support.stores import BROKER, poll

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def stack(make_stack, box):
    stack = make_stack(BROKER)
    stack.env |= {
        "PUNCTUAL_SHELL": "on",
        "PUNCTUAL_SMTP_URL": f"smtp://127.0.0.1:{box.port}",
        "PUNCTUAL_MAIL_FROM": "punctual@example.com",
        "PUNCTUAL_SECRETS": "DB@shell",
        "PUNCTUAL_SECRET_DB": "value-of-the-secret",
    }
    stack.start("web")
    stack.start("beat")
    poll(stack.start("worker").ready, within=120, every=0.2)
    stack.wait_ready()
    yield stack
    stack.stop_all()


def test_each_command_that_prints_sends_one_mail(stack, box):
    def create(name, script, notify=None, **fields):
        call = {"argv": ["sh", "-c", script], "env": {"DB": "{{secret.DB}}"}}
        notify = {"on": ["late"], "email": ["ops@example.com"], "runs": "with_output"} | (notify or {})
        return stack.create(
            name=name, target="shell.run", kwargs=call, schedule={"type": "now"}, notify=notify, **fields
        )

    def about(words):
        return [mail.get_content() for _, mail in box.mails if f" {words} " in f"{mail['Subject']} "]

    create("silent", "true")
    create("fails", "echo first; echo last >&2; exit 1", retry={"max_attempts": 2, "backoff": 1})
    create("times out", "echo begun; sleep 200", timeout=5)
    create("secret", "echo is $DB")
    create("large", "seq 100000")
    create("hangs", "sleep 200", {"slow_after": 2})
    endings = {"fails": "last", "times out": "begun", "secret": "is ***", "large": "100000"}
    for number in range(20):
        create(f"job {number}", f"echo line {number}")
        endings[f"job {number}"] = f"line {number}"
    poll(lambda: about("hangs is slow") and all(about(f"Run of {name}") for name in endings), within=120, every=0.2)
    for name, ending in endings.items():
        [text] = about(f"Run of {name}")
        assert ending in text.splitlines()[-2:], text
    assert about("Run of silent") == []
