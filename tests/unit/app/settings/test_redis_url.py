"""The user and password with which the Redis client logs in."""

import pytest

from app import settings
from app.redis import clients


@pytest.fixture
def connection_options(monkeypatch):
    """Return a function that returns the connection options for a URL. It does not connection_options."""

    def options(url):
        monkeypatch.setenv("DATABASE_URL", "postgresql+psycopg://database/punctual")
        monkeypatch.setenv("BROKER_URL", "amqp://rabbitmq")
        monkeypatch.setenv("REDIS_URL", url)
        settings.load.cache_clear()
        return clients.connect().connection_pool.connection_kwargs

    yield options
    settings.load.cache_clear()


@pytest.mark.parametrize(
    ("url", "user", "password"),
    [
        ("redis://punctual_web:secret@redis:6379/0", "punctual_web", "secret"),
        ("redis-sentinel://punctual_web:secret@one:1,two:2/main/0", "punctual_web", "secret"),
        ("redis-sentinel://:secret@one:1,two:2/main/0", None, "secret"),
        ("rediss-sentinel://:a%2Fb@[::1]:1,two/main?sentinel_password=other", None, "a/b"),
        ("redis://me:a%2Fb@one:1,two:2", "me", "a/b"),
        ("redis-sentinel://one:1,two:2/main/0", None, None),
    ],
)
def test_the_client_logs_in_with_the_user_and_password_of_the_url(connection_options, url, user, password):
    options = connection_options(url)
    assert (options.get("username"), options.get("password")) == (user, password)
