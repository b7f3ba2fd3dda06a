"""The certificate that the gateway creates for itself."""

import os
import shutil
import signal
import subprocess

import pytest
from support.stores import ROOT, need


def test_the_gateway_creates_a_certificate_only_if_there_is_none(tmp_path):
    env = os.environ | {"GATEWAY_TLS": str(tmp_path), "GATEWAY_NAME": "punctual.example.com"}
    for _ in range(2):
        make_certificate(env)
        files = {file.name: file.read_bytes() for file in tmp_path.iterdir()}
    assert files.keys() == {"fullchain.pem", "key.pem"}
    certificate = subprocess.run(
        ["openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", tmp_path / "fullchain.pem"],
        check=True,
        capture_output=True,
        text=True,
    )
    assert "DNS:punctual.example.com" in certificate.stdout


def make_certificate(env):
    """Run the gateway's script, and end the process with which it renews the certificate."""
    need("openssl", there=shutil.which("openssl"))
    script = subprocess.Popen(
        [ROOT / "deploy/gateway/certificate.sh"], env=env, stderr=subprocess.DEVNULL, start_new_session=True
    )
    assert script.wait(60) == 0
    os.killpg(script.pid, signal.SIGKILL)


@pytest.mark.parametrize(("organisation", "is_renewed"), [("Made by the gateway", True), ("Example Ltd", False)])
def test_the_gateway_renews_only_its_own_certificate_before_it_expires(tmp_path, organisation, is_renewed):
    need("openssl", there=shutil.which("openssl"))
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "10"]
    command += ["-keyout", "key.pem", "-out", "fullchain.pem", "-subj", f"/O={organisation}/CN=x"]
    subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    before = (tmp_path / "fullchain.pem").read_bytes()
    make_certificate(os.environ | {"GATEWAY_TLS": str(tmp_path)})
    assert ((tmp_path / "fullchain.pem").read_bytes() != before) is is_renewed


def test_a_key_that_waits_for_its_certificate_is_kept(tmp_path):
    need("openssl", there=shutil.which("openssl"))
    subprocess.run(["openssl", "genrsa", "-out", "key.pem", "2048"], cwd=tmp_path, check=True, capture_output=True)
    key = (tmp_path / "key.pem").read_bytes()
    make_certificate(os.environ | {"GATEWAY_TLS": str(tmp_path)})
    assert (tmp_path / "key.pem").read_bytes() == key
    assert (tmp_path / "fullchain.pem").exists()
