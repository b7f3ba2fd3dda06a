"""`http.request` calls a URL. `app.outgoing.safe_http` decides which addresses are allowed."""

import codecs
import re
from collections.abc import Mapping
from contextvars import copy_context
from email.message import Message
from functools import lru_cache
from json import dumps
from typing import Any, Literal
from urllib.parse import quote

from app import secrets, settings
from app.arguments import last_values, placeholders, validation
from app.broker.celery_app import celery_app
from app.monitoring import request_causes
from app.outgoing import exchange, http_client, retry_after, safe_http
from punctual import CurrentRun, ReceiverBusy
from punctual.execution import results
from workers.attempt import last_success, run_context

MAX_BODY = 16 * 1024
"""Characters of a response's body that are kept."""

MAX_ERROR_BODY = 2_000
"""Characters of the body that the error of a run keeps."""

MAX_BODY_JSON = 40 * 1024
"""Bytes of JSON that they may take, so that the result as a whole is not truncated."""

MAX_HEADERS = 8 * 1024
"""Bytes of a response's headers that are kept."""

MAX_PROGRESS_LINE = 1024
"""Bytes of an unfinished line of a response that are kept, because it may report progress."""

TIMEOUT = 30.0

MAX_JSON_PER_CHARACTER = 12

REDIRECTS = {301, 302, 303, 307, 308}

CHARSET_ALIASES = {"windows-31j": "cp932", "x-sjis": "cp932", "windows-874": "cp874", "windows-949": "cp949"}
"""Names that servers send and Python does not know."""

TEXT_CODECS = re.compile(
    r"utf|iso8859|iso2022|cp125|cp874|cp932|cp949|cp950|cp866|tis-620|ascii|koi8|shift_jis|euc|gb|big5"
)
"""Codecs for response bodies. Python has others, which are not character sets or can be made slow on purpose."""


class UnexpectedStatus(RuntimeError):
    """The response has an unexpected status."""


def _with_cause(error: Exception, cause: str | None) -> Exception:
    """Add the cause to the details that are stored with an error, see `app.monitoring.causes`."""
    vars(error).setdefault("punctual_details", {})["cause"] = cause
    return error


class Call:
    """A call of `request` for a run, or for the id of a Celery call. Only `send` has effects."""

    __slots__ = ("expect", "id", "omitted", "request", "timeout", "url")

    def __init__(
        self,
        run: CurrentRun | str,
        /,
        url: str,
        method: str = "GET",
        headers: dict[str, str | None] | None = None,
        json: Any = None,
        body: str | None = None,
        expect: list[int] | None = None,
        timeout: float = TIMEOUT,
    ) -> None:
        given = {"url": url, "headers": headers, "json": json, "body": body}
        for _, problem in validation.request_errors({**given, "method": method, "expect": expect, "timeout": timeout}):
            raise ValueError(problem)
        self.omitted = safe_http.omitted_headers(headers or {})
        sent = given["headers"] = safe_http.sent_headers(headers or {})
        content = validation.request_content(json, body)
        if isinstance(run, CurrentRun) and (b"{{" in content or "{{" in url or "{{" in "".join(sent.values())):
            url, sent, json, body = placeholders.fill("http.request", given, run).values()
            content = validation.request_content(json, body)
        self.id, about = (run.id, _about(run)) if isinstance(run, CurrentRun) else (run, {})
        sent = safe_http.with_defaults(validation.without_length(sent, content), about) if sent else about
        sent = safe_http.request_headers(self.id, sent, is_json=json is not None)
        if self.omitted:
            sent = safe_http.sent_headers(sent, self.omitted)
        self.request = exchange.Request.build(method.upper(), url, sent, content)
        self.url, self.expect, self.timeout = url, expect, timeout

    def __str__(self) -> str:
        return f"{self.request.method} {self.url}"

    async def send(self) -> dict[str, Any]:
        """Sign and send the request, and return the result of the run."""
        config, sent = settings.load(), self.request
        if keys := config.webhook_keys:
            signature = safe_http.signature_headers(self.id, sent.content or b"", keys)
            sent = sent.with_headers(safe_http.sent_headers(signature, self.omitted))
        try:
            response = await http_client.shared_client().perform(
                sent,
                timeout=self.timeout,
                allow_private=config.PUNCTUAL_HTTP_ALLOW_PRIVATE,
                on_body=_ProgressReader().read,
            )
        except TimeoutError as exc:
            error = TimeoutError(f"{self} did not end within {self.timeout:g} s: {exc}")
            raise _with_cause(error, request_causes.of_error(sent, exc)) from exc
        except exchange.RequestFailed as exc:
            raise _with_cause(type(exc)(f"{exc} ({self})"), request_causes.of_error(sent, exc)) from exc
        except safe_http.AddressRefused as exc:
            _with_cause(exc, request_causes.of_error(sent, exc))
            raise
        result = _result(response)
        if response.status not in self.expect if self.expect else not response.is_success:
            raise _with_cause(self._error(response, result), request_causes.of_status(sent, response.status))
        return result

    def _error(self, response: exchange.Response, result: dict[str, Any]) -> Exception:
        location = response.headers.get("location") if response.status in REDIRECTS else None
        moved = f" to {location}, which is not followed" if location else ""
        start = secrets.mask(result["body"], 500)  # before the cut, which could leave half of a secret
        message = f"{self} answered {response.status}{moved}: {start}".removesuffix(": ")
        pause = retry_after.seconds(response)
        error = UnexpectedStatus(message) if pause is None else ReceiverBusy(message, after=pause)
        vars(error)["punctual_details"] = {"response": result | {"body": result["body"][:MAX_ERROR_BODY]}}
        return error


@celery_app.task(name="http.request", bind=True, batchable=False, prepared_call=Call)  # type: ignore[untyped-decorator]
async def request(
    self: Any,
    url: str,
    method: Literal["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"] = "GET",
    headers: dict[str, str | None] | None = None,
    json: Any = None,
    body: str | None = None,
    expect: list[int] | None = None,
    timeout: float = TIMEOUT,
) -> dict[str, Any]:
    """Call a URL. Fail unless the status is one of `expect`, or by default any 2xx."""
    run, arguments = run_context.current(), (url, method, headers, json, body, expect, timeout)
    try:
        return await Call(run or self.request.id, *arguments).send()
    except last_values.Unread:
        assert run is not None
    return await Call(await last_success.add_values(run), *arguments).send()


def _about(run: CurrentRun) -> dict[str, str]:
    """Return the headers that describe the run. The name of its task is percent-encoded, because it may be any text."""
    values = placeholders.run_values(run)
    return {
        "Punctual-Task": quote(run.task_name, safe=""),
        "Punctual-Run": values["run"],
        "Punctual-Scheduled-For": values["scheduled_for"],
        "Punctual-Planned-For": values["planned_for"],
        "Punctual-Attempt": values["attempt"],
    }


class _ProgressReader:
    """Takes the pieces of a response, and reports the progress that its lines contain."""

    def __init__(self) -> None:
        self.context = copy_context()  # libcurl calls `read` outside of the run
        self.rest = b""

    def read(self, piece: bytes) -> None:
        *lines, rest = (self.rest + piece).split(b"\n")
        self.rest = rest[:MAX_PROGRESS_LINE]
        for line in lines:
            if line.startswith(b"::progress "):
                self.context.run(print, line.decode(errors="replace").rstrip())


def _result(response: exchange.Response) -> dict[str, Any]:
    """Return the status, and the start of the headers and the body without secrets. Mark the parts that are cut."""
    whole = _decode(response)
    masked = body = secrets.mask_result(whole, MAX_BODY)
    if len(masked) * MAX_JSON_PER_CHARACTER >= MAX_BODY_JSON:
        body = results.start(masked, MAX_BODY_JSON)
    headers = _limit_headers(response.headers)
    result = {"status": response.status, "headers": headers, "body": body}
    if response.is_cut or len(whole) > MAX_BODY or len(body) < len(masked):
        result["body_truncated"] = True
    if len(headers) < len(response.headers):
        result["headers_truncated"] = True
    return result


def _decode(response: exchange.Response) -> str:
    return response.body.decode(_charset(response.headers.get("content-type", "")), errors="replace")


@lru_cache(maxsize=1024)
def _charset(content_type: str) -> str:
    """Return the codec that the header names if it is one for text, otherwise UTF-8 with an optional mark."""
    message = Message()
    message["Content-Type"] = content_type
    try:
        charset = message.get_content_charset("utf-8")
        name = codecs.lookup(CHARSET_ALIASES.get(charset, charset)).name
    except (LookupError, ValueError):
        return "utf-8-sig"
    return name if name != "utf-8" and TEXT_CODECS.match(name) else "utf-8-sig"


def _limit_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers that fit into MAX_HEADERS."""
    characters = len(" ".join([*headers, *headers.values()]))
    if (characters + 1) * MAX_JSON_PER_CHARACTER <= MAX_HEADERS or len(dumps(headers)) <= MAX_HEADERS:
        return dict(headers)
    limited, room = {}, MAX_HEADERS
    for name, value in headers.items():
        room -= len(dumps([name, value]))
        if room >= 0:
            limited[name] = value
    return limited
