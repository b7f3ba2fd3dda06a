"""Pasted `curl` commands."""

import pytest

from app import errors
from web.ui.fields import curl


@pytest.mark.parametrize(
    ("options", "fields"),
    [
        ("-fsSL -m 9", {"method": "GET", "timeout": "9"}),
        ("-d a=1 --data-urlencode 'b=x+y'", {"method": "POST", "body": "a=1&b=x%2By", "body_format": "text"}),
        ("-d '$a'", {"body": "$a"}),
        ("-G -d a=1", {"method": "GET", "url": "https://shop.example/?a=1"}),
        ("-A '' -H Idempotency-Key:", {"headers": "-Idempotency-Key\n-User-Agent"}),
        ("-u a:b -A me", {"headers": "User-Agent: me\nAuthorization: Basic YTpi"}),
        ("-fsS --retry 5 --retry-delay 2", {"max_attempts": "6", "backoff": "2", "backoff_max": "2"}),
        ("--url-query 'a=b c' --url-query +d", {"url": "https://shop.example/?a=b+c&d"}),
        ("-r 0-9", {"headers": "Range: bytes=0-9"}),
        (r"-d $'\u0021\101\t\'\q'", {"body": "!A\t'\\q"}),
        ("-d '{{task}} {{secret.A}}'", {"body": "{{literal:task}} {{secret.A}}"}),
        ("--json '{\"a\":1}'", {"body_format": "json"}),
        ('--json \'{"b":1,"a":2}\'', {"body_format": "text"}),
    ],
)
def test_options_become_fields(options, fields):
    assert fields.items() <= curl.read(f"curl {options} https://shop.example/").items()


def test_a_command_for_cmd_is_read():
    command = r"""curl ^"https://shop.example/?a=1^&b=^%^C3^%^A9^" ^
  -H "X-Name: a ""b"" ^c" ^
  --data-raw ^"^{^\^"a^\^":^\^"it's^\^"^}^

^"
"""
    fields = curl.read(command.replace("\n", "\r\n"))
    assert fields["url"] == "https://shop.example/?a=1&b=%C3%A9"
    assert fields["headers"].startswith('X-Name: a "b" ^c\n')
    assert fields["body"] == """{"a":"it's"}\n"""


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("-d @file", "reads a file"),
        ("--data-urlencode name@file", "reads a file"),
        ("-b cookies.txt", "reads a file"),
        ("-F a=b", "-F sends a multipart form"),
        ("-sk", "-k changes which certificates"),
        ("--resolve a:1:b", "--resolve has no equivalent"),
        ('-H "Key: $TOKEN"', "value of $TOKEN"),
        ("-d $(date)", "value of $"),
        ("-H 'open", "quote is not closed"),
        ("-d a=1&b=2", "interprets the &"),
        ('-d {"a":1,"b":2}', "several arguments of its braces"),
        ("-s\n", "several lines"),
        ("https://other.example/", "one URL"),
        ("-u name", "ask for the password"),
        ("-u 'name:{{secret.A}}'", "would encode {{secret.A}}"),
        ("--data-urlencode 'key={{secret.A}}'", "would encode {{secret.A}}"),
        ("-X post", "method post"),
        ("-I -d a", "HEAD request cannot have a body"),
        ("-H 'A: 1' -H 'a: 2'", "header a twice"),
        ("-H 'Content-Length: 2' -d a", "Content-Length is not the length"),
        ("-H 'Idempotency-Key: 1'", "only Punctual may set"),
        (r"-d $'a\r\nb\n'", "mixes line ends"),
        (r"-d $'\xff'", "not UTF-8"),
        (r"-d $'a\0'", "null byte"),
        (r'-d "^{^\^"a^\^":1^}"', "Copy the command for bash"),
        ('-H ^"Key: %TOKEN%^"', "value of %TOKEN%"),
        ("`\n", "PowerShell"),
        ("--retry many", "--retry needs a number"),
    ],
)
def test_what_a_task_cannot_do_is_refused_with_its_cause(options, cause):
    with pytest.raises(errors.Invalid) as caught:
        curl.read(f"curl {options} https://shop.example/")
    assert cause in caught.value.errors["url"][0]


@pytest.mark.parametrize(("path", "advice"), [("[1-3]", "--globoff"), ("{a,b}", "--globoff"), ("?a=b c", "Write %20")])
def test_a_url_that_curl_reads_differently_is_refused(path, advice):
    with pytest.raises(errors.Invalid) as caught:
        curl.read(f"curl 'https://shop.example/{path}'")
    assert advice in caught.value.errors["url"][0]
