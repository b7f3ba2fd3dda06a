"""A pasted command, saved with the form and run by `http.request`, sends the request that bash and curl send."""

import html
import os
import random
import re
import shlex
import shutil
import subprocess
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from http_calls import call
from support.browsing import form_values_of, token
from support.stores import need

import punctual
from app import db
from app.models import Target, Task

COMMANDS = 400 if os.environ.get("DRILL") else 50

OWN_HEADERS = re.compile(
    r"user-agent: (curl/.*|Punctual)|accept: \*/\*|accept-encoding: identity|content-length: 0|idempotency-key: .*"
    r"|punctual-.*"
)
"""Headers by which the two clients identify themselves, and those that mean the same as none."""

TEXTS = [
    "", "a=1&b=2", " spaced ", "it's \"so\"!", "$HOME `id` \\n \\", "é😀\u2028\x0c", "one\ntwo\n", "\nfirst",
    '{"b": 1,  "a": [1.0, 1e3]}', '{"b":1,"a":2}', '{"a":1,"bb":"é"}', '{"a":1}\n{"a":2}\n', "[1.50]", "null",
    "{{task}}", "a\r\nb\r\n", "</textarea>&amp;", "a^ #b", "\t",
]  # fmt: skip
PATHS = [
    "", "/", "/a/../b/./c", "/a%2Fb?x=%c3%A9", "/t?ids[]=1", r"/t?ids\[0\]=1", r"/t?q=\{a\}", "/{one}", "/t?a=1&b=2#c",
    "/t?", "/t?a=1&", "/a;b,c=d/~e!$'(f)*+@:", "//a|b^c?d=|^`",
]  # fmt: skip
OPTIONS = [
    ["-fsSL"], ["-sq"], ["-sm9"], ["--retry", "2"], ["-o", "/dev/null"], ["-w", "%{http_code}"],
    ["-u", "ü:p:w"], ["-A", "me/1"], ["--user-agent", "last"], ["-e", "http://a.example/;auto"], ["-b", "a=1; b=2"],
    ["-H", "X-Empty;"], ["-H", "Accept:"], ["-H", "accept: text/html"], ["-H", "X-Text:  a: é 'b' "], ["-HCookie: c=3"],
    ["-H", "Authorization: Bearer t"], ["--oauth2-bearer", "t"], ["--compressed"], ["--connect-timeout", "5"],
]  # fmt: skip
TYPES = [[], [], ["-H", "Content-Type: application/json"], ["-H", "content-type: text/plain"], ["-H", "Content-Type:"]]
METHODS = [[], [], [], ["-X", "PUT"], ["-sXPATCH"], ["--request", "DELETE"], ["-X", "GET"], ["-X", "POST"]]


class Recorder(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # which encodings --compressed offers depends on the build of curl
        lines = [
            re.sub(r"(?<=: deflate, gzip).*", "", f"{name.lower()}: {value.strip()}")
            for name, value in self.headers.items()
        ]
        headers = sorted(line for line in lines if not OWN_HEADERS.fullmatch(line))
        # so does the case of the percent codes that it writes
        request_line = re.sub(r"%[0-9a-f]{2}", lambda code: code[0].upper(), self.requestline, flags=re.IGNORECASE)
        request_line = re.sub(r"^([^?]*)\? HTTP", r"\1 HTTP", request_line)  # and whether it keeps an empty query
        self.server.seen.append((request_line, headers, body))
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")

    do_POST = do_PUT = do_PATCH = do_DELETE = do_HEAD = do_GET  # noqa: N815


@pytest.fixture
def receiver(allowed):
    with HTTPServer(("127.0.0.1", 0), Recorder) as server:
        server.seen = []
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def paste(browser):
    """Return a function that pastes a command into an empty form, and returns the response."""
    with db.transaction() as session:
        details = {"queue": "default", "signature": "()", "documentation": "", "last_seen_at": db.now(session)}
        session.merge(Target(name="http.request", **details))
    empty = form_values_of(browser.get("/tasks/new").text)
    return lambda command: browser.post("/tasks/new", data=empty | {"curl": command.replace("\n", "\r\n")})


def quoted(rng, word):
    """Write a word in one of the ways of bash."""
    ansi = "".join(
        each
        if each.isalnum() and each.isascii()
        else rng.choice([f"\\U{ord(each):08x}", "".join(f"\\x{byte:02x}" for byte in each.encode())])
        for each in word
    )
    if "\r" in word:  # browsers do not keep it in a paste
        return f"$'{ansi}'"
    double = re.sub(r'([$`"\\])', r"\\\1", word)
    escaped = "".join("'\n'" if each == "\n" else f"\\{each}" for each in word) or "''"
    return rng.choice([shlex.quote(word), shlex.quote(word), f'"{double}"', f"$'{ansi}'", escaped])


def random_data(rng):
    text = rng.choice(TEXTS)
    return rng.choice(
        [
            [["-I"]],
            [
                [rng.choice(["-d", "--data-raw", "--data-binary", "--json"]), text],
                rng.choice(TYPES),
                rng.choice(METHODS),
            ],
            [["--data-raw", text], ["-H", f"Content-Length: {len(text.encode())}"], rng.choice(TYPES)],
            [["-d", "a=1", "--data-urlencode", f"b={text}", "--data-raw", "@c"], rng.choice(METHODS)],
            [["--json", "[1,", "--json", "2]"]],
            [["-G"], ["-d", "a=[1]", "--data-urlencode", f"={text}"], rng.choice([[], ["-I"]])],
            [rng.choice(METHODS)],
        ]
    )


def random_command(rng, host):
    path = rng.choice(PATHS)
    address = [*rng.choice([[], ["--url"]]), rng.choice(["http://", "http://", "", "http://u%40:p@"]) + host + path]
    if "{" not in path and rng.random() < 0.3:
        address.append(rng.choice(["-g", "--globoff"]))
    groups = [address, *rng.sample(OPTIONS, rng.randrange(4)), *random_data(rng)]
    rng.shuffle(groups)
    words = [quoted(rng, word) for group in groups for word in group]
    if {"accept:", "accept: text/html"} <= {word.lower() for group in groups for word in group}:
        return random_command(rng, host)  # a repeated header is refused
    return (
        "curl"
        + "".join(rng.choice([" ", " ", " \\\n  "]) + word for word in words)
        + rng.choice(["", "\n", " >/dev/null 2>&1", " # a's"])
    )


def stored_arguments(address):
    with db.transaction() as session:
        return session.get(Task, address.rpartition("/")[2]).kwargs


def compare(command, receiver, paste, browser, tmp_path):
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "LC_ALL": "C.UTF-8"}
    subprocess.run(["bash", "-c", command], env=environment, cwd=tmp_path, check=True, capture_output=True)
    expected = receiver.seen.pop()
    page = paste(command)
    assert page.status_code == 200, (command, re.findall("Cannot use.*", page.text))
    saved = browser.post("/tasks/new", data=form_values_of(page.text) | {"save": "yes", "name": os.urandom(8).hex()})
    assert saved.status_code == 303, command
    run = punctual.CurrentRun(id="the-run", task_id="", task_name="a task", scheduled_for=datetime.now(UTC))
    with punctual.running(run):
        call(**stored_arguments(saved.location))
    assert receiver.seen.pop() == expected, command
    return saved.location


@pytest.mark.slow
@pytest.mark.usefixtures("database")
def test_random_commands_send_the_request_of_curl(receiver, paste, browser, tmp_path):
    need("curl", there=shutil.which("curl") and shutil.which("bash"))
    rng = random.Random(int(os.environ.get("CURL_SEED", "1")))
    for _ in range(COMMANDS):
        compare(random_command(rng, f"127.0.0.1:{receiver.server_port}"), receiver, paste, browser, tmp_path)


@pytest.mark.parametrize("body", [r"\n{\"b\": 1, \"a\": 2}\n", r"--a\r\n\r\n1\r\n--a--\r\n"])
def test_a_body_keeps_its_line_ends_when_its_task_is_edited(receiver, paste, browser, tmp_path, body):
    need("curl", there=shutil.which("curl") and shutil.which("bash"))
    address = compare(f"curl 127.0.0.1:{receiver.server_port} -d $'{body}'", receiver, paste, browser, tmp_path)
    before = stored_arguments(address)
    form = form_values_of(browser.get(f"{address}/edit").text)
    assert form["what"] == "url"
    assert browser.post(f"{address}/edit", data=form | {"method": "PUT", "save": "yes"}).status_code == 303
    assert stored_arguments(address) == before | {"method": "PUT"}


def test_a_refused_command_stays_in_its_field_and_can_be_corrected(paste, browser):
    command = "curl -k https://shop.example/ \\\n  -d 'a\n'"
    page = paste(command)
    assert page.status_code == 422
    assert "the option -k changes which certificates are trusted" in html.unescape(page.text)
    form = form_values_of(page.text)
    assert form["url"] == command.replace("\n", "\r\n")
    corrected = form | {"url": form["url"].replace("-k", "--retry 3"), "csrf_token": token(page.text)}
    form = form_values_of(browser.post("/tasks/new", data=corrected).text)
    assert (form["url"], form["body"], form["max_attempts"]) == ("https://shop.example/", "a\r\n", "4")
