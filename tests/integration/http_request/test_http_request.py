"""Requests that `http.request` sends, and the responses that it accepts."""

import base64
import gzip
import json
import socket
import time
import tracemalloc
import zlib
from concurrent.futures import ThreadPoolExecutor

import brotli
import pytest
from http_calls import call, two_calls
from standardwebhooks import Webhook, WebhookVerificationError
from support.timing import own_time

from app.outgoing import compression, exchange, handle, route
from app.outgoing.exchange import RequestFailed
from punctual.exceptions import ReceiverBusy
from workers.attempt import outcomes
from workers.targets import http
from workers.targets.http import UnexpectedStatus

pytestmark = pytest.mark.usefixtures("migrated")
OLD_SECRET = "whsec_" + base64.b64encode(bytes(24)).decode()
SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()


def test_a_request_is_not_repeated_automatically_if_a_pooled_connection_closes(keeping):
    """libcurl would repeat it."""
    port, requests = keeping
    with pytest.raises(exchange.Unanswered):
        two_calls(f"http://127.0.0.1:{port}/", second_may_be_private=True)
    assert len([request for request in requests if request]) == 2


def test_an_unexpected_status_fails_the_run(allowed, server, url):
    server.answers["/busy"] = b"HTTP/1.0 503 Busy\r\n\r\nlater"
    with pytest.raises(UnexpectedStatus, match="answered 503: later"):
        call(f"{url}/busy")
    assert call(f"{url}/busy", expect=[503])["status"] == 503


def test_the_error_of_a_busy_receiver_stores_the_response(allowed, server, url):
    server.answers["/busy"] = b"HTTP/1.0 429 Busy\r\nRetry-After: 5\r\n\r\nlater"
    with pytest.raises(ReceiverBusy) as caught:
        call(f"{url}/busy")
    assert outcomes.describe(caught.value)["response"]["status"] == 429


def test_a_redirect_is_not_followed_and_the_error_says_so(allowed, server, url):
    server.answers["/moved"] = b"HTTP/1.0 302 Found\r\nLocation: /elsewhere\r\n\r\n"
    with pytest.raises(UnexpectedStatus, match="answered 302 to /elsewhere, which is not followed"):
        call(f"{url}/moved")
    assert [path for path, *_ in server.seen] == ["/moved"]


def test_only_the_beginning_of_a_large_body_is_stored(allowed, server, url):
    server.answers["/large"] = b"HTTP/1.0 200 OK\r\n\r\n" + b"x" * 3 * handle.MAX_BODY
    assert len(call(f"{url}/large")["body"]) == http.MAX_BODY


@pytest.mark.parametrize("filling", ["é", "\N{GRINNING FACE}", "\x01"])
def test_a_body_that_is_longer_as_json_is_truncated_without_breaking_the_result(allowed, server, url, filling):
    server.answers["/large"] = b"HTTP/1.0 200 OK\r\n\r\n" + filling.encode() * 50_000
    result = call(f"{url}/large")
    assert result["status"] == 200
    assert len(json.dumps(result)) < 64 * 1024
    assert set(result["body"]) == {filling}


def test_long_headers_do_not_exceed_the_size_of_a_result(allowed, server, url):
    many = b"".join(b"X-%d: %s\r\n" % (n, b"y" * 100) for n in range(400))
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nX-First: 1\r\n" + many + b"\r\n"
    headers = call(f"{url}/")["headers"]
    assert headers["x-first"] == "1"
    assert len(json.dumps(headers)) <= http.MAX_HEADERS + 2


@pytest.mark.parametrize(
    "part",
    [b"x", b"X-Mine: 1\r\n", b"1\r\nx\r\n", b"HTTP/1.1 100 Continue\r\n\r\n"],
    ids=["body", "headers", "chunks", "interim answers"],
)
def test_a_server_that_answers_slowly_cannot_exceed_the_timeout(allowed, server, url, part):
    start = {b"x": b"HTTP/1.0 200 OK\r\n\r\n", b"X-Mine: 1\r\n": b"HTTP/1.0 200 OK\r\n"}.get(part, b"")
    if part.startswith(b"1"):
        start = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"

    def drip():
        yield start
        for _ in range(200):
            time.sleep(0.05)
            yield part

    server.answers["/drip"] = drip()
    started_at, own_start = time.monotonic(), own_time()
    with pytest.raises(TimeoutError, match=r"did not end within 0\.5 s"):
        call(f"{url}/drip", timeout=0.5)
    assert time.monotonic() - started_at > 0.4
    assert own_time() - own_start < 5


def test_a_server_that_reads_the_request_slowly_cannot_exceed_the_timeout(allowed):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        started_at = own_time()
        with pytest.raises(TimeoutError, match=r"did not end within 0\.5 s"):
            call(f"http://127.0.0.1:{silent.getsockname()[1]}/", method="POST", body="x" * 30_000_000, timeout=0.5)
        assert own_time() - started_at < 5


def test_a_connection_that_ends_without_a_response_names_the_request(allowed):
    def hang_up():
        connection, _ = server.accept()
        connection.close()

    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        url = f"http://127.0.0.1:{server.getsockname()[1]}/orders"
        pool.submit(hang_up)
        with pytest.raises(RequestFailed, match=rf"\(POST {url}\)"):
            call(url, method="POST")


PACKERS = {
    b"gzip": gzip.compress,
    b"deflate": zlib.compress,
    b"br": lambda body: brotli.compress(body, quality=1),
    b"zstd": compression.zstd.compress,
}


@pytest.mark.parametrize("name", PACKERS)
def test_a_compressed_body_is_readable(allowed, server, url, name):
    body = PACKERS[name]("héllo".encode())
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: " + name + b"\r\n\r\n" + body
    assert call(f"{url}/")["body"] == "héllo"


@pytest.mark.parametrize("name", [b"gzip", b"zstd"])
def test_a_body_of_several_compressed_parts_is_read_whole(allowed, server, url, name):
    body = PACKERS[name](b"one, ") + PACKERS[name](b"two")
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: " + name + b"\r\n\r\n" + body
    assert call(f"{url}/")["body"] == "one, two"


@pytest.mark.parametrize("name", PACKERS)
def test_a_compressed_body_that_ends_early_is_marked(allowed, server, url, name):
    body = PACKERS[name](str(list(range(2000))).encode())
    for sent, is_cut in ((body, False), (body + b"\n", False), (body[: len(body) // 2], True)):
        server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: " + name + b"\r\n\r\n" + sent
        assert call(f"{url}/").get("body_truncated", False) == is_cut


@pytest.mark.parametrize("name", [b"gzip", b"zstd"])
def test_a_body_whose_later_parts_are_not_read_is_marked(allowed, server, url, name):
    part = PACKERS[name](b"a")
    for sent in (part * 16_000, part + part[:-2]):
        server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: " + name + b"\r\n\r\n" + sent
        assert call(f"{url}/")["body_truncated"]


@pytest.mark.parametrize(("charset", "body"), [(b"", "é"), (b"; charset=UTF-8", "é"), (b"; charset=latin-1", "ï»¿Ã©")])
def test_the_header_chooses_the_codec_and_utf_8_may_have_a_mark(allowed, server, url, charset, body):
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain%s\r\n\r\n%s" % (
        charset,
        "é".encode("utf-8-sig"),
    )
    assert call(f"{url}/")["body"] == body


@pytest.mark.parametrize(
    ("body", "is_cut"),
    [("x" * 16_384, False), ("x" * 16_385, True), ("語" * 9_000, True)],
    ids=["whole", "long", "wide"],
)
def test_a_body_that_is_cut_is_marked(allowed, server, url, body, is_cut):
    server.answers["/"] = b"HTTP/1.0 200 OK\r\n\r\n" + body.encode()
    result = call(f"{url}/")
    assert (result.get("body_truncated", False), result["body"] != body) == (is_cut, is_cut)


@pytest.mark.parametrize("name", PACKERS)
def test_a_decompression_bomb_does_not_fill_the_memory(allowed, server, url, name):
    bomb = PACKERS[name](bytes(200 * 1024 * 1024))
    server.answers["/bomb"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: " + name + b"\r\n\r\n" + bomb
    tracemalloc.start()
    try:
        result = call(f"{url}/bomb")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert set(result["body"]) == {"\0"}
    assert peak < 16 * 1024 * 1024


def test_a_body_that_is_compressed_twice_is_not_decompressed_completely(allowed, server, url):
    bomb = gzip.compress(gzip.compress(bytes(50 * 1024 * 1024)))
    server.answers["/bomb"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: gzip, gzip\r\n\r\n" + bomb
    assert len(call(f"{url}/bomb")["body"]) <= len(bomb)


def test_a_compressed_body_is_decompressed_although_it_was_not_requested(allowed, server, url):
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: gzip\r\n\r\n" + gzip.compress("héllo".encode())
    assert call(f"{url}/")["body"] == "héllo"
    assert server.seen[0][1]["Accept-Encoding"] == "identity"


@pytest.mark.parametrize(("name", "body"), [(b"gzip", b"plain"), (b"deflate", zlib.compress(b"plain")[2:-4])])
def test_the_status_decides_if_a_body_has_a_wrong_content_encoding(allowed, server, url, name, body):
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Encoding: " + name + b"\r\n\r\n" + body
    assert call(f"{url}/")["body"] == "plain"


def test_a_job_that_prints_much_reaches_its_end(allowed, server, url):
    steps = []

    def job():
        yield b"HTTP/1.0 200 OK\r\n\r\n"
        for step in range(60):
            yield b"x" * 500_000
            steps.append(step)

    server.answers["/"] = job()
    assert call(f"{url}/")["status"] == 200
    assert len(steps) == 60


@pytest.mark.parametrize(
    ("charset", "codec", "text"),
    [
        (b"Windows-31J", "cp932", "①日"),
        (b"MS932", "cp932", "日"),
        (b"TIS-620", "cp874", "ไทย"),
        (b"windows-874", "cp874", "ไทย"),
    ],
)
def test_japanese_and_thai_bodies_are_decoded(allowed, server, url, charset, codec, text):
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain; charset=%s\r\n\r\n%s" % (
        charset,
        text.encode(codec),
    )
    assert call(f"{url}/")["body"] == text


@pytest.mark.parametrize(
    ("charset", "body"),
    [
        ("iso-8859-1", "é"),
        ("windows-1252", "é"),
        ("utf-16", "é"),
        ("no-such", "\ufffd"),
        ("punycode", "\ufffd"),
        ("hex", "\ufffd"),
    ],
)
def test_a_body_is_decoded_with_its_charset_if_that_is_valid(allowed, server, url, charset, body):
    sent = "é".encode("utf-16" if charset == "utf-16" else "latin-1")
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Type: text/plain; charset=%s\r\n\r\n" % charset.encode() + sent
    assert call(f"{url}/")["body"] == body


def test_headers_and_a_json_body_are_sent(allowed, server, url):
    call(url, method="POST", headers={"X-Mine": "1", "user-agent": "mine"}, json={"a": "é"})
    [(_, headers, body)] = server.seen
    assert headers["Idempotency-Key"] == "the-run"
    assert (headers["X-Mine"], headers["User-Agent"], headers["Content-Type"]) == ("1", "mine", "application/json")
    assert body == '{"a":"é"}'.encode()
    assert not [name for name in headers if name.startswith("webhook-")]


def test_a_post_without_a_body_has_the_content_length_0(allowed, server, url):
    call(url, method="POST")
    [(_, headers, body)] = server.seen
    assert (headers.get("Content-Length"), headers.get("Content-Type"), body) == ("0", None, b"")


@pytest.mark.parametrize("header", [{"X": "1\r\nY: 2"}, {"X\r\nY": "1"}, {"X": "1\nY: 2"}, {"X": "\0"}])
def test_a_header_value_cannot_add_another_header(allowed, server, url, header):
    with pytest.raises(ValueError, match=r"is not a header name|contains a line break"):
        call(url, headers=header)
    assert server.seen == []


@pytest.mark.parametrize("method", ["GET / HTTP/1.1\r\nX: 1\r\n\r\nGET", "GE T", ""])
def test_a_method_cannot_add_another_request(allowed, server, url, method):
    with pytest.raises(ValueError, match="is not an HTTP method"):
        call(url, method=method)
    assert server.seen == []


@pytest.mark.parametrize("arguments", [{"json": {"a": [1, "é"]}}, {"json": False}, {"body": '{"a": 1}'}])
def test_the_official_library_verifies_the_signature(allowed, configure, server, url, arguments):
    configure(PUNCTUAL_WEBHOOK_SECRET=SECRET)
    for _ in range(2):
        call(url, method="POST", **arguments)
    (_, first, body), (_, second, _) = server.seen
    assert Webhook(SECRET).verify(body, first) == (
        json.loads(arguments["body"]) if "body" in arguments else arguments["json"]
    )
    assert first["webhook-id"] == second["webhook-id"] == first["Idempotency-Key"] == "the-run"
    with pytest.raises(WebhookVerificationError):
        Webhook(SECRET).verify(body + b" ", first)


def test_a_request_without_a_body_is_signed_too_with_both_secrets_of_a_rotation(allowed, configure, server, url):
    configure(PUNCTUAL_WEBHOOK_SECRET=f"{SECRET},{OLD_SECRET}")
    call(url)
    [(_, headers, body)] = server.seen
    assert body == b""
    for secret in (SECRET, OLD_SECRET):
        Webhook(secret).verify(body, headers, json_parse=False)


def test_with_tls_the_certificate_must_be_trusted_and_match_the_host(allowed, server, resolver, tls, monkeypatch):
    resolver[0].update({"name.example": [["127.0.0.1"]], "other.example": [["127.0.0.1"]]})
    port = server.server_address[1]
    with pytest.raises(RequestFailed, match="self-signed"):
        call(f"https://name.example:{port}/")
    monkeypatch.setattr(route, "authorities", lambda: (str(tls), None))
    server.answers["/"] = b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nxxxxx"
    assert call(f"https://name.example:{port}/")["body"] == "xxxxx"
    with pytest.raises(RequestFailed, match=r"does not match|no alternative certificate"):
        call(f"https://other.example:{port}/")
    assert len(server.seen) == 1


def test_a_tls_handshake_that_does_not_end_is_stopped_at_the_timeout(allowed):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        started_at = own_time()
        with pytest.raises(TimeoutError, match=r"did not end within 0\.3 s"):
            call(f"https://127.0.0.1:{silent.getsockname()[1]}/", timeout=0.3)
        assert own_time() - started_at < 5
