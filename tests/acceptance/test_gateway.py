"""The real configuration of the gateway with two web processes, one of which is killed under load."""

import json
import os
import shutil
import signal
import socketserver
import ssl
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import quote
from uuid import uuid4

import httpx
import pytest
from support import receivers
from support.ports import free_port
from support.stack import KEY
from support.stores import BROKER, ROOT, poll

TEMPLATE = ROOT / "deploy/gateway/punctual.conf.template"
KILLS = int(os.environ.get("KILLS", "1"))
BODY = {"target": "debug.echo", "schedule": {"type": "interval", "every": 3600}}
MAIN = """
daemon off; user root; pid {folder}/pid; error_log stderr warn; worker_processes 1;
events {{ worker_connections 512; }}
http {{
    access_log off; client_body_temp_path {folder}/body; proxy_temp_path {folder}/proxy;
    fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
    include {folder}/punctual.conf;
}}
"""


@pytest.fixture(scope="module")
def stack(make_stack):
    """A stack with two web processes and without a worker."""
    stack = make_stack(BROKER)
    stack.env["PUNCTUAL_TRUSTED_PROXIES"] = "1"
    stack.ports = {1: stack.port, 2: free_port()}
    for number in stack.ports:
        start_web(stack, number)
    stack.start("beat")
    stack.start("worker")
    stack.wait_ready()
    yield stack
    stack.stop_all()


def start_web(stack, number):
    stack.start("web", number, PORT=str(stack.ports[number]))
    poll(lambda: answers(f"http://127.0.0.1:{stack.ports[number]}/readyz"), within=60, every=0.1)


def answers(url, **options):
    try:
        return httpx.get(url, timeout=10, **options).is_success
    except httpx.TransportError:
        return False


@pytest.fixture(scope="module")
def gateway(stack, tmp_path_factory):
    with serving(stack.ports.values(), tmp_path_factory.mktemp("gateway")) as addresses:
        yield addresses


@contextmanager
def serving(webs, folder):
    """Run nginx as its image does, with the template filled in. Yields its addresses with and without TLS."""
    nginx = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin:{ROOT / '.data/nginx/usr/sbin'}")
    if nginx is None:
        pytest.skip("needs nginx: Debian's package has it")
    web1, web2 = webs
    plain, secure = free_port(), free_port()
    make_certificate(folder)
    configuration = TEMPLATE.read_text()
    env = {
        "GATEWAY_WEB1": f"127.0.0.1:{web1}",
        "GATEWAY_WEB2": f"127.0.0.1:{web2}",
        "GATEWAY_HTTP": f"127.0.0.1:{plain}",
        "GATEWAY_HTTPS": f"127.0.0.1:{secure}",
        "GATEWAY_PUBLIC_PORT": str(secure),
        "GATEWAY_TLS": str(folder),
    }
    for name, value in env.items():
        assert f"${{{name}}}" in configuration
        configuration = configuration.replace(f"${{{name}}}", value)
    assert "${GATEWAY" not in configuration
    (folder / "punctual.conf").write_text(configuration)
    (folder / "nginx.conf").write_text(MAIN.format(folder=folder))
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen([nginx, "-p", folder, "-c", folder / "nginx.conf"], stderr=log)
    try:
        poll(lambda: answers(f"http://127.0.0.1:{plain}/gateway"), within=20)
        yield f"https://127.0.0.1:{secure}", f"http://127.0.0.1:{plain}", ssl_of(folder)
    finally:
        process.send_signal(signal.SIGQUIT)
        process.wait(60)


def make_certificate(folder):
    command = (
        "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=127.0.0.1 -addext subjectAltName=IP:127.0.0.1"
    )
    files = ["-keyout", folder / "key.pem", "-out", folder / "fullchain.pem"]
    subprocess.run([*command.split(), *files], check=True, capture_output=True)


def ssl_of(folder: Path):
    return ssl.create_default_context(cafile=str(folder / "fullchain.pem"))


@pytest.fixture
def client(gateway):
    secure, _, context = gateway
    with httpx.Client(
        base_url=f"{secure}/api/v1", verify=context, headers={"Authorization": f"Bearer {KEY}"}, timeout=60
    ) as http_client:
        yield http_client


def test_requests_that_can_be_repeated_do_not_fail_while_a_web_process_is_killed(stack, gateway):
    secure, _, context = gateway
    is_done = threading.Event()
    created, failed, slowest = [], [], [0.0]

    def load(number):
        with httpx.Client(
            base_url=f"{secure}/api/v1", verify=context, headers={"Authorization": f"Bearer {KEY}"}, timeout=60
        ) as client:
            while not is_done.is_set():
                started_at = time.monotonic()
                try:
                    if number % 2:
                        client.get("/tasks", params={"limit": 5}).raise_for_status()
                    else:
                        name = f"gateway-{uuid4().hex}"
                        key = {"Idempotency-Key": name}
                        client.post("/tasks", json=BODY | {"name": name}, headers=key).raise_for_status()
                        created.append(name)
                except httpx.HTTPError as exc:
                    failed.append(repr(exc))
                slowest[0] = max(slowest[0], time.monotonic() - started_at)

    threads = [threading.Thread(target=load, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    poll(lambda: len(created) > 20, within=30)
    for _ in range(KILLS):
        stack.stop("web", 1, sig=signal.SIGKILL)
        before = len(created)
        poll(lambda before=before: len(created) > before + 30, within=30)
        start_web(stack, 1)
    poll(lambda: failed or len(created) > 100, within=30)
    is_done.set()
    for thread in threads:
        thread.join()
    assert failed == []
    assert len(created) > 100
    there = []
    page = {"next": ""}
    while page["next"] is not None:
        query = {"q": "gateway-", "limit": 200, "after": page["next"]}
        page = stack.api.get("/tasks", params=query).json()
        there += [task["name"] for task in page["items"]]
    assert sorted(there) == sorted(created), "each was made once, by whichever web"
    print(f"{len(created)} tasks through {KILLS} kills, the slowest request took {slowest[0]:.2f} s")


def test_a_web_process_that_stops_completes_its_requests(stack, client, gateway):
    answers_ = []
    with receivers.slow() as receiver:
        call = {"target": "http.request", "kwargs": {"url": receiver.url, "timeout": 200}}
        task = client.post("/tasks", json=BODY | call).json()
        run = client.post(f"/tasks/{task['id']}/run").json()
        path = f"/runs/{run['id']}"
        waiting = threading.Thread(target=lambda: answers_.append(client.get(path, params={"wait": 20}, timeout=60)))
        waiting.start()
        poll(lambda: stack.api.get(path).json()["state"] == "running", within=20)
        threading.Timer(2, receiver.may_answer.set).start()  # while the web process stops
        assert stack.stop("web", 2) == 0
        waiting.join(60)
    assert answers_[0].status_code == httpx.codes.OK
    start_web(stack, 2)


def test_the_gateway_uses_tls_and_hides_internal_addresses(gateway, client):
    secure, plain, _ = gateway
    moved = httpx.get(f"{plain}/tasks?q=x", timeout=60)
    assert (moved.status_code, moved.headers["Location"]) == (308, f"{secure}/tasks?q=x")
    page = client.get(f"{secure}/sign-in")
    assert page.headers["Strict-Transport-Security"].startswith("max-age=")
    assert client.get(f"{secure}/metrics").status_code == httpx.codes.NOT_FOUND
    assert "nginx/" not in page.headers["Server"]
    spoofed = client.get("/tasks", headers={"X-Forwarded-For": "203.0.113.9", "X-Forwarded-Proto": "http"})
    assert spoofed.status_code == httpx.codes.OK
    assert "Strict-Transport-Security" in spoofed.headers, "the client's own word counts for nothing"
    named = client.get("/tasks", headers={"X-Request-Id": "mine-1"})
    assert named.headers["X-Request-Id"] == "mine-1"


@pytest.mark.parametrize("name", ["a/b", "a//b/", "отчёт", "100%", "a?b"])
def test_a_task_with_any_name_can_be_used_through_the_gateway(client, name):
    address = f"/tasks/by-name/{quote(name, safe='')}"
    response = client.put(address, json=BODY)
    assert (response.status_code, response.json()["name"]) == (httpx.codes.CREATED, name)
    assert client.get(address).json()["id"] == response.json()["id"]
    assert client.delete(address).status_code == httpx.codes.NO_CONTENT


@pytest.mark.parametrize(("method", "sent"), [("POST", 2), ("PATCH", 1)])
def test_only_a_post_with_an_idempotency_key_is_sent_to_the_other_web_process(tmp_path, method, sent):
    """Both web processes close the connection after each request, and count the requests."""
    seen = []

    class Dying(socketserver.BaseRequestHandler):
        def handle(self):
            seen.append(self.request.recv(65536).split()[0].decode())

    with ExitStack() as webs:
        ports = []
        for _ in range(2):
            web = webs.enter_context(socketserver.TCPServer(("127.0.0.1", 0), Dying))
            threading.Thread(target=web.serve_forever, args=(0.05,), daemon=True).start()
            webs.callback(web.shutdown)  # also after a skip, because the thread would spin on its closed socket
            ports.append(web.server_address[1])
        with serving(ports, tmp_path) as (secure, _, context):
            key = {"Idempotency-Key": "a"}
            answer = httpx.request(method, f"{secure}/api/v1/tasks/1", headers=key, verify=context, timeout=60)
    assert (answer.status_code, seen) == (502, [method] * sent)


def test_the_gateway_limits_the_size_and_the_rate_of_requests(gateway, client):
    large = client.post("/tasks/bulk", content=b" " * (10 * 1024 * 1024))
    assert large.status_code == httpx.codes.REQUEST_ENTITY_TOO_LARGE
    padded = json.dumps({"items": [BODY]}).ljust(4 * 1024 * 1024)
    fits = client.post("/tasks/bulk", content=padded, headers={"Content-Type": "application/json"})
    assert fits.status_code == httpx.codes.CREATED

    def flood(status_codes):
        secure, _, context = gateway
        with httpx.Client(verify=context, timeout=60) as http_client:
            status_codes += [http_client.get(f"{secure}/healthz").status_code for _ in range(150)]

    status_codes = []
    threads = [threading.Thread(target=flood, args=(status_codes,)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert set(status_codes) <= {200, 429}
    assert status_codes.count(200) >= 200, "a burst passes"
