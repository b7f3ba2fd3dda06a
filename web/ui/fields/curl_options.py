"""The options of curl: which ones a task can follow, which change nothing in the request, and which are refused."""

from collections.abc import Iterator, Sequence

from web.ui.fields.shell_words import Refused

Option = tuple[str, str]
"""The long name of an option without dashes, and its value."""

SHORT = {
    "#": "progress-bar", "A": "user-agent", "b": "cookie", "c": "cookie-jar", "D": "dump-header", "d": "data",
    "E": "cert", "e": "referer", "F": "form", "f": "fail", "G": "get", "g": "globoff", "H": "header", "I": "head",
    "i": "include", "J": "remote-header-name", "K": "config", "k": "insecure", "L": "location", "m": "max-time",
    "N": "no-buffer", "n": "netrc", "O": "remote-name", "o": "output", "q": "disable", "r": "range",
    "S": "show-error", "s": "silent", "T": "upload-file", "u": "user", "v": "verbose", "w": "write-out",
    "X": "request", "x": "proxy",
}  # fmt: skip

WITH_VALUE = {
    "cookie", "data", "data-ascii", "data-binary", "data-raw", "data-urlencode", "header", "json", "max-time",
    "oauth2-bearer", "range", "referer", "request", "retry", "retry-delay", "url", "url-query", "user", "user-agent",
}  # fmt: skip
FLAGS = {"compressed", "get", "globoff", "head"}

IGNORED_WITH_VALUE = {
    "connect-timeout", "cookie-jar", "dump-header", "max-redirs", "output", "output-dir", "retry-max-time", "stderr",
    "trace", "trace-ascii", "write-out",
}  # fmt: skip
# a run that meets a redirect fails and names the new address, so `--location` cannot be lost unnoticed
IGNORED_FLAGS = {
    "basic", "create-dirs", "disable", "fail", "fail-early", "fail-with-body", "http1.1", "include", "location",
    "location-trusted", "no-buffer", "no-keepalive", "no-progress-meter", "progress-bar", "remote-header-name",
    "remote-name", "retry-all-errors", "retry-connrefused", "show-error", "show-headers", "silent", "tlsv1.2",
    "verbose",
}  # fmt: skip

READS_FILE = "reads a file, which a task cannot do. Put its content into the command"
_MULTIPART = "sends a multipart form, which a task cannot build. Use --data if the receiver accepts that"
_AUTHORITY = "changes which certificates are trusted. Remove it, and give the workers SSL_CERT_FILE if necessary"
REASONS = {
    "cacert": _AUTHORITY,
    "cert": "sends a client certificate, which a task cannot do. Use “Run a command”",
    "config": READS_FILE,
    "form": _MULTIPART,
    "form-string": _MULTIPART,
    "insecure": _AUTHORITY,
    "netrc": READS_FILE,
    "proxy": "selects a proxy. Remove it, and give the workers PUNCTUAL_HTTP_PROXY",
    "upload-file": READS_FILE,
}
NO_EQUIVALENT = "has no equivalent in a task. Remove it, or use “Run a command”"


def parse(arguments: Sequence[str]) -> list[Option]:
    """Return the options that matter, in their order. An address counts as `--url`. May raise Refused."""
    options: list[Option] = []
    words = iter(arguments)
    for word in words:
        if word == "--":
            options += [("url", address) for address in words]
        elif word.startswith("--"):
            name, equals, value = word[2:].partition("=")
            options.append(_option(f"--{name}", name, iter([value]) if equals else words))
        elif word.startswith("-") and word != "-":
            options += _short_options(word, words)
        else:
            options.append(("url", word))
    return [(name, value) for name, value in options if name in WITH_VALUE or name in FLAGS]


def _short_options(word: str, words: Iterator[str]) -> Iterator[Option]:
    """Yield the options of a word such as `-fsSm10`. The first one that takes a value gets the rest of the word."""
    for position, letter in enumerate(word[1:], 2):
        name = SHORT.get(letter, "")
        rest = word[position:] if _takes_value(name) else ""
        yield _option(f"-{letter}", name, iter([rest]) if rest else words)
        if _takes_value(name):
            return


def _takes_value(name: str) -> bool:
    return name in WITH_VALUE or name in IGNORED_WITH_VALUE


def _option(typed: str, name: str, values: Iterator[str]) -> Option:
    if name in FLAGS or name in IGNORED_FLAGS:
        return name, ""
    if not _takes_value(name):
        raise Refused(f"the option {typed} {REASONS.get(name, NO_EQUIVALENT)}")
    value = next(values, None)
    if value is None:
        raise Refused(f"the option {typed} has no value. Check that you copied the whole command")
    return name, value
