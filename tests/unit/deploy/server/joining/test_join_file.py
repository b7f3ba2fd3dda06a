"""The join file, the names in it, and the certificates of a server."""

import io
import socket
import ssl
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime

import pytest
import redis
from cryptography import x509

from app.redis import private_authority
from app.settings import Settings, hints
from deploy.server.commands.doctor import joined_machine
from deploy.server.folder import data_folder, machine_names
from deploy.server.joining import certificates, join_file, ports, register
from deploy.server.supervisor import StartError

AUTHORITY, KEY = certificates.create_authority()
FILE = join_file.JoinFile(
    name="web2",
    address="server.example.com",
    database_port=7432,
    redis_port=7379,
    password="p" * 43,
    settings={"PUNCTUAL_QUEUE_PREFIX": "punctual.q."},
    authority=AUTHORITY,
)
TEXT = FILE.render()
URLS = dict.fromkeys(("REDIS_URL", "BROKER_URL"), "redis://x") | {"DATABASE_URL": "postgresql://x"}


def read(content):
    return join_file.read(io.BytesIO(content), "the file")


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode(),
        TEXT.rstrip().encode(),
        TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
        TEXT.replace("\n", " \n\n    ").encode(),
        f"Added web2.\n{TEXT}Connection to server closed.\n".encode(),
    ],
    ids=["plain", "no-last-newline", "windows", "pasted", "with-messages"],
)
def test_a_join_file_is_read_as_it_was_written(content):
    assert read(content) == FILE


def test_a_file_that_is_cut_off_anywhere_is_refused_without_showing_its_password():
    for length in range(1, len(TEXT.rstrip())):
        with pytest.raises(StartError, match="the file is cut off") as error:
            read(TEXT[:length].encode())
        assert "ppp" not in str(error.value)


def test_a_file_without_one_of_its_lines_is_refused():
    lines = TEXT.splitlines()
    for index, line in enumerate(lines):
        if not line.startswith(("#", "format", "PUNCTUAL_")):
            with pytest.raises(StartError, match="damaged"):
                read("\n".join(lines[:index] + lines[index + 1 :]).encode())


def test_two_files_in_one_are_refused():
    with pytest.raises(StartError, match="several machines"):
        read((TEXT + replace(FILE, name="web3").render()).encode())


def test_a_newer_format_asks_for_an_upgrade():
    with pytest.raises(StartError, match="newer release"):
        read(TEXT.replace("format=1", "format=2").encode())


def test_a_file_cannot_change_other_settings():
    assert read(f"PUNCTUAL_SHELL=on\nLD_PRELOAD=x\n{TEXT}".encode()) == FILE


@pytest.mark.parametrize(
    ("typed", "address"),
    [("Server.Example.com.", "server.example.com"), ("[2001:DB8::0001]", "2001:db8::1"), ("10.0.0.1", "10.0.0.1")],
)
def test_addresses_are_normalized(typed, address):
    assert machine_names.parse_address(typed) == address


@pytest.mark.parametrize("typed", ["https://a.example", "a.example:7432", "0.0.0.0", "10.0.1", "a b", "a,b", "root@a"])
def test_an_address_must_be_only_a_host(typed):
    with pytest.raises(StartError, match="without a scheme or a port"):
        machine_names.parse_address(typed)


@pytest.mark.parametrize(
    ("addresses", "opened"),
    [(["localhost", "::1"], ["127.0.0.1", "::1"]), (["localhost", "10.0.0.1"], ["*"]), (["a.example"], ["*"])],
)
def test_only_loopback_addresses_keep_the_ports_private(addresses, opened):
    assert register.listening_addresses(addresses) == opened


def test_a_certificate_is_valid_for_its_addresses_and_never_expires(tmp_path):
    issued = certificates.issue(AUTHORITY, KEY, ["server.example.com", "2001:db8::1"])
    (tmp_path / "server.pem").write_text(issued)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(tmp_path / "server.pem")
    client = ssl.create_default_context(cadata=AUTHORITY)
    client.verify_flags |= ssl.VERIFY_X509_STRICT

    def shake_hands(host):
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = client.wrap_bio(back, there, server_hostname=host), server.wrap_bio(there, back, server_side=True)
        for end in ends:
            with pytest.raises(ssl.SSLWantReadError):
                end.do_handshake()
        ends[0].do_handshake()

    shake_hands("server.example.com")
    shake_hands("2001:db8::1")
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands("other.example.com")
    for text in (AUTHORITY, issued):
        assert x509.load_pem_x509_certificate(text.encode()).not_valid_after_utc > datetime(9999, 1, 1, tzinfo=UTC)


def test_a_machine_refuses_a_redis_whose_certificate_names_another_host(tmp_path):
    (tmp_path / "authority.pem").write_text(AUTHORITY)
    (tmp_path / "server.pem").write_text(certificates.issue(AUTHORITY, KEY, ["server.example.com"]))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server.pem")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as executor:
        listener.settimeout(30)
        executor.submit(lambda: context.wrap_socket(listener.accept()[0], server_side=True).close())
        host, port = listener.getsockname()
        connection = private_authority.Connection(host=host, port=port, ssl_ca_certs=str(tmp_path / "authority.pem"))
        with pytest.raises(redis.ConnectionError, match="IP address mismatch"):
            connection.connect()


def test_git_ignores_the_files_with_logins_in_a_folder_that_the_user_has_created(tmp_path, capsys):
    data_folder.prepare(tmp_path, ())
    fields = {"addresses": ["a"], "database_port": 1, "redis_port": 2, "passwords": {}}
    register.write(tmp_path, register.Register(**fields, authority=AUTHORITY, authority_key=KEY))
    join_file.store(tmp_path, FILE)
    assert capsys.readouterr().err == ""
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    assert subprocess.check_output(["git", "status", "--short"], cwd=tmp_path) == b"?? .gitignore\n"


def test_a_damaged_register_is_reported_without_its_passwords(tmp_path):
    (tmp_path / "punctual-machines.json").write_text('{"passwords": {"web2": "very-secret-password"}}')
    with pytest.raises(StartError, match="is damaged") as error:
        register.read(tmp_path)
    assert "very-secret" not in str(error.value)


@pytest.mark.parametrize(("external", "has_shards"), [(["BROKER_URL"], False), ([], True)])
def test_a_server_with_own_stores_or_shards_explains_what_to_do_instead(external, has_shards):
    with pytest.raises(StartError, match="`punctual worker -Q NAME`"):
        ports.check_stores(external, has_shards=has_shards)


@pytest.mark.parametrize("queues", ["a b", "a;b", "$HOME", "punctual.dead", "celery", "app:default"])
def test_the_queues_of_a_server_must_be_its_own(queues):
    with pytest.raises(ValueError, match="PUNCTUAL_SERVER_QUEUES: "):
        Settings.read(URLS | {"PUNCTUAL_SERVER_QUEUES": queues})


def test_a_hint_for_a_machine_has_no_path_of_the_server(monkeypatch):
    monkeypatch.setenv(hints.INVOCATION_VARIABLE, '{"program": "sudo v/punctual", "folder": "/a b", "data": "/d"}')
    expected = "On the machine web2, run `punctual config set A=b && punctual reload`."
    assert hints.for_machine(hints.config_hint("A=b"), "web2") == expected


def test_doctor_keeps_a_cause_of_several_sentences_apart_from_its_remedy(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise OSError(0, "No route. Try later")

    monkeypatch.setattr(socket, "create_connection", refuse)
    join_file.path(tmp_path).write_text(TEXT)
    finding = next(joined_machine.examine(tmp_path, None, is_running=False))
    assert finding.text == "cannot connect to port 7432 of server.example.com: No route. Try later"
    assert finding.remedy.startswith("Check that the server runs")
