"""Sends notifications by e-mail, over the server that `PUNCTUAL_SMTP_URL` names."""

import base64
import re
import smtplib
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from email.message import EmailMessage
from email.policy import SMTP, EmailPolicy
from email.utils import format_datetime
from typing import Any

from app import clock, errors, settings
from app.notifications import markup, text
from app.runs.limits import MAILED_OUTPUT
from app.settings import MailServer

TIMEOUT = 15.0
"""Seconds for each response of the mail server until the mail is sent."""

ACCEPT_TIMEOUT = 600.0
"""Seconds for each response to the mail itself. RFC 5321 allows this time to check and store a mail. After a shorter
one, a mail that the server still accepts would be sent again."""

AUTHENTICATED_CODE = 235
WRONG_LOGIN_CODE = 535

UNKNOWN_ADDRESS = re.compile(r"5\d\d 5\.1\.([1236]|10)\b")
"""The enhanced status codes (RFC 3463 and 7505) of a recipient that does not exist."""

OVERSIZED = re.compile(r"5\d\d 5\.(2\.3|3\.4)\b")
"""The enhanced status codes of a mail that is too large for the mailbox or the server."""

BUDGET_DELAY = timedelta(minutes=40)
"""From this age on, the pause after a refusal grows to this length, so that the attempts outlast a daily quota."""


def send(notice: text.Notice, to: str) -> dict[str, Any]:
    """Send a notification to one address.

    Raise DeliveryFailed if another attempt may succeed, and Undeliverable if none can.
    """
    config = settings.load()
    if config.PUNCTUAL_SMTP_URL is None:
        raise errors.DeliveryFailed("PUNCTUAL_SMTP_URL is not set in this process. Set it for all workers and beats.")
    if "=?" in to:
        raise errors.Undeliverable('The address contains "=?", so it would be decoded to another address.')
    server = settings.mail_server(config.PUNCTUAL_SMTP_URL)
    mail = compose(notice, config.PUNCTUAL_MAIL_FROM, to, config.PUNCTUAL_PUBLIC_URL)
    try:
        with _connection(server, _domain(config.PUNCTUAL_MAIL_FROM)) as connection:
            assert connection.sock is not None
            connection.sock.settimeout(ACCEPT_TIMEOUT)
            connection.send_message(mail)
            connection.sock.settimeout(TIMEOUT)
    except smtplib.SMTPRecipientsRefused as exc:
        [(code, reply)] = exc.recipients.values()
        raise _refusal_error(smtplib.SMTPResponseException(code, reply), notice) from None
    except smtplib.SMTPResponseException as exc:
        raise _refusal_error(exc, notice) from None
    except (OSError, smtplib.SMTPException) as exc:
        raise errors.DeliveryFailed(f"{server.host} port {server.port}: {type(exc).__name__}: {exc}") from None
    return {"sent": True, "message_id": mail["Message-ID"]}


class _Policy(EmailPolicy):
    """Writes each message id on its own line. Python would encode ids that are longer than a line, and mail programs
    then could not find the mail that is answered."""

    def fold_binary(self, name: str, value: str) -> bytes:
        if name in {"In-Reply-To", "References"}:
            return f"{name}: {f'{self.linesep} '.join(value.split())}{self.linesep}".encode()
        return super().fold_binary(name, value)


def compose(notice: text.Notice, sender: str, to: str, pages: str) -> EmailMessage:
    """Return the mail. Its id is the same in each attempt, so that mail programs recognise duplicates."""
    mail = EmailMessage(policy=_Policy(linesep=SMTP.linesep))
    mail["From"] = f"Punctual <{sender}>"
    mail["To"] = to
    # Python and mail programs decode text after "=?" (RFC 2047), also in the name of a task
    mail["Subject"] = text.mail_subject(notice).replace("=?", "= ?")
    mail["Date"] = format_datetime(datetime.fromisoformat(notice["at"]))
    mail["Message-ID"] = _message_id(notice["id"], sender)
    earlier = [_message_id(id, sender) for id in notice.get("answers", ())]  # noqa: A001
    if earlier:
        mail["In-Reply-To"] = earlier[-1]
        mail["References"] = " ".join(earlier)
    mail["Auto-Submitted"] = "auto-generated"
    mail["X-Auto-Response-Suppress"] = "All"
    mail.set_content(text.mail_text(notice, pages), cte="quoted-printable")  # every server accepts this encoding
    # smtplib and some servers put ">" before a line that starts with "From ". A soft line break prevents that.
    mail.set_payload(re.sub(r"(?m)^From ", "From=\n ", str(mail.get_payload())))
    return mail


@contextmanager
def _connection(server: MailServer, name: str) -> Iterator[smtplib.SMTP]:
    """Connect and log in. This machine must trust the server's certificate."""
    options: dict[str, Any] = {"timeout": TIMEOUT, "local_hostname": name}
    if server.scheme == "smtps":
        smtp: smtplib.SMTP = smtplib.SMTP_SSL(server.host, server.port, context=ssl.create_default_context(), **options)
    else:
        smtp = smtplib.SMTP(server.host, server.port, **options)
    try:
        if server.scheme == "smtp+starttls":
            smtp.starttls(context=ssl.create_default_context())
        if server.user is not None:
            _log_in(smtp, server.user, server.password)
        yield smtp
    finally:
        # the server has accepted or refused the mail, and a failure to say goodbye must not change that
        with suppress(OSError, smtplib.SMTPException):
            smtp.quit()
        smtp.close()


def _log_in(smtp: smtplib.SMTP, user: str, password: str) -> None:
    """Log in. smtplib encodes only ASCII, although the mechanism PLAIN is defined for UTF-8 (RFC 4616)."""
    if (user + password).isascii():
        smtp.login(user, password)
        return
    smtp.ehlo_or_helo_if_needed()
    code, reply = smtp.docmd("AUTH PLAIN", base64.b64encode(f"\0{user}\0{password}".encode()).decode())
    if code != AUTHENTICATED_CODE:
        raise smtplib.SMTPAuthenticationError(code, reply)


def _refusal_error(refusal: smtplib.SMTPResponseException, notice: text.Notice) -> Exception:
    """Judge a refusal by its codes. A plain 550 is retried, because providers also use it for their rate limits."""
    words = refusal.smtp_error if isinstance(refusal.smtp_error, str) else refusal.smtp_error.decode(errors="replace")
    reply = f"{refusal.smtp_code} {markup.single_line(words)}"
    message = f"The mail server refused the mail: {reply}"
    is_wrong_login = isinstance(refusal, smtplib.SMTPAuthenticationError) and refusal.smtp_code == WRONG_LOGIN_CODE
    is_unknown = UNKNOWN_ADDRESS.match(reply) and not isinstance(refusal, smtplib.SMTPSenderRefused)
    if is_wrong_login or is_unknown or OVERSIZED.match(reply):
        return errors.Undeliverable(message)
    if "run" in notice:
        message = f"{message.removesuffix('.')}. If that is a rate limit, create or lower the limit {MAILED_OUTPUT}."
    age = clock.now() - datetime.fromisoformat(notice["at"])
    after = min(age / 4, BUDGET_DELAY).total_seconds() if age > BUDGET_DELAY else None
    return errors.DeliveryFailed(message, after)


def _message_id(notice: str, sender: str) -> str:
    return f"<{notice}@{_domain(sender)}>"


def _domain(address: str) -> str:
    return address.rpartition("@")[2]
