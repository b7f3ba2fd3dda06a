"""The hosts and ports that libpq gets for a database's URL."""

import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import make_url

from app import settings
from deploy.server.shards.addresses import Addresses


def parameters(url):
    parsed = make_url(url)
    return parsed.get_dialect()().create_connect_args(parsed)[1]


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://me@one:5432,two:5433/punctual",
        "postgres://me:p%40ss,1:2@one:1,two,three:3/punctual?sslmode=require&application_name=a@b",
        "postgresql://[2001:db8::1]:1,[2001:db8::2],10.0.0.1:3/punctual",
        "postgresql://one,[::1]/punctual",
        "postgresql://%2Frun%2Fpostgresql:1,two:2/punctual",
        "postgresql://me@one:1,two:2",
        "postgresql://me@one:1,two:2?dbname=punctual",
    ],
)
def test_several_hosts_mean_the_same_as_in_psql(url):
    urls = [settings.read_setting(name, {name: url}) for name in ("DATABASE_URL", "DATABASE_READ_URL")]
    for read in [*urls, *settings.split_urls(url)]:
        assert parameters(read) == conninfo_to_dict(url)
        assert settings.split_urls(read) == [read], "child processes read it again"


@pytest.mark.parametrize(
    "rest",
    [
        "me@one,two:6432/punctual",
        "me@/punctual?host=one:1&host=two:2",
        "me:1,b/c@one:1/punctual",
        "me:1,b?c@one:1/punctual",
        "me@[::1]:1/punctual",
        "me@[::1,::2]:1/punctual",
    ],
)
def test_the_forms_of_sqlalchemy_keep_their_meaning(rest):
    assert settings.split_urls(f"postgresql://{rest}") == [f"postgresql+psycopg://{rest}"]


@pytest.mark.parametrize("password", ["secret", "se@cret"])
def test_a_shard_with_several_hosts_is_described_without_its_password(password):
    addresses = Addresses.read("postgresql://first", {"PUNCTUAL_SHARD_URLS": f"postgres://me:{password}@a:1,b:2/db"})
    assert addresses.describe(1) == "a,b/db"
