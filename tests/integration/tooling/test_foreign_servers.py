"""The tests and the benchmarks use only servers that they start, or that a `TEST_` variable names."""

import os
import subprocess

import pytest
import redis
from support.stores import ROOT

from drill import servers

pytestmark = pytest.mark.thorough

TEST = """
import os, redis

def test_empties_each_redis_of_its_environment():
    urls = [value for name, value in os.environ.items() if value.startswith("redis://")]
    assert urls
    for url in urls:
        with redis.Redis.from_url(url) as client:
            client.flushdb()
"""

NAMES = (
    *("REDIS_URL", "BROKER_URL", "PUNCTUAL_REDIS_URL", "PUNCTUAL_BROKER_URL", "_PUNCTUAL_DEFAULT_REDIS_URL"),
    *("CELERY_BROKER_URL", "CELERY_BROKER_WRITE_URL", "CELERY_RESULT_BACKEND"),
)


@pytest.fixture
def project(tmp_path):
    """The Redis of another project, with one key."""
    with servers.redis_server(tmp_path) as server, redis.Redis.from_url(server.url) as client:
        client.set("cart", "3 books")
        client.url = server.url
        yield client


@pytest.fixture
def env(project):
    """The shell of a contributor who also works on that project."""
    kept = {name: os.environ[name] for name in ("PATH", "HOME", "LANG", "PUNCTUAL_PROGRAMS") if name in os.environ}
    database = dict.fromkeys(["DATABASE_URL", "PUNCTUAL_DATABASE_URL", "PUNCTUAL_SHARD_URLS"], "postgresql://:1/real")
    return kept | database | dict.fromkeys(NAMES, project.url) | {"BROKER_URL_FILE": "/missing"}


def run(*command, env):
    done = subprocess.run(command, cwd=ROOT, env=env, input="", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("named", ["", "TEST_REDIS_URL", "TEST_BROKERS"])
def test_script_test_empties_a_redis_only_if_a_test_variable_names_it(project, env, tmp_path, named):
    (tmp_path / "test_it.py").write_text(TEST)
    if named:
        env[named] = project.url
    run("script/test", tmp_path / "test_it.py", "-c", "pyproject.toml", "-p", "no:cacheprovider", env=env)
    assert project.exists("cart") == (not named)


@pytest.mark.slow
def test_a_benchmark_does_not_connect_to_the_servers_of_the_environment(project, env):
    connections = project.info("stats")["total_connections_received"]
    run("script/bench", "--tiny", "burst", env=env)
    assert project.info("stats")["total_connections_received"] == connections
