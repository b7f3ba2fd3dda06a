"""Web announces that it closes a connection after refusing a large body, so the client's next request is not lost."""

import http.client
from contextlib import closing

import pytest
from support.stack import KEY
from support.stores import ON_ONE_BROKER


@ON_ONE_BROKER
@pytest.mark.parametrize(
    ("key", "header", "status", "closes"),
    [
        (KEY, {"Content-Length": "100000"}, 413, True),
        ("", {"Content-Length": "65536"}, 401, True),
        ("", {"Transfer-Encoding": "chunked"}, 401, True),
        ("", {"Content-Length": "100"}, 401, False),
    ],
    ids=["too large", "large", "chunked", "small"],
)
def test_a_refusal_says_whether_the_connection_closes(stack, key, header, status, closes):
    with closing(http.client.HTTPConnection("127.0.0.1", stack.port, timeout=60)) as connection:
        # without the body, which could reset the connection before the answer is read
        connection.request("POST", "/api/v1/tasks", headers={"Authorization": f"Bearer {key}", **header})
        with connection.getresponse() as answer:
            assert (answer.status, answer.will_close) == (status, closes)
