"""A read of Redis's control messages ends, even if the poll has announced a message that never arrives."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import redis
from kombu.utils.eventio import ERR, READ
from support.ports import free_port
from support.stores import poll

from app.broker import celery_app, tls
from drill import servers

pytestmark = [pytest.mark.real_clock, pytest.mark.thorough]


@pytest.fixture(scope="module")
def urls(tmp_path_factory):
    """The addresses of one Redis, by scheme."""
    folder, port, tls_port = tmp_path_factory.mktemp("redis"), free_port(), free_port()
    command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=test"
    subprocess.run(command.split(), cwd=folder, capture_output=True, check=True)
    settings = f"--bind 127.0.0.1 --port {port} --unixsocket socket --tls-port {tls_port} --tls-auth-clients no"
    settings += " --tls-cert-file cert.pem --tls-key-file key.pem"
    program = servers.redis_program("reads", folder, *settings.split())
    with servers.running(servers.Store(program, lambda: servers.answers(port))):
        yield {
            "redis": f"redis://127.0.0.1:{port}/0",
            "rediss": f"rediss://127.0.0.1:{tls_port}/0?ssl_cert_reqs=none&ssl_check_hostname=false",
            "redis+socket": f"redis+socket://{folder}/socket",
        }


@pytest.mark.parametrize("event", ["readable", "error"])
@pytest.mark.parametrize("scheme", ["redis", "rediss", "redis+socket"])
def test_a_read_after_a_false_poll_times_out(urls, scheme, event):
    options = {"socket_timeout": 0.5, tls.OWN_OPTION: True}
    connection = celery_app.celery_app.connection_for_read(urls[scheme], transport_options=options)
    with ThreadPoolExecutor(1) as thread, closing(connection), redis.from_url(urls["redis"]) as admin:
        channel = connection.channel()
        celery_app.celery_app.control.mailbox.Node("probe").listen(channel)
        poller = connection.transport.cycle
        poller.on_poll_start()
        poll(lambda: channel.subclient.get_message(timeout=0.1))  # the confirmation of the subscription
        [descriptor] = poller.fds
        read = thread.submit(poller.handle_event, descriptor, READ if event == "readable" else ERR)
        try:
            assert isinstance(read.exception(timeout=10), redis.TimeoutError)
        finally:
            admin.client_kill_filter(_type="pubsub")  # ends a read without a limit
