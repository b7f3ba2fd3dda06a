"""Settings from environment variables, and the messages for invalid ones."""

import base64
import os
import subprocess
import sys

import pytest
from support.stores import ROOT

from app.settings import Settings, mail_server, without_task_secrets

REQUIRED = {
    "DATABASE_URL": "postgresql+psycopg://app:s3cret@db/punctual",
    "REDIS_URL": "redis://cache/0",
    "BROKER_URL": "amqp://app:s3cret@one//;amqp://app:s3cret@two//",
}
LONG_SECRET = 32 * "k"


def test_settings_that_are_not_given_have_defaults():
    config = Settings.read(REQUIRED)
    assert (config.PORT, config.PUNCTUAL_BUCKETS, config.PUNCTUAL_TASK_MODULES) == (8000, 16, ())


def test_an_empty_value_counts_as_not_given():
    assert Settings.read(REQUIRED | {"PORT": ""}).PORT == 8000


def test_modules_are_separated_by_commas():
    assert Settings.read(REQUIRED | {"PUNCTUAL_TASK_MODULES": "a, b.c,"}).PUNCTUAL_TASK_MODULES == ("a", "b.c")


def test_the_first_matching_pattern_selects_the_queue_of_an_external_target():
    config = Settings.read(
        REQUIRED | {"PUNCTUAL_EXTERNAL_TARGETS": "billing.audit@audit, billing.*@billing,shop.?@celery"}
    )
    assert config.external_queue("billing.audit") == "audit"
    assert config.external_queue("billing.charge") == "billing"
    assert config.external_queue("shop.a") == "celery"
    assert config.external_queue("shop.ab") is config.external_queue("Billing.charge") is None
    assert config.external_queues == {"audit", "billing", "celery"}
    assert Settings.read(REQUIRED).external_queues == frozenset()


def test_a_star_covers_all_targets_that_are_not_built_in():
    config = Settings.read(REQUIRED | {"PUNCTUAL_EXTERNAL_TARGETS": "billing.*@billing,*@celery"})
    assert [config.allowed_queues(name) for name in ("billing.charge", "fetch_url")] == [["billing"], ["celery"]]
    for name in ("http.request", "shell.run", "debug.echo", "punctual.canary", "celery.starmap"):
        assert config.external_queue(name) is None
    assert config.allowed_queues("celery.backend_cleanup") == ["billing", "celery"]


def test_a_setting_with_the_suffix_file_is_read_from_that_file(tmp_path):
    secret = tmp_path / "key"
    secret.write_text(f"{LONG_SECRET}\n")
    config = Settings.read(REQUIRED | {"PUNCTUAL_ADMIN_KEY_FILE": str(secret)})
    assert config.PUNCTUAL_ADMIN_KEY.get_secret_value() == LONG_SECRET


def test_secrets_for_tasks_have_receivers_and_values_from_variables_or_files(tmp_path):
    (tmp_path / "db").write_text(f"{LONG_SECRET}\n")
    names = "NAME@api.example.com:443, NAME@http://intranet:80,DB@shell"
    values = {"PUNCTUAL_SECRET_NAME": LONG_SECRET, "PUNCTUAL_SECRET_DB_FILE": str(tmp_path / "db")}
    config = Settings.read(REQUIRED | values | {"PUNCTUAL_SECRETS": names})
    assert config.PUNCTUAL_SECRETS == (
        ("NAME", "https://api.example.com"),
        ("NAME", "http://intranet"),
        ("DB", "shell"),
    )
    assert {name: value.get_secret_value() for name, value in config.PUNCTUAL_SECRET_NAME.items()} == {
        "NAME": LONG_SECRET,
        "DB": LONG_SECRET,
    }


def test_variables_of_the_command_line_are_ignored():
    Settings.read(REQUIRED | {"PUNCTUAL_URL": "http://127.0.0.1:8000", "PUNCTUAL_KEY_FILE": "/run/secrets/key"})


@pytest.mark.parametrize(
    ("changed", "line"),
    [
        ({"PORT": "eighty"}, "PORT: Input should be a valid integer"),
        ({"PORT": "70000"}, "PORT: Input should be less than or equal to 65535"),
        ({"LOG_LEVEL": "LOUD"}, "LOG_LEVEL: Input should be 'DEBUG', 'INFO', 'WARNING' or 'ERROR'"),
        ({"DATABASE_URL": "sqlite:///x"}, "DATABASE_URL: must start with postgresql+psycopg://"),
        ({"DATABASE_URL": ""}, "DATABASE_URL: is required"),
        ({"PUNCTUAL_BUCKET": "8"}, "PUNCTUAL_BUCKET: unknown setting"),
        (
            {"PUNCTUAL_EXTERNAL_TARGETS": "billing.*"},
            "PUNCTUAL_EXTERNAL_TARGETS: 'billing.*' must have the form PATTERN@",
        ),
        ({"PUNCTUAL_EXTERNAL_TARGETS": "a@b,celery.*@c"}, "PUNCTUAL_EXTERNAL_TARGETS: 'celery.*@c' must"),
        ({"PUNCTUAL_EXTERNAL_TARGETS": "punctual.*@b"}, "PUNCTUAL_EXTERNAL_TARGETS: 'punctual.*@b' must"),
        ({"PUNCTUAL_EXTERNAL_TARGETS": "a.*@default"}, "PUNCTUAL_EXTERNAL_TARGETS: Punctual has a queue `default`"),
        ({"PUNCTUAL_QUEUE_PREFIX": "a b"}, "PUNCTUAL_QUEUE_PREFIX: must be"),
        ({"PUNCTUAL_EXTERNAL_TARGETS": "a.*@punctual.x"}, "PUNCTUAL_EXTERNAL_TARGETS: 'a.*@punctual.x' must"),
        ({"PUNCTUAL_SECRETS": "BILLING"}, "PUNCTUAL_SECRETS: 'BILLING' must have the form NAME@HOST"),
        ({"PUNCTUAL_SECRETS": "A@https://host/path"}, "PUNCTUAL_SECRETS: 'A@https://host/path' must have the form"),
        ({"PUNCTUAL_SECRET_A": LONG_SECRET}, "PUNCTUAL_SECRET_A: requires A@HOST in PUNCTUAL_SECRETS"),
        ({"PUNCTUAL_SECRETS": "A@host", "PUNCTUAL_SECRET_A": "s3cret"}, "PUNCTUAL_SECRET_A: must have 8 to 8192"),
        ({"PUNCTUAL_SHELL": "perhaps"}, "PUNCTUAL_SHELL: Input should be a valid boolean"),
        ({"PUNCTUAL_WEBHOOK_SECRET": "s3cret"}, "PUNCTUAL_WEBHOOK_SECRET: must be `whsec_` followed by 24"),
        ({"PUNCTUAL_WEBHOOK_SECRET": "whsec_c2hvcnQ="}, "PUNCTUAL_WEBHOOK_SECRET: must be `whsec_` followed by 24"),
        ({"PUNCTUAL_WEBHOOK_SECRET": "whsec_" + 40 * "!"}, "PUNCTUAL_WEBHOOK_SECRET: must be `whsec_` followed by 24"),
        ({"PUNCTUAL_NOTIFY_WEBHOOK": "ftp://hooks"}, "PUNCTUAL_NOTIFY_WEBHOOK: must be a URL that begins with"),
        ({"PUNCTUAL_NOTIFY_WEBHOOK": "https://u:p@hooks"}, "PUNCTUAL_NOTIFY_WEBHOOK: must be a URL that begins"),
        (
            {"PUNCTUAL_NOTIFY_EMAIL": "ops"},
            "PUNCTUAL_NOTIFY_EMAIL: 'ops' is not an email address such as ops@example.com",
        ),
        ({"PUNCTUAL_NOTIFY_EMAIL": "ops@a.b"}, "PUNCTUAL_NOTIFY_EMAIL: requires PUNCTUAL_SMTP_URL"),
        ({"PUNCTUAL_NOTIFY_ON": "failed,often"}, "PUNCTUAL_NOTIFY_ON.1: Input should be 'failed', 'late', 'missed'"),
        ({"PUNCTUAL_SMTP_URL": "smtps://mail"}, "PUNCTUAL_SMTP_URL: requires PUNCTUAL_MAIL_FROM"),
        ({"PUNCTUAL_SMTP_URL": "http://mail"}, "PUNCTUAL_SMTP_URL: must be smtp://host"),
        ({"PUNCTUAL_SMTP_URL": "smtp://mail:x"}, "PUNCTUAL_SMTP_URL: must be smtp://host"),
        ({"PUNCTUAL_SMTP_URL": "smtp://u:s3cret@mail"}, "PUNCTUAL_SMTP_URL: a password requires smtps:// or"),
        ({"PUNCTUAL_MAIL_FROM": "Punctual <p@a.b>"}, "PUNCTUAL_MAIL_FROM: 'Punctual <p@a.b>' is not an email address"),
        ({"PUNCTUAL_PUBLIC_URL": "punctual.example.com"}, "PUNCTUAL_PUBLIC_URL: must be the URL of the web pages"),
        *(
            ({name: LONG_SECRET[1:]}, f"{name}: must have at least 32 characters")
            for name in ("SECRET_KEY", "SECRET_KEY_FALLBACK", "PUNCTUAL_ADMIN_KEY", "PUNCTUAL_ADMIN_KEY_FALLBACK")
        ),
        ({"SECRET_KEY_FILE": "/no/such/file"}, "SECRET_KEY_FILE: cannot be read"),
        ({"SECRET_KEY_FILE": "/no/such/file", "SECRET_KEY": "x"}, "SECRET_KEY: given twice, also as SECRET_KEY_FILE"),
    ],
)
def test_an_error_is_one_line_that_begins_with_the_name_of_the_setting(changed, line):
    with pytest.raises(ValueError, match=r"^[^\n]*$") as caught:
        Settings.read(REQUIRED | changed)
    assert str(caught.value).startswith(line)


def test_neither_the_settings_nor_their_errors_show_secrets():
    assert "s3cret" not in repr(Settings.read(REQUIRED))
    with pytest.raises(ValueError, match="must start with") as caught:
        Settings.read(REQUIRED | {"DATABASE_URL": "mysql://app:s3cret@db"})
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("smtp://mail", ("smtp", "mail", 25, None, "")),
        ("smtps://me%40x:p%2Fw@mail.example.com", ("smtps", "mail.example.com", 465, "me@x", "p/w")),
        ("smtp+starttls://u:p@[::1]:2525/", ("smtp+starttls", "::1", 2525, "u", "p")),
    ],
)
def test_the_url_of_the_mail_server_is_parsed_and_its_password_is_never_shown(url, expected):
    config = Settings.read(REQUIRED | {"PUNCTUAL_SMTP_URL": url, "PUNCTUAL_MAIL_FROM": "punctual@example.com"})
    server = mail_server(config.PUNCTUAL_SMTP_URL)
    assert (server.scheme, server.host, server.port, server.user, server.password) == expected
    assert url not in repr(config)
    assert "password" not in repr(server)


def test_signing_keys_are_separated_by_spaces_or_commas_and_never_shown():
    secrets = ["whsec_" + base64.b64encode(bytes([n]) * 24).decode() for n in range(3)]
    config = Settings.read(REQUIRED | {"PUNCTUAL_WEBHOOK_SECRET": f"{secrets[0]}, {secrets[1]} {secrets[2]}"})
    assert config.webhook_keys == (b"\x00" * 24, b"\x01" * 24, b"\x02" * 24)
    assert config.notify_keys == ()
    assert "whsec_" not in repr(config)
    assert Settings.read(REQUIRED).webhook_keys == ()
    with pytest.raises(ValueError, match="must be `whsec_`") as caught:
        Settings.read(REQUIRED | {"PUNCTUAL_WEBHOOK_SECRET": f"{secrets[0]} s3cret"})
    assert "s3cret" not in str(caught.value)
    assert secrets[0] not in str(caught.value)


@pytest.mark.parametrize("module", ["beat.main", "workers.main", "web.main"])
@pytest.mark.thorough
def test_a_process_with_an_invalid_setting_exits_with_one_line(module):
    env = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT)} | REQUIRED | {"PORT": "eighty"}
    code = f"import importlib; importlib.import_module('{module}').__dict__.get('app')"
    ended = subprocess.run([sys.executable, "-c", code], env=env, capture_output=True, text=True, cwd=ROOT, check=False)
    assert ended.returncode == 1
    assert ended.stderr.startswith("punctual: PORT: ")
    assert ended.stderr.count("\n") == 1


WITH_TEST_DATABASE = REQUIRED | {"DATABASE_URL": "postgresql+psycopg://db/punctual_drill_1"}


def test_a_fail_point_is_allowed_with_the_database_of_a_drill():
    assert Settings.read(WITH_TEST_DATABASE | {"PUNCTUAL_FAIL_POINT": "fired:2:pause=1.5"}).PUNCTUAL_FAIL_POINT


def test_a_fail_point_is_rejected_in_production():
    with pytest.raises(ValueError, match=r"^PUNCTUAL_FAIL_POINT: only allowed if the name"):
        Settings.read(REQUIRED | {"PUNCTUAL_FAIL_POINT": "fired:2:kill"})


@pytest.mark.parametrize("text", ["fired", "fired:0:kill", "elsewhere:1:kill", "fired:1:explode", "fired:1:pause="])
def test_an_invalid_fail_point_is_rejected(text):
    with pytest.raises(ValueError, match=r"^PUNCTUAL_FAIL_POINT: must be POINT:NTH:kill"):
        Settings.read(WITH_TEST_DATABASE | {"PUNCTUAL_FAIL_POINT": text})


@pytest.mark.parametrize("scheme", ["postgres", "postgresql", "postgresql+psycopg"])
def test_the_names_with_prefix_win_over_those_of_another_app(scheme):
    other = {"DATABASE_URL": "mysql://shop", "DATABASE_READ_URL": "postgres://replica/shop"}
    own = {"PUNCTUAL_DATABASE_URL": f"{scheme}://db/own", "PUNCTUAL_REDIS_URL": "redis://own"}
    config = Settings.read(REQUIRED | other | own)
    assert config.DATABASE_URL.get_secret_value() == "postgresql+psycopg://db/own"
    assert config.REDIS_URL.get_secret_value() == "redis://own"
    assert config.DATABASE_READ_URL is None


def test_a_repeated_pattern_allows_more_queues_but_a_wider_one_does_not():
    targets = "shop.slow@slow,shop.*@default,shop.*@mail"
    config = Settings.read(REQUIRED | {"PUNCTUAL_EXTERNAL_TARGETS": targets, "PUNCTUAL_QUEUE_PREFIX": "q."})
    assert config.allowed_queues("shop.slow") == ["slow"]
    assert config.allowed_queues("shop.sell") == ["app:default", "mail"]


def test_the_session_key_of_0_7_0_never_becomes_a_secret_for_tasks():
    with pytest.raises(ValueError, match=r"^PUNCTUAL_SECRET_KEY: rename it to PUNCTUAL_SESSION_KEY"):
        Settings.read(REQUIRED | {"PUNCTUAL_SECRET_KEY": LONG_SECRET})


def test_a_task_secret_named_key_never_signs_sessions():
    env = REQUIRED | {"PUNCTUAL_SECRETS": "A@shell, KEY@shell", "PUNCTUAL_SECRET_KEY": LONG_SECRET}
    config = Settings.read(env)
    assert (config.secret_keys, list(config.PUNCTUAL_SECRET_NAME)) == ((), ["KEY"])
    assert "PUNCTUAL_SECRET_KEY" not in without_task_secrets(env)


def test_a_provided_default_yields_to_the_common_name():
    config = Settings.read(REQUIRED | {"_PUNCTUAL_DEFAULT_PORT": "1", "_PUNCTUAL_DEFAULT_REDIS_URL": "redis://other"})
    assert (config.PORT, config.REDIS_URL.get_secret_value()) == (1, REQUIRED["REDIS_URL"])


@pytest.mark.parametrize("service", ["PUNCTUAL", "PUNCTUAL_WEB", "PUNCTUAL_METRICS"])
def test_the_variables_that_kubernetes_sets_for_a_service_are_ignored(service):
    links = {"SERVICE_HOST": "10.0.0.1", "SERVICE_PORT": "80", "SERVICE_PORT_HTTP": "80", "PORT_80_TCP_PROTO": "tcp"}
    links |= {"PORT": "tcp://10.0.0.1:80", "PORT_80_TCP": "tcp://10.0.0.1:80"}
    env = {f"{service}_{name}": value for name, value in links.items()}
    assert Settings.read(REQUIRED | env) == Settings.read(REQUIRED)
    with pytest.raises(ValueError, match="PUNCTUAL_PORT: unknown setting"):
        Settings.read(REQUIRED | env | {"PUNCTUAL_PORT": "8000"})
