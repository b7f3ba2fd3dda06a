"""The targets that send notifications, with a real mail server and a real webhook receiver on this machine."""

import base64
import json
import shutil
import socketserver
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from sqlalchemy import update
from standardwebhooks import Webhook, WebhookVerificationError
from support import receivers
from support.stores import need

from app import db
from app.errors import DeliveryFailed, Undeliverable
from app.models import Task
from app.notifications import delivery_runs, digest
from app.notifications.transports import mail, webhook
from app.tasks import lifecycle
from punctual import PermanentFailure
from workers.targets import notifications

pytestmark = pytest.mark.usefixtures("database")

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()
OTHER = "whsec_" + base64.b64encode(bytes(32)).decode()
RUN = "7a6e0a52-6c4f-4d9e-8f0a-0a3a0c8b2f11"
NOTICE = {
    "id": "7e57",
    "audience": digest.DEFAULT,
    "webhook": digest.DEFAULT,
    "type": "incident.opened",
    "at": "2026-11-28T03:00:00.000Z",
    "tasks": 1,
    "total": 1,
    "kinds": {"failed": 1},
    "incidents": [
        {
            "id": "1",
            "kind": "failed",
            "subject": "failed_run",
            "description": "",
            "task_id": "00000000-0000-0000-0000-000000000001",
            "task_name": "nightly-report",
            "run_id": "2",
            "scheduled_for": "2026-11-28T02:59:00.000Z",
            "opened_at": "2026-11-28T03:00:00.001Z",
            "closed_at": None,
            "occurrences": 1,
            "reopened": 0,
            "cause": None,
            "same_cause": 1,
            "why": None,
        }
    ],
}
TO = "ops@example.com"


@pytest.fixture
def use(configure):
    """Return a function that sets the mail server."""

    def call(url):
        configure(PUNCTUAL_SMTP_URL=url, PUNCTUAL_MAIL_FROM="punctual@example.com")

    return call


@pytest.fixture
def box(box, use):
    use(f"smtp://127.0.0.1:{box.port}")
    return box


@pytest.fixture
def sink(sink, configure):
    configure(PUNCTUAL_NOTIFY_WEBHOOK=f"{sink.url}/T0KEN", PUNCTUAL_NOTIFY_SECRET=SECRET, PUNCTUAL_WEBHOOK_SECRET=OTHER)
    return sink


@pytest.fixture
def tls(tmp_path, monkeypatch):
    """A self-signed certificate for this machine that the tests trust."""
    key, certificate = tmp_path / "key.pem", tmp_path / "certificate.pem"
    need("openssl", there=shutil.which("openssl"))
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    subprocess.run([*command, "-keyout", key, "-out", certificate, *names], capture_output=True, check=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return context


def post(notice=NOTICE):
    """Send a notification by webhook, as for a run."""
    return webhook.send(RUN, notice)


def test_a_mail_is_delivered_and_its_message_id_is_returned(box):
    assert mail.send(NOTICE, TO) == {"sent": True, "message_id": "<7e57@example.com>"}
    [(recipient, mail_)] = box.mails
    assert recipient == [TO]
    assert mail_["Subject"] == "[Punctual] nightly-report failed"
    assert "a run failed and no attempt is left" in mail_.get_content()


@pytest.mark.parametrize(
    ("answer", "raised"), [("451 4.7.1 later", DeliveryFailed), ("550 5.1.1 nobody", Undeliverable)]
)
def test_a_temporary_rejection_of_a_mail_is_retried_and_a_permanent_one_is_not(box, answer, raised):
    box.refusals = [answer]
    with pytest.raises(raised, match=answer):
        mail.send(NOTICE, TO)
    mail.send(NOTICE, TO)
    assert len(box.mails) == 1


@pytest.mark.parametrize(
    "answer",
    [
        "550 Too many requests. You can only make 2 requests per second.",
        "550 5.2.2 Submission quota exceeded",
        "550 5.4.6 Unusual sending activity detected. Please try after sometime.",
        "550 5.4.5 Daily user sending limit exceeded.",
        "550 5.1.8 Access denied, bad outbound sender",
        "550 5.1.90 You have reached your daily limit for message recipients",
        "554 5.7.1 Relay access denied for 10.5.1.1",
        "550 No such user",
        "552 Message size exceeds message limit",
        "450 4.1.1 Recipient address rejected: unverified address",
        "451 5.1.1 The directory is unavailable",
        "454 Throttling failure",
    ],
)
def test_a_refusal_without_a_final_code_is_retried_whatever_its_words(box, answer):
    box.refusals = [answer]
    with pytest.raises(DeliveryFailed, match=f"{answer}$"):
        mail.send(NOTICE, TO)


@pytest.mark.parametrize("code", ["5.1.1", "5.1.2", "5.1.3", "5.1.6", "5.1.10", "5.2.3", "5.3.4"])
def test_the_code_of_an_unknown_address_or_an_oversized_mail_is_final_whatever_its_words(box, code):
    box.refusals = [f"550 {code} Rate limit exceeded"]
    with pytest.raises(Undeliverable, match=code):
        mail.send(NOTICE, TO)


@pytest.mark.parametrize(
    ("step", "answer", "raised"),
    [
        *((step, "550 5.4.5", DeliveryFailed) for step in ("greeting", "AUTH", "MAIL", "RCPT", "DATA", ".")),
        ("AUTH", "535 5.7.8", Undeliverable),
        ("AUTH", "454 4.7.0", DeliveryFailed),
        ("RCPT", "535 5.7.8", DeliveryFailed),
        ("MAIL", "550 5.1.1", DeliveryFailed),  # here it is about the sender
        ("RCPT", "550 5.1.1", Undeliverable),
        (".", "550 5.1.1", Undeliverable),
        ("MAIL", "552 5.3.4", Undeliverable),
        (".", "552 5.3.4", Undeliverable),
    ],
)
def test_a_refusal_is_judged_by_its_code_and_its_step_of_the_dialogue(use, tls, step, answer, raised):
    replies = {"greeting": "220 hello", "EHLO": "250-hello\r\n250 AUTH PLAIN", "AUTH": "235 ok", "DATA": "354 go on"}
    replies[step] = f"{answer.replace(' ', '-')} Not today.\r\n{answer} Try again tomorrow."

    class Dialogue(socketserver.StreamRequestHandler):
        def handle(self):
            self.wfile.write(f"{replies['greeting']}\r\n".encode())
            for line in self.rfile:
                verb = line[:4].decode().strip().upper()
                self.wfile.write(f"{replies.get(verb, '250 ok')}\r\n".encode())
                if verb == "DATA" != step:
                    list(iter(self.rfile.readline, b".\r\n"))
                    self.wfile.write(f"{replies['.']}\r\n".encode())

    with socketserver.TCPServer(("127.0.0.1", 0), Dialogue) as server, ThreadPoolExecutor() as threads:
        server.socket, server.timeout = tls.wrap_socket(server.socket, server_side=True), 30
        use(f"smtps://user:s3cret@localhost:{server.server_address[1]}")
        threads.submit(server.handle_request)
        with pytest.raises(raised, match=f"{answer} Not today"):
            mail.send(NOTICE, TO)


@pytest.mark.parametrize("refusals", [[], ["550 5.1.1 nobody"]])
def test_an_error_after_the_mail_was_accepted_or_refused_does_not_repeat_it(box, refusals):
    box.refusals, box.goodbye = refusals, "421 4.3.2 shutting down"
    if refusals:
        with pytest.raises(Undeliverable):
            mail.send(NOTICE, TO)
    else:
        assert mail.send(NOTICE, TO)["sent"]


def test_a_server_may_take_minutes_to_accept_a_mail(box, monkeypatch):
    monkeypatch.setattr(mail, "TIMEOUT", 0.3)
    box.delay = 1
    assert mail.send(NOTICE, TO)["sent"]
    assert mail.ACCEPT_TIMEOUT < delivery_runs.TIMEOUT


def test_a_reply_names_the_earlier_mails_even_if_the_domain_is_long(box, configure):
    domain = "notifications.scheduling.example-company.com"
    configure(PUNCTUAL_MAIL_FROM=f"punctual@{domain}")
    mail.send(NOTICE | {"answers": ["0" * 36, "1" * 36]}, TO)
    [(_, reply)] = box.mails
    headers = dict(reply.raw_items())  # `reply[name]` would also decode text that mail programs do not
    assert headers["In-Reply-To"] == f"<{'1' * 36}@{domain}>"
    assert headers["References"].split() == [f"<{'0' * 36}@{domain}>", f"<{'1' * 36}@{domain}>"]


def test_sending_a_mail_is_retried_if_the_server_is_unavailable(use):
    use("smtp://127.0.0.1:1")
    with pytest.raises(DeliveryFailed, match=r"127\.0\.0\.1 port 1: ConnectionRefusedError"):
        mail.send(NOTICE, TO)


@pytest.mark.parametrize("scheme", ["smtps", "smtp+starttls"])
def test_the_mail_password_is_only_sent_if_the_certificate_is_trusted(use, tls, scheme, monkeypatch):
    with receivers.serving(tls, at_once=scheme == "smtps") as box:
        use(f"{scheme}://user:s3cret@localhost:{box.port}")
        mail.send(NOTICE, TO)
        assert (box.logins, len(box.mails)) == ([(b"user", b"s3cret")], 1)
        use(f"{scheme}://user:%C3%A4@localhost:{box.port}")
        assert mail.send(NOTICE, TO)["sent"]
        use(f"{scheme}://user:wr0ng@localhost:{box.port}")
        with pytest.raises(Undeliverable, match="535") as refused:
            mail.send(NOTICE, TO)
        assert "wr0ng" not in str(refused.value)
        monkeypatch.delenv("SSL_CERT_FILE")
        login_count = len(box.logins)
        with pytest.raises(DeliveryFailed, match="CERTIFICATE_VERIFY_FAILED"):
            mail.send(NOTICE, TO)
        assert len(box.logins) == login_count  # the password was not sent


def test_a_webhook_is_signed_and_the_configured_url_may_be_private(sink):
    assert post() == {"sent": True, "status": 204}
    [(path, headers, body)] = sink.posts
    assert (path, headers["webhook-id"], headers["idempotency-key"]) == ("/T0KEN", RUN, RUN)
    assert Webhook(SECRET).verify(body, dict(headers))["type"] == "incident.opened"
    # requests of tasks are signed with OTHER, so they cannot pass as notifications
    with pytest.raises(WebhookVerificationError):
        Webhook(OTHER).verify(body, dict(headers))


def test_during_a_rotation_notifications_are_signed_with_the_old_and_the_new_secret(sink, configure):
    configure(PUNCTUAL_NOTIFY_SECRET=f"{OTHER} {SECRET}")
    post()
    [(_, headers, body)] = sink.posts
    for secret in (SECRET, OTHER):
        assert Webhook(secret).verify(body, dict(headers))["type"] == "incident.opened"


@pytest.mark.parametrize(("status", "raised"), [(500, DeliveryFailed), (404, DeliveryFailed), (410, Undeliverable)])
def test_a_webhook_is_retried_after_a_server_error_but_not_if_the_receiver_is_gone(sink, status, raised):
    sink.statuses = [status]
    with pytest.raises(raised, match=str(status)) as refused:
        post()
    assert "T0KEN" not in str(refused.value)


def test_a_busy_webhook_is_retried_after_the_pause_that_it_asks_for(sink):
    sink.statuses = [429]
    with pytest.raises(DeliveryFailed) as refused:
        post()
    assert refused.value.after == 600


def test_an_unreachable_webhook_is_retried_and_its_url_is_not_shown(configure):
    configure(PUNCTUAL_NOTIFY_WEBHOOK="http://127.0.0.1:1/T0KEN")
    with pytest.raises(DeliveryFailed, match="Failed to connect") as refused:
        post()
    assert "T0KEN" not in str(refused.value)


def test_the_webhook_of_a_task_must_not_have_a_private_address(sink, fields, configure):
    channels = {"on": ["failed"], "webhook": f"{sink.url}/0THER", "email": []}
    with db.transaction() as session:
        task = lifecycle.create(session, db.now(session), fields(notify=channels))
    notice = json.loads(json.dumps(NOTICE)) | {"webhook": digest.hash_recipients(channels["webhook"])}
    notice["incidents"][0]["task_id"] = str(task.id)
    with pytest.raises(Undeliverable, match="not a public address"):
        post(notice)
    configure(PUNCTUAL_HTTP_ALLOW_PRIVATE="on")
    assert post(notice)["sent"]
    with db.transaction() as session:
        session.execute(update(Task).values(notify=channels | {"email": ["me@example.com"]}))
    assert post(notice)["sent"]
    assert [path for path, _, _ in sink.posts] == ["/0THER", "/0THER"]
    with db.transaction() as session:
        session.execute(update(Task).values(notify=None))
    assert post(notice) == {"sent": False, "why": "Not sent, because the webhook was removed from these tasks."}


@pytest.mark.parametrize("target", [notifications.email, notifications.webhook])
def test_a_message_that_does_not_belong_to_a_run_sends_nothing(box, sink, target):
    result = target.apply(args=[NOTICE, TO][: 2 if target is notifications.email else 1])
    with pytest.raises(PermanentFailure, match="only Punctual may call it"):
        result.get()
    assert (box.mails, sink.posts) == ([], [])
