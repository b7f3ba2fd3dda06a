"""The command line finds the server of the current folder."""

import pytest

from punctual.cli import local_server


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("PUNCTUAL_KEY", "PUNCTUAL_KEY_FILE"):
        monkeypatch.delenv(name, raising=False)
    path = tmp_path / ".data/client.env"
    path.parent.mkdir()
    path.touch(mode=0o600)
    path.write_text("export PUNCTUAL_URL='http://[::1]:81/api/v1'\nexport PUNCTUAL_KEY='a key='\n")
    return path


@pytest.mark.usefixtures("file")
def test_the_address_and_the_key_are_read_as_a_shell_would():
    assert local_server.find() == ("http://[::1]:81/api/v1", "a key=")


def test_a_file_that_git_could_have_created_is_ignored(file):
    file.chmod(0o644)
    assert local_server.find() is None


@pytest.mark.usefixtures("file")
@pytest.mark.parametrize("value", ["key", ""])
def test_a_key_in_the_environment_is_never_replaced_by_the_administrators(monkeypatch, value):
    monkeypatch.setenv("PUNCTUAL_KEY", value)
    assert local_server.find() is None


@pytest.mark.parametrize("content", [b"", b"\xff\xfe\x00", b"PUNCTUAL_URL='open", b"PUNCTUAL_KEY=alone"])
def test_a_damaged_file_is_ignored(file, content):
    file.write_bytes(content)
    assert local_server.find() is None


@pytest.mark.usefixtures("file")
@pytest.mark.parametrize(
    ("url", "is_same"),
    [("http://[::1]:81", True), ("http://[::1]:81/api/v1/", True), ("http://[::1]:8", False), ("", False)],
)
def test_the_key_is_used_only_for_the_address_beside_it(url, is_same):
    assert local_server.find().is_at(url) is is_same
