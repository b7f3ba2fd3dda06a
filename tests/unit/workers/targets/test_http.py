"""Which URLs and addresses `http.request` may call, and how it signs requests. These tests open no connection."""

import asyncio
import base64
import itertools
import string

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from app import clock
from app.outgoing import exchange, retry_after, route, safe_http
from app.outgoing.safe_http import AddressRefused, UrlRefused, check_address, parse
from workers.targets import http

PRIVATE = [
    "0.0.0.0",
    "0.1.2.3",
    "10.0.0.1",
    "100.64.0.1",
    "100.100.100.200",
    "100.127.255.255",
    "127.0.0.1",
    "127.8.8.8",
    "168.63.129.16",
    "169.254.169.254",
    "169.254.170.2",
    "172.16.0.1",
    "172.31.255.255",
    "192.0.0.1",
    "192.0.0.192",
    "192.0.2.1",
    "192.88.99.1",
    "192.168.1.1",
    "198.18.0.1",
    "198.51.100.1",
    "203.0.113.1",
    "224.0.0.1",
    "239.255.255.250",
    "240.0.0.1",
    "255.255.255.255",
    "::",
    "::1",
    "::7f00:1",
    "::ffff:127.0.0.1",
    "::ffff:10.0.0.1",
    "::ffff:8.8.8.8",
    "::ffff:0:7f00:1",
    "64:ff9b::7f00:1",
    "64:ff9b:1::a00:1",
    "100::1",
    "2001::1",
    "2001:0:7f00:1::",
    "2001:db8::1",
    "2002:7f00:1::",
    "2002:a00:1::1",
    "3fff::1",
    "4000::1",
    "5f00::1",
    "fc00::1",
    "fd00:ec2::254",
    "fd20:ce::254",
    "fe80::1",
    "fe80::1%eth0",
    "fe80::1%1",
    "fec0::1",
    "ff02::1",
    "ff0e::1",
]


@pytest.mark.parametrize("address", PRIVATE)
def test_a_private_address_is_refused(address):
    with pytest.raises(AddressRefused):
        check_address(address)


@pytest.mark.parametrize(
    "address", ["1.1.1.1", "93.184.216.34", "172.32.0.1", "100.128.0.1", "2606:4700:4700::1111", "2a00:1450::1"]
)
def test_a_public_address_is_allowed(address):
    check_address(address)


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("ftp://example.com/", "must begin with http"),
        ("file:///etc/passwd", "must begin with http"),
        ("gopher://example.com:70/_x", "must begin with http"),
        ("unix:///run/docker.sock", "must begin with http"),
        ("http+unix://%2Frun%2Fdocker.sock/", "must begin with http"),
        ("javascript:alert(1)", "must begin with http"),
        ("//example.com/", "must begin with http"),
        ("example.com", "must begin with http"),
        ("", "must begin with http"),
        ("http:///path", "must have a host"),
        ("http://example.com:0/", "port must be from 1"),
        ("http://user:word@example.com/", "must not contain credentials"),
        ("http://example.com@127.0.0.1/", "must not contain credentials"),
        ("http://127.0.0.1\\@example.com/", "cannot be read|must not contain"),
        ("http://example.com:99999/", "port must be from 1"),
        ("http://example.com:-1/", "port must be from 1"),
        ("http://example.com/\r\nX-Mine: 1", "cannot be read"),
        ("http://exa\0mple.com/", "cannot be read"),
        ("http://[::1/", "cannot be read"),
        ("http://[fe80::1%25eth0]/", "without %"),
        ("http://%31%32%37.0.0.1/", "without %"),
        ("http:127.0.0.1/", "must have a host"),
        ("http:/\\127.0.0.1/", "must have a host"),
        ("http://0177.0.0.1/", "cannot be read"),
        ("http://\u2488.example/", "cannot be read"),
        (5, "cannot be read"),
    ],
)
def test_a_refused_url_causes_an_error_with_the_reason(url, message):
    with pytest.raises(UrlRefused, match=message):
        parse(url)


SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
SECOND_SECRET = "whsec_" + base64.b64encode(b"x" * 32).decode()


def key(secret):
    return base64.b64decode(secret.removeprefix("whsec_"))


@pytest.mark.parametrize("content", [b'{"test": 2432232314}', "é\n".encode(), b""])
def test_signatures_equal_those_of_the_official_library(content):
    now = clock.now().replace(microsecond=0)
    headers = safe_http.sign((key(SECRET),), "msg_p5jXN8AQM9LWM0D4loKWxJek", int(now.timestamp()), content)
    assert headers["webhook-signature"] == Webhook(SECRET).sign("msg_p5jXN8AQM9LWM0D4loKWxJek", now, content.decode())


def test_while_a_secret_is_replaced_receivers_can_verify_with_either_one():
    headers = safe_http.sign((key(SECRET), key(SECOND_SECRET)), "run", int(clock.now().timestamp()), b"{}")
    for secret in (SECRET, SECOND_SECRET):
        assert Webhook(secret).verify(b"{}", headers) == {}
    with pytest.raises(WebhookVerificationError):
        Webhook("whsec_" + base64.b64encode(b"y" * 32).decode()).verify(b"{}", headers)
    with pytest.raises(WebhookVerificationError):
        Webhook(SECRET).verify(b"[]", headers)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"url": 5}, "must be a string"),
        ({"method": None}, "must be a string"),
        ({"body": {"a": 1}}, "use json for an object"),
        ({"body": "x", "json": 1}, "not both"),
        ({"expect": 200}, "array of statuses"),
        ({"expect": ["200"]}, "array of statuses"),
        ({"timeout": 0}, "above 0"),
        ({"timeout": -1}, "above 0"),
        ({"timeout": "5"}, "above 0"),
        ({"timeout": True}, "above 0"),
        ({"timeout": 1e300}, "at most 86400"),
        ({"headers": ["X-Mine"]}, "object of strings"),
        ({"headers": {"X-Mine": 1}}, "object of strings"),
        ({"headers": {"idempotency-KEY": "x"}}, "must not contain idempotency-KEY"),
        ({"headers": {"Webhook-Id": "x", "webhook-timestamp": "1"}}, "must not contain Webhook-Id, webhook-timestamp"),
        ({"headers": {"webhook-signature": "v1,x"}}, "must not contain webhook-signature"),
    ],
)
def test_invalid_arguments_cause_an_error_with_the_reason(arguments, message):
    with pytest.raises((ValueError, TypeError), match=message):
        asyncio.run(http.request.run(**{"url": "http://example.com/"} | arguments))


@pytest.mark.parametrize(
    ("status", "header", "pause"),
    [
        (429, "30", 30),
        (503, "Fri, 01 Jan 2100 00:00:00 GMT", 3600),
        (429, "Fri Jan  1 00:00:00 2100", 3600),
        (429, "0", 1),
        (429, "2.0", 2),
        (503, "2.001", 3),
        (429, "9" * 400 + ".5", 3600),
        (429, "nan", None),
        (429, "soon", None),
        (429, "Fri, 01 Jan 2100 00:00:00 +99999999999999999999", None),
        (429, None, None),
        (500, "30", None),
    ],
)
def test_a_busy_receiver_is_not_called_again_for_as_long_as_it_asks(status, header, pause):
    response = exchange.Response(status=status, headers={"retry-after": header} if header else {}, body=b"")
    assert retry_after.seconds(response) == pause


def test_progress_that_arrives_in_parts_is_reported_in_whole_lines(capsys):
    read_progress = http._ProgressReader().read
    for piece in (b"::progress 0.1", b"5 page 3\r\nother\n::prog", b"ress 0.5 ", b"page 10\n", b"::progress 0.9"):
        read_progress(piece)
    assert capsys.readouterr().out == "::progress 0.15 page 3\n::progress 0.5 page 10\n"


@pytest.mark.parametrize(
    "origin", ["http://a.example", "https://A.example:443", "http://a.example:81", "http://a:0", "http://1.2.3.400"]
)
def test_the_shortcut_for_plain_urls_agrees_with_the_parser(origin):
    def read(convert, url):
        try:
            return route.destination(convert(url))
        except UrlRefused as exc:
            return str(exc)

    starts, ends = ["", "/", "//", "/a/.", "/a?", "/%4"], ["", "/b", "@b.example"]
    for parts in itertools.product([origin], starts, ["", "ü", *string.printable], ends):
        assert read(str, "".join(parts)) == read(parse, "".join(parts))
