"""An old name of a setting stops the start in the environment, and keeps its effect in a stored `settings.env`."""

import os
import subprocess

import pytest
from support.stores import ROOT

from app import settings
from app.settings import old_settings
from deploy.server.commands import config
from deploy.server.folder import settings_file
from deploy.server.supervisor import StartError

KEY, OTHER_KEY = "k" * 40, "o" * 40
RENAMED = {old: new for old, new in old_settings.new_names().items() if new}


def read(data, *lines):
    settings_file.path(data).write_text("\n".join(lines))
    return settings_file.read(data)


@pytest.mark.parametrize("suffix", ["", "_FILE"])
def test_each_old_name_in_the_environment_is_refused_with_its_new_name(suffix):
    for old, new in RENAMED.items():
        with pytest.raises(ValueError, match=rf"^{old}{suffix}: rename it to {new}{suffix}\b"):
            settings.Settings.read(os.environ | {old + suffix: "0"})
        assert settings_file.is_setting(new)


def test_a_removed_setting_is_refused_unless_it_is_empty():
    with pytest.raises(ValueError, match=r"^PUNCTUAL_PACKS: was removed"):
        settings.Settings.read(os.environ | {"PUNCTUAL_PACKS": "off"})
    settings.Settings.read(os.environ | dict.fromkeys(old_settings.new_names(), ""))


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (["export PUNCTUAL_KEEP_RUNS_DAYS='0' # forever"], "0"),
        (["PUNCTUAL_RETENTION_DAYS=9", "PUNCTUAL_KEEP_RUNS_DAYS=0"], "9"),
        (["PUNCTUAL_KEEP_RUNS_DAYS=0", "PUNCTUAL_RETENTION_DAYS="], "0"),
        (["PUNCTUAL_KEEP_RUNS_DAYS=7", "PUNCTUAL_KEEP_RUNS_DAYS=0"], "0"),
        (["PUNCTUAL_KEEP_RUNS_DAYS=7", "PUNCTUAL_KEEP_RUNS_DAYS=", "PUNCTUAL_PACKS=off"], None),
    ],
    ids=["old", "both", "empty new one", "twice", "emptied"],
)
def test_a_stored_old_name_keeps_its_effect_also_after_another_change(tmp_path, lines, expected):
    values = {"PUNCTUAL_RETENTION_DAYS": expected} if expected else {}
    assert read(tmp_path, *lines) == values
    config.set_values(tmp_path, {"PORT": "8001"})
    assert settings_file.read(tmp_path) == values | {"PORT": "8001"}
    assert "KEEP_RUNS" not in settings_file.path(tmp_path).read_text()


def test_the_stored_session_key_of_0_7_0_keeps_signing(tmp_path):
    stored = read(tmp_path, f"PUNCTUAL_SECRET_KEY={KEY}", f"SECRET_KEY={OTHER_KEY}")
    assert config.check(stored).secret_keys == (KEY,)
    assert "KEY" not in config.check(stored).PUNCTUAL_SECRET_NAME


def test_no_change_of_another_setting_decides_what_the_old_session_key_is(tmp_path):
    read(tmp_path, f"PUNCTUAL_SECRET_KEY={KEY}")
    config.set_values(tmp_path, {"PORT": "8001"})
    assert settings_file.path(tmp_path).read_text() == f"PUNCTUAL_SECRET_KEY={KEY}\nPORT=8001\n"


def test_a_new_session_key_replaces_the_stored_old_one(tmp_path):
    read(tmp_path, f"PUNCTUAL_SECRET_KEY={KEY}")
    config.set_values(tmp_path, {"PUNCTUAL_SESSION_KEY": OTHER_KEY})
    assert settings_file.path(tmp_path).read_text() == f"PUNCTUAL_SESSION_KEY={OTHER_KEY}\n"


@pytest.mark.parametrize("old", ["PUNCTUAL_KEEP_RUNS_DAYS", "PUNCTUAL_SECRET_KEY"])
@pytest.mark.parametrize("is_by_old_name", [True, False])
def test_a_stored_setting_can_be_unset_by_either_name(tmp_path, old, is_by_old_name):
    read(tmp_path, f"{old}=7")
    config.unset(tmp_path, [old if is_by_old_name else RENAMED[old]])
    assert settings_file.read(tmp_path) == {}


def test_a_stored_task_secret_named_key_never_becomes_the_session_key(tmp_path, monkeypatch):
    secret = f"PUNCTUAL_SECRET_KEY={KEY}"
    monkeypatch.setenv("PUNCTUAL_SECRETS", "OTHER@shell")
    assert "PUNCTUAL_SESSION_KEY" not in read(tmp_path, secret, "PUNCTUAL_SECRETS=TOKEN@shell, KEY@shell")
    monkeypatch.setenv("PUNCTUAL_SECRETS", "KEY@shell")
    assert read(tmp_path, secret) == {"PUNCTUAL_SECRET_KEY": KEY}


@pytest.mark.parametrize("old", ["PUNCTUAL_STOP_GRACE", "SECRET_KEY_SECOND", "PUNCTUAL_SECRET_KEY"])
def test_config_stores_no_old_name(tmp_path, old):
    with pytest.raises(StartError, match=f"^{old}: rename it to {RENAMED[old]}"):
        config.set_values(tmp_path, {old: KEY})
    assert settings_file.read(tmp_path) == {}


def test_the_secrets_for_kubernetes_are_not_written_without_an_old_second_key():
    users = ("REDIS", "OWNER", "WEB", "BEAT", "WORKER", "FLOWER", "FLOWER_BROKER")
    env = {"PATH": os.environ["PATH"], "PUNCTUAL_ADMIN_KEY_SECOND": KEY} | {f"{user}_PASSWORD": KEY for user in users}
    argv = ["sh", ROOT / "deploy/kubernetes/secrets.sh"]
    result = subprocess.run(argv, env=env, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (1, "")
    assert "rename it to PUNCTUAL_ADMIN_KEY_FALLBACK" in result.stderr
