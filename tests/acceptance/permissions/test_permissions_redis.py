"""The permissions of each process in Redis."""

import re
from itertools import product

import limits
import pytest
import redis
from limits.storage import RedisStorage
from redis.backoff import NoBackoff
from redis.retry import Retry
from support.store_users import (
    FILES,
    PREFIX,
    password,
    redis_url,
    serving,
)
from support.stores import ROOT

USERS_OF_FOLDERS = {"app": ("web", "beat", "worker"), "web": ("web",), "beat": ("beat",), "workers": ("worker",)}

BROKER_SCRIPTS = {
    ROOT / "workers/celery_internals/unacknowledged.py",
    ROOT / "workers/node/receiving/foreign_messages.py",
}
"""The files whose scripts run in Redis as a broker, which these users are not meant for."""


def commands_of_scripts(folder):
    """Return the commands in all branches of the Lua scripts of a folder."""
    commands = set()
    for path in {*folder.rglob("*.py"), *folder.rglob("*.lua")} - BROKER_SCRIPTS:
        for argument in re.findall(r"redis\.p?call\(\s*([^,)]+)", path.read_text()):
            assert re.fullmatch(r"""['"]\w+['"]""", argument), f"{path} must name the command {argument} literally"
            commands.add(argument[1:-1].lower())
    return commands


def test_each_user_of_redis_may_call_all_commands_of_its_scripts():
    needed = set()
    for folder, users in USERS_OF_FOLDERS.items():
        needed.update(product(users, commands_of_scripts(ROOT / folder)))
    permitted = set()
    for user, rules in re.findall(r"^user punctual_(\w+) (.*)", (FILES / "users.acl").read_text(), re.MULTILINE):
        permitted.update(product([user], re.findall(r" \+(\S+)", rules)))
    assert ("beat", "zadd") in needed
    assert needed - permitted == set()


@pytest.mark.parametrize(
    ("user", "command"),
    [
        ("web", "FLUSHALL"),
        ("web", "FLUSHDB"),
        ("web", "KEYS *"),
        ("web", "SCAN 0"),
        ("web", "CONFIG GET *"),
        ("web", "ACL LIST"),
        ("web", "MONITOR"),
        ("web", "SHUTDOWN"),
        ("web", "SCRIPT FLUSH"),
        ("web", "CLIENT LIST"),
        ("web", "SUBSCRIBE punctual:wakeup"),
        ("web", "PUBLISH another 1"),
        ("web", "GET redbeat:{0}::lock"),
        ("web", "DEL redbeat:beats"),
        ("web", "SET another 1"),
        ("beat", "FLUSHALL"),
        ("beat", "KEYS redbeat:*"),
        ("beat", "CONFIG SET maxmemory 1"),
        ("beat", "PUBLISH another 1"),
        ("beat", "SUBSCRIBE another"),
        ("beat", "GET LIMITS:LIMITER/key"),
        ("beat", "SET another 1"),
        ("beat", "SCRIPT FLUSH"),
        ("worker", "FLUSHALL"),
        ("worker", "GET redbeat:beats"),
        ("worker", "GET LIMITS:LIMITER/key"),
        ("worker", "SUBSCRIBE punctual:wakeup"),
        ("worker", "PUBLISH another 1"),
        ("worker", "SCRIPT LOAD return"),
        ("worker", "CONFIG GET *"),
    ],
)
def test_a_user_of_redis_may_not(redis_port, user, command):
    with redis.Redis.from_url(redis_url(redis_port, user)) as client, pytest.raises(redis.exceptions.NoPermissionError):
        client.execute_command(*command.split())


def test_a_user_of_redis_has_two_passwords_while_one_is_replaced(files, tmp_path):
    second = {"WEB_PASSWORD_SECOND": "new", "BEAT_PASSWORD_SECOND": ""}
    with serving(files, tmp_path, **second) as port:
        for secret in (password("web"), "new"):
            with redis.Redis(port=port, username=f"{PREFIX}web", password=secret) as client:
                assert client.ping()
        for name in ("web", "beat"):
            client = redis.Redis(port=port, username=f"{PREFIX}{name}", password="")
            with client, pytest.raises(redis.AuthenticationError):
                client.ping()


@pytest.mark.parametrize("user", ["web", "beat"])
def test_a_script_has_only_the_permissions_of_its_user(redis_port, user):
    theirs, others = ("LIMITS:x", "redbeat:x") if user == "web" else ("redbeat:x", "LIMITS:x")
    with redis.Redis.from_url(redis_url(redis_port, user)) as client:
        get = client.register_script("return redis.call('get', ARGV[1])")
        assert get(args=[theirs]) is None
        with pytest.raises(redis.ResponseError, match=r"NOPERM|can't access|ACL failure"):
            get(args=[others])


@pytest.mark.parametrize(
    "strategy", ["FixedWindowRateLimiter", "MovingWindowRateLimiter", "SlidingWindowCounterRateLimiter"]
)
def test_web_can_count_requests_with_each_strategy(redis_port, strategy):
    limiter = getattr(limits.strategies, strategy)(RedisStorage(redis_url(redis_port, "web")))
    twice = limits.parse("2 per minute")
    assert [limiter.hit(twice, strategy) for _ in range(3)] == [True, True, False]
    assert limiter.get_window_stats(twice, strategy).remaining == 0
    limiter.clear(twice, strategy)
    assert limiter.test(twice, strategy)


def test_the_default_user_of_redis_has_no_permissions(redis_port):
    with redis.Redis(port=redis_port, retry=Retry(NoBackoff(), 0)) as client, pytest.raises(redis.AuthenticationError):
        client.ping()
