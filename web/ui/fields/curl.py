"""Reads a pasted `curl` command into the fields of "Call a URL". It is never executed.

The task sends the request that curl would send. Anything that it would send differently is refused.
"""

import base64
import re
from collections.abc import Sequence
from urllib.parse import quote, quote_plus, unquote_to_bytes

from app import errors
from app.arguments import placeholders, validation
from app.outgoing import safe_http
from web.ui.fields import bodies, calls, curl_options, shell_words
from web.ui.fields.curl_options import READS_FILE, Option
from web.ui.fields.shell_words import Refused

DATA_OPTIONS = ("data", "data-ascii", "data-binary", "data-raw", "data-urlencode", "json")
_COMMAND = re.compile(r"\s*(\$ )?(/usr/bin/)?curl(\.exe)?\s")
"""The start of a command. task-form.js has the same expression."""
_URL = re.compile(r"(?:([A-Za-z][\w+.-]*)://)?(?:([^/?#]*)@)?([^/?#]*)([^?#]*)(?:\?([^#]*))?(?:#.*)?", re.DOTALL)
_GLOB = re.compile(r"\\([\[\]{}])|(\[\]|\[[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*\])|\{([^\[\]{},\\]+)\}|[\[\]{}]")
"""An escaped bracket, brackets that are no range, a list of one item, or any other bracket."""
_ADDED_HEADERS = re.compile(r"user-agent|accept-encoding|idempotency-key|(punctual|webhook)-[\w-]+", re.IGNORECASE)
_SECRET = re.compile(r"\{\{(?:url:|json:)?secret\.\w*(?:\}\})?")


def is_command(text: str) -> bool:
    return _COMMAND.match(text) is not None


def read(command: str) -> dict[str, str]:
    """Return the texts of the fields. Raise Invalid for anything that a task cannot send."""
    try:
        words = shell_words.split(command.replace("\r\n", "\n").lstrip().removeprefix("$ "))
        return _fields(curl_options.parse(words[1:]))
    except Refused as exc:
        raise errors.Invalid(errors={"url": [f"Cannot use this curl command: {exc}."]}) from exc


def _fields(options: Sequence[Option]) -> dict[str, str]:
    last = dict(options)
    body, query = _data(options), [_query_part(text) for text in _values(options, "url-query")]
    if "get" in last and body is not None:
        if query:
            raise Refused("curl ignores --url-query beside -G and data. Use only one of them")
        query = [body]
        body = None
    url, credentials = _url(_address(options), "&".join(query))
    if "user" in last:
        credentials = _credentials(last["user"])
    headers = _headers(options, body, credentials)
    body_format, body_text = bodies.exact_texts(_literal(body or ""), safe_http.sent_headers(headers))
    if body_format is None:
        raise Refused("its body mixes line ends, which this form cannot hold. Create the task with the API")
    return {
        "url": _literal(url),
        "method": _method(last, has_body=body is not None),
        "headers": _literal(calls.header_lines(headers)),
        "body_format": body_format,
        "body": body_text,
    } | _settings(last)


def _values(options: Sequence[Option], wanted: str) -> list[str]:
    return [value for name, value in options if name == wanted]


def _literal(text: str) -> str:
    """Escape text that a run would replace. `{{secret.NAME}}` stays, because it can only be meant as a placeholder."""

    def escape(placeholder: re.Match[str]) -> str:
        if _SECRET.match(placeholder[0]):
            return placeholder[0]
        return "{{" + placeholders.ESCAPE + placeholder[1] + "}}"

    return placeholders.PLACEHOLDER.sub(escape, text)


def _data(options: Sequence[Option]) -> str | None:
    """Return the joined data, or None if there is none. Empty data still makes a POST."""
    pieces: list[str] = []
    for name, text in options:
        if name not in DATA_OPTIONS:
            continue
        if text.startswith("@") and name != "data-raw":
            raise Refused(f"the @ in --{name} {READS_FILE}")
        if pieces and name != "json":
            pieces.append("&")
        pieces.append(_encoded(text) if name == "data-urlencode" else text)
    return "".join(pieces) if pieces else None


def _refuse_secret(text: str, advice: str) -> None:
    """Refuse a placeholder of a secret in a text that is encoded, because no run would replace it."""
    if secret := _SECRET.search(text):
        raise Refused(f"curl would encode {secret[0]} instead of its value. {advice}")


def _encoded(text: str) -> str:
    _refuse_secret(text, "Use --data with {{url:secret.NAME}}")
    if "=" not in text:
        if "@" in text:
            raise Refused(f"an @ without = before it {READS_FILE}")
        return quote_plus(text)
    name, _, value = text.partition("=")
    return f"{name}={quote_plus(value)}" if name else quote_plus(value)


def _query_part(text: str) -> str:
    return text[1:] if text.startswith("+") else _encoded(text)


def _address(options: Sequence[Option]) -> str:
    """Return the only URL, after curl has read its brackets as ranges and lists."""
    addresses = _values(options, "url")
    if not addresses:
        raise Refused("it has no URL. Check that you copied the whole command")
    if len(addresses) > 1:
        raise Refused(
            f"it has {len(addresses)} arguments that are no options, but a task calls one URL."
            " Check its quotes, and that no space follows a backslash"
        )
    return addresses[0] if "globoff" in dict(options) else _GLOB.sub(_unglobbed, addresses[0])


def _unglobbed(glob: re.Match[str]) -> str:
    if glob.lastindex is None:
        raise Refused(
            f"curl reads the {glob[0]} in its URL as a list or range of URLs, but a task calls one."
            " Add --globoff to send it as text"
        )
    return glob[glob.lastindex]


def _url(address: str, more_query: str) -> tuple[str, bytes | None]:
    """Return the URL without its fragment and credentials, and those credentials."""
    parts = _URL.fullmatch(address)
    assert parts is not None  # every part is optional
    scheme, user, host, path, query = parts.groups()
    scheme = (scheme or "http").lower()
    if scheme not in {"http", "https"}:
        raise Refused(f"a task calls only http and https, not {scheme}. Use “Run a command”")
    if more_query:
        separator = "&" if query and not query.endswith("&") else ""
        query = f"{query or ''}{separator}{more_query}"
    # the HTTP client would encode these characters, but curl sends or rejects them
    if found := re.search(r'[\s"<>`{}]', path) or re.search(r'[\s"<>#]', query or ""):
        raise Refused(f"its URL contains {found[0]!r}. Write {quote(found[0])} instead")
    url = f"{scheme}://{host}{path}"
    if query is not None:
        url += f"?{query}"
    if not user:
        return url, None
    return url, unquote_to_bytes(user if ":" in user else f"{user}:")


def _credentials(user: str) -> bytes:
    if ":" not in user:
        raise Refused("curl would ask for the password. Write -u user:password")
    return user.encode()


def _method(last: dict[str, str], *, has_body: bool) -> str:
    method = "POST" if has_body else "GET"
    if "head" in last:
        method = "HEAD"
    method = last.get("request", method)
    if method not in calls.METHODS:
        raise Refused(f"the method {method} is not supported. Write one of {', '.join(calls.METHODS)}")
    if has_body and ("head" in last or method == "HEAD"):
        raise Refused("a HEAD request cannot have a body. Remove the data, or add -G")
    return method


def _headers(options: Sequence[Option], body: str | None, credentials: bytes | None) -> dict[str, str | None]:
    """Return the headers. Those of `-H` replace those that other options imply."""
    given = _given_headers(_values(options, "header"))
    names = {name.lower() for name in given}
    implied = _implied_headers(options, body, credentials)
    merged = given | {name: value for name, value in implied.items() if name.lower() not in names}
    headers = validation.without_length(safe_http.sent_headers(merged), (body or "").encode())
    _check_headers(headers)
    omitted = [name for name, value in merged.items() if value is None and _ADDED_HEADERS.fullmatch(name)]
    return {**headers, **dict.fromkeys(omitted)}


def _given_headers(lines: Sequence[str]) -> dict[str, str | None]:
    """Parse the values of `-H`. `Name:` removes a header, which gives None, and `Name;` sends an empty one."""
    headers: dict[str, str | None] = {}
    seen: set[str] = set()
    for line in filter(None, lines):
        if line.startswith("@"):
            raise Refused(f"the @ in --header {READS_FILE}")
        name, colon, text = line.partition(":")
        value = text.strip(" \t") or None
        if not colon:
            if not line.endswith(";"):
                raise Refused("a header has no colon. Write it as 'Name: value'")
            name, value = line.removesuffix(";"), ""
        if name.lower() in seen:
            raise Refused(f"it has the header {name} twice, but a task sends each once. Join the values with a comma")
        seen.add(name.lower())
        headers[name] = value
    return headers


def _implied_headers(options: Sequence[Option], body: str | None, credentials: bytes | None) -> dict[str, str | None]:
    last = dict(options)
    headers: dict[str, str | None] = {}
    if "user-agent" in last:
        headers["User-Agent"] = last["user-agent"].strip(" \t") or None
    if "referer" in last:
        headers["Referer"] = last["referer"].partition(";auto")[0].strip(" \t") or None
    if "cookie" in last:
        headers["Cookie"] = _cookies(_values(options, "cookie"))
    if "oauth2-bearer" in last:
        headers["Authorization"] = f"Bearer {last['oauth2-bearer']}"
    elif credentials is not None:
        _refuse_secret(
            credentials.decode(errors="replace"),
            "Store user:password in Base64 as the secret, and write -H 'Authorization: Basic {{secret.NAME}}'",
        )
        headers["Authorization"] = f"Basic {base64.b64encode(credentials).decode()}"
    if "range" in last:
        headers["Range"] = _range(last["range"], body)
    if "compressed" in last:
        headers["Accept-Encoding"] = "deflate, gzip"  # the encodings that a run can read
    if "json" in last:
        headers["Content-Type"] = headers["Accept"] = "application/json"
    elif body is not None:
        headers["Content-Type"] = "application/x-www-form-urlencoded"
    return headers


def _cookies(cookies: Sequence[str]) -> str:
    if not all("=" in cookie and not cookie.startswith("@") for cookie in cookies):
        raise Refused(f"--cookie without name=value {READS_FILE}")
    return ";".join(cookies).strip(" \t")


def _range(text: str, body: str | None) -> str:
    if body is not None or "-" not in text:
        raise Refused("--range needs a range such as 0-99, and a request without a body")
    return f"bytes={text}"


def _check_headers(headers: dict[str, str]) -> None:
    for name, value in headers.items():
        if name.lower() == "content-length":
            raise Refused("its Content-Length is not the length of its body. Remove that header")
        if name.lower() in safe_http.FRAMING_HEADERS or validation.RESERVED_HEADERS.fullmatch(name):
            raise Refused(f"only Punctual may set the header {name}. Remove it")
        if not safe_http.TOKEN_PATTERN.fullmatch(name):
            raise Refused(f"{name!r:.50} is not the name of a header. Write it as 'Name: value'")
        if safe_http.CONTROL_CHARACTERS.search(value) or value != "".join(value.splitlines()).strip():
            raise Refused(f"the header {name} contains a line break or another invisible character. Remove that")


def _settings(last: dict[str, str]) -> dict[str, str]:
    """Return the fields for the time limit and the retries."""
    for name, pattern in (
        ("max-time", r"[0-9]{0,9}\.?[0-9]{1,9}"),
        ("retry", "[0-9]{1,9}"),
        ("retry-delay", "[0-9]{1,9}"),
    ):
        if name in last and not re.fullmatch(pattern, last[name]):
            raise Refused(f"the option --{name} needs a number, such as 10")
    fields = {}
    if "max-time" in last:
        is_unlimited = not float(last["max-time"])
        fields["timeout"] = str(validation.MAX_TIMEOUT) if is_unlimited else last["max-time"]
    if "retry" in last:
        fields["max_attempts"] = str(int(last["retry"]) + 1)
    if int(last.get("retry-delay", 0)):
        fields["backoff"] = fields["backoff_max"] = last["retry-delay"]
    return fields
