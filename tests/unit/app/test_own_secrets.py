"""Punctual's own secrets are masked in output, errors and logs. In results, only its API keys are."""

import base64
import json
from urllib.parse import quote

import pytest

from app import secrets, settings
from app.secret_search.stream import MaskedStream
from workers.attempt import log_streams, outcomes
from workers.programs.excerpt import Excerpt

KEY = "Kx7mQ2vT9-pLw4hY3cF_Zr8dN6sBq1Ue5aJ0"
PASSWORD = "p@ss/W0rd ä+x"
ENCODED = quote(PASSWORD, safe="")
SIGNING = base64.b64encode(bytes(range(32))).decode()
MAIL = {"PUNCTUAL_MAIL_FROM": "punctual@example.com"}


@pytest.fixture
def configure(monkeypatch):
    def set_variables(**variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        settings.load.cache_clear()

    yield set_variables
    monkeypatch.undo()
    settings.load.cache_clear()


@pytest.mark.parametrize(
    ("name", "value", "secret"),
    [
        ("PUNCTUAL_SESSION_KEY", KEY, KEY),
        ("PUNCTUAL_OIDC_CLIENT_SECRET", KEY, KEY),
        ("_PUNCTUAL_DEFAULT_FLOWER_BASIC_AUTH", f"admin:{KEY}", KEY),
        ("FLOWER_BASIC_AUTH", f"ann:first,bob:{KEY}", KEY),
        ("DATABASE_URL", f"postgres://me:{ENCODED}@one:1,two:2/db", PASSWORD),
        ("DATABASE_URL", "postgres://me:with/slash?9@db/db", "with/slash?9"),
        ("DATABASE_READ_URL", f"postgresql://db/db?user=me&password={ENCODED}", PASSWORD),
        ("PUNCTUAL_SHARD_URLS", f"postgresql://a/db postgresql://me:{ENCODED}@b/db", PASSWORD),
        ("REDIS_URL", "redis://:with@sign-9@cache/0", "with@sign-9"),
        ("REDIS_URL", f"redis-sentinel://a,b/main?sentinel_password={KEY}", KEY),
        ("BROKER_URL", f"amqp://me:other@a//;amqp://me:{ENCODED}@b//", PASSWORD),
        ("_PUNCTUAL_DEFAULT_BROKER_URL", f"amqp://me:{ENCODED}@b//", PASSWORD),
        ("PUNCTUAL_BROKER_URL", f"amqp://me:{ENCODED}@b//", PASSWORD),
        ("PUNCTUAL_SMTP_URL", f"smtps://me%40example.com:{ENCODED}@mail", PASSWORD),
        ("PUNCTUAL_HTTP_PROXY", f"http://me:{ENCODED}@proxy:3128", PASSWORD),
        ("PUNCTUAL_CHANNEL_OPS", f"pbul://{KEY}", KEY),
        ("PUNCTUAL_CHANNEL_OPS", "ntfys://ntfy.sh/topic", "ntfys://ntfy.sh/topic"),
        ("PUNCTUAL_PING_URL", f"https://ping.example.com/{KEY}", KEY),
        ("PUNCTUAL_NOTIFY_WEBHOOK", f"https://example.com/hook?token={KEY}", KEY),
        ("PUNCTUAL_NOTIFY_SECRET", f"whsec_{'A' * 32} whsec_{SIGNING}", f"whsec_{SIGNING}"),
    ],
)
@pytest.mark.parametrize("is_file", [False, True])
def test_an_own_secret_is_masked_and_in_results_if_jobs_inherit_it(configure, tmp_path, name, value, secret, is_file):
    (tmp_path / "value").write_text(f"{value}\n")
    given = {name: "", f"{name}_FILE": str(tmp_path / "value")} if is_file else {name: value}
    configure(**given, **MAIL)
    for form in (secret, quote(secret, safe=""), json.dumps(secret)[1:-1]):
        assert secrets.mask(f"<{form}>") == "<***>"
    assert "***" in secrets.mask(value)
    assert outcomes.describe(ValueError(f"bad {secret}"))["message"] == "bad ***"
    is_inherited = name in {"DATABASE_URL", "DATABASE_READ_URL", "REDIS_URL", "PUNCTUAL_BROKER_URL"}
    assert json.loads(outcomes.encode_result([secret])) == ["***" if is_inherited else secret]


def test_the_database_of_the_project_stays_in_results(configure):
    configure(PUNCTUAL_DATABASE_URL=f"postgres://me:{KEY}@db/punctual", DATABASE_URL=f"postgres://me:{ENCODED}@db/shop")
    assert json.loads(outcomes.encode_result([PASSWORD])) == [PASSWORD]


@pytest.mark.parametrize("name", ["PUNCTUAL_KEY", "PUNCTUAL_ADMIN_KEY", "PUNCTUAL_ADMIN_KEY_FALLBACK"])
def test_an_api_key_is_masked_in_results_too(configure, name):
    configure(**{name: KEY})
    assert secrets.mask(f"{KEY}, {KEY[:19]}") == "***, ***"
    assert json.loads(outcomes.encode_result({name: KEY, "data": KEY[:19]})) == {name: "***", "data": KEY[:19]}
    excerpt = Excerpt()
    excerpt.add(f"{KEY}, {KEY[:19]}\r\n")
    assert excerpt.finish() == ("***, ***\r\n", False)


@pytest.mark.parametrize("password", ["x", "guest", "postgres", "Production", "12345678", "shop_database_1"])
def test_an_ordinary_password_is_masked_only_inside_its_url(configure, password):
    configure(DATABASE_URL=f"postgresql://me:{password}@db/shop_database_1")
    text = f"{password}: postgres://me:{password}@db/shop"
    assert secrets.mask(text) == f"{password}: postgres://me:***@db/shop"


def test_the_public_parts_of_settings_and_the_values_of_the_project_stay(configure):
    configure(
        PUNCTUAL_DATABASE_URL="postgresql://reporting_user_1@db-1.example.com/reporting_2090",
        DATABASE_URL=f"postgresql://shop:{KEY}@db/shop",
        PUNCTUAL_NOTIFY_WEBHOOK="https://api-1.example.com/notifications",
        PUNCTUAL_PING_URL="http://127.0.0.1:9000",
        FLOWER_BASIC_AUTH="admin:admin",
    )
    text = (
        f"postgresql://reporting_user_1@db-1.example.com/reporting_2090 {KEY} notifications admin"
        " https://api-1.example.com/notifications/7 http://127.0.0.1:9000/orders"
    )
    assert secrets.mask(text) == text
    assert secrets.mask("FLOWER_BASIC_AUTH=admin:admin") == "FLOWER_BASIC_AUTH=admin:***"


@pytest.mark.parametrize(
    ("text", "expected"),
    [(f"a {KEY} b", "a *** b"), (f"a {ENCODED} b", "a *** b"), ("amqp://guest:guest@mq", "amqp://guest:***@mq")],
)
def test_a_secret_is_masked_wherever_two_writes_split_it(configure, text, expected):
    configure(PUNCTUAL_ADMIN_KEY=KEY, REDIS_URL=f"redis://:{ENCODED}@cache", BROKER_URL="amqp://guest:guest@mq")
    for pieces in [list(text), *([text[:cut], text[cut:]] for cut in range(len(text)))]:
        stream = MaskedStream(secrets.searches().output)
        assert "".join(map(stream.add, pieces)) + stream.add("", is_last=True) == expected


def test_only_an_end_that_could_begin_a_secret_is_held_back(configure):
    configure(PUNCTUAL_ADMIN_KEY=KEY)
    stream = MaskedStream(secrets.searches().output)
    pieces = ["working...", " 50%", " OK", f" {KEY[:9]}", "! OK", KEY[1:], "\n"]
    assert list(map(stream.add, pieces)) == ["working...", " 50%", " OK", " ", f"{KEY[:9]}! OK", "", "***\n"]


def test_the_password_of_libpq_is_masked_if_the_url_has_none(configure):
    configure(DATABASE_URL="postgresql://me@db/shop", PGPASSWORD=KEY)
    assert secrets.mask(KEY) == "***"


def test_a_cut_leaves_no_part_of_a_secret(configure):
    configure(PUNCTUAL_ADMIN_KEY=KEY)
    assert secrets.mask(f"key {KEY} more", 20) == "key ***"


def test_the_text_that_a_module_prints_at_its_import_is_masked(configure, capsys):
    configure(PUNCTUAL_ADMIN_KEY=KEY)
    with log_streams.masked():
        print(KEY[:9], KEY[9:], " ", KEY[:2], sep="", end="")
    assert capsys.readouterr().out == f"*** {KEY[:2]}"
