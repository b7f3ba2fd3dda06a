"""A known secret is found whole, by its secret parts, and in pieces. Ordinary text and data stay."""

import base64
import html
import json
import random
import re
import shlex
import string
import subprocess
import textwrap
from urllib.parse import quote, quote_plus

import pytest
import requests
from cryptography.hazmat.primitives import serialization as keys
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from app.secret_search import Search, parts
from app.secret_search.stream import MaskedStream

ALPHANUMERIC = string.ascii_letters + string.digits
PRINTABLE = ALPHANUMERIC + string.punctuation


def token(length, alphabet=ALPHANUMERIC, seed=1):
    return "".join(random.Random(f"{length} {seed}").choices(alphabet, k=length))


def search(*values, finds_pieces=True):
    return Search((part for value in values for part in parts.find(value)), finds_pieces=finds_pieces)


def b64(text):
    return base64.b64encode(text.encode()).decode()


def leaks(secret, text, length=8):
    shown = re.sub("[^A-Za-z0-9*]", "", text)
    secret = re.sub("[^A-Za-z0-9]", "", secret)
    return [secret[at : at + length] for at in range(len(secret) - length + 1) if secret[at : at + length] in shown]


def pem(key, form=keys.PrivateFormat.PKCS8):
    return key.private_bytes(keys.Encoding.PEM, form, keys.NoEncryption()).decode().strip()


def jwt(seed):
    claims = json.dumps({"iss": "https://login.example.com/", "aud": "orders", "sub": f"user{seed}"})
    return ".".join([b64('{"alg":"HS256","typ":"JWT"}'), b64(claims).rstrip("="), token(43, seed=seed)])


PASSWORD, TOKEN = "Vx7qLm2Rt9pZ", token(40)
KEY = f"-----BEGIN PRIVATE KEY-----\n{textwrap.fill(token(1624, ALPHANUMERIC + '+/'), 64)}\n-----END PRIVATE KEY-----"
ACCOUNT = {
    "type": "service_account",
    "project_id": "shop-prod-4f9a8c",
    "private_key": f"{KEY}\n",
    "client_email": "nightly-export@shop-prod-4f9a8c.iam.gserviceaccount.com",
    "client_id": "108412345678901234567",
    "token_uri": "https://oauth2.googleapis.com/token",
}
DJANGO = "gd)=$2#3je(u@+h!4ka@f#qhhncl(^zc1)+j5*eu7k2w9x0v3m"
HOST = "shop-1.c9akciq32xyz7fkq.eu-west-1.rds.example.com"
ORDINARY = f"{HOST} reporting_user_1 shop_production_2090 require Bearer true 5432 x-oauth-basic"


@pytest.mark.parametrize(
    ("value", "part"),
    [
        (f"postgres://reporting_user_1:{PASSWORD}@{HOST}:5432/shop_production_2090?sslmode=require", PASSWORD),
        (f"mysql://reporting_user_1:p%40ss%2FW0rd9@{HOST}/shop_production_2090", "p@ss/W0rd9"),
        (f"jdbc:sqlserver://{HOST};user=reporting_user_1;password={PASSWORD};encrypt=true", PASSWORD),
        (f"https://{HOST}/services/shop_production_2090/{TOKEN}", TOKEN),
        (f"https://{HOST}/bot7012345678:{TOKEN}/sendMessage", TOKEN),
        (f"https://{HOST}/a?user=reporting_user_1&apikey={PASSWORD}&v=1", PASSWORD),
        (f"https://{HOST}/a?sv=2090&sig=Zq81m%2BWv03Lp%3D", "Zq81m+Wv03Lp="),
        (f"https://{TOKEN}@{HOST}/7", TOKEN),
        (f"host={HOST} password={PASSWORD} user=reporting_user_1", PASSWORD),
        (f"host={HOST} password='two w0rds\\'9' dbname=shop_production_2090", "two w0rds'9"),
        (f"Server={HOST};Pwd={{a;b}}}}9Xq7w}};User Id=reporting_user_1", "a;b}9Xq7w"),
        (f"Server={HOST};Password=two w0rds 9;User Id=reporting_user_1;", "two w0rds 9"),
        (f"AccountName=reporting_user_1;AccountKey={TOKEN}==;EndpointSuffix={HOST}", f"{TOKEN}=="),
        (f"Endpoint=sb://{HOST}/;SharedAccessKey={TOKEN};Authentication=shop_production_2090", TOKEN),
        (json.dumps({"partition_key": "shop_production_2090", "signing_key": PASSWORD}), PASSWORD),
        (f"reporting_user_1:{PASSWORD}", PASSWORD),
        (f"reporting_user_1:{PASSWORD}@tcp({HOST}:3306)/shop_production_2090", PASSWORD),
        (f"{HOST}:5432:shop_production_2090:reporting_user_1:{PASSWORD}", PASSWORD),
        (f"machine {HOST} login reporting_user_1 password {PASSWORD}", PASSWORD),
        (f'export DB_HOST={HOST}\nexport DB_PASS="{PASSWORD}" # new', PASSWORD),
        (f"DB_HOST={HOST}\r\nCACHE=redis://:{PASSWORD}@{HOST}\r\n", PASSWORD),
        (f"[default]\nuser = reporting_user_1\naws_secret_access_key = {TOKEN}", TOKEN),
        (f"db:\n  host: {HOST}\n  password: {PASSWORD}  # new", PASSWORD),
        (f"Bearer {PASSWORD}", PASSWORD),
        (f"Authorization: Bearer {PASSWORD}", PASSWORD),
        (f"Basic {b64(f'reporting_user_1:{PASSWORD}')}", PASSWORD),
        (json.dumps({"a": [{"credentials": {"host": HOST, "user": "reporting_user_1", "x": PASSWORD}}]}), PASSWORD),
        (json.dumps({"token_type": "Bearer", "dsn": f"host={HOST} password={PASSWORD}"}), PASSWORD),
        (json.dumps({"host": HOST, "d": TOKEN}), TOKEN),
        (b64(json.dumps({"host": HOST, "secret": PASSWORD})), PASSWORD),
        (json.dumps(ACCOUNT, indent=2), KEY),
        (json.dumps({"password_db": PASSWORD, "auth_user": "reporting_user_1"}), PASSWORD),
        (json.dumps({"token_prod_db": PASSWORD}), PASSWORD),
        (json.dumps({"passwords": {"db": PASSWORD, "mail": TOKEN}}), PASSWORD),
        (json.dumps({"passwords": {"db": PASSWORD, "mail": TOKEN}}), TOKEN),
        (json.dumps({"passwords": {"db": "aB3$x!7q#Lm2"}}), "aB3$x!7q#Lm2"),
        (json.dumps({"PUBLIC_API_SECRET": PASSWORD}), PASSWORD),
        (json.dumps([{"name": "DB_HOST", "value": HOST}, {"name": "DB_PASSWORD", "value": PASSWORD}]), PASSWORD),
        (json.dumps({"db": f"reporting_user_1:{PASSWORD}@tcp({HOST})/d"}), PASSWORD),
        (json.dumps({"password": 8372619405, "port": 5432}), "8372619405"),
        (json.dumps({"password": "correct.horse.battery"}), "correct.horse.battery"),
        (f"https://{HOST}/a?appid={TOKEN}", TOKEN),
        (f"https://{HOST}/a?code={PASSWORD}", PASSWORD),
        (f"https://{HOST}/{TOKEN}?thread={token(24)}", TOKEN),
        (f"https://{TOKEN}:x-oauth-basic@{HOST}/a", TOKEN),
        (f"rediss://{TOKEN}@{HOST}:6379", TOKEN),
    ],
    ids=lambda text: text[:30],
)
@pytest.mark.parametrize("finds_pieces", [False, True])
def test_a_secret_part_is_masked_like_the_whole_and_ordinary_parts_stay(value, part, finds_pieces):
    mask = search(value, finds_pieces=finds_pieces).mask
    for text in (value, part, quote(part, safe=""), json.dumps(part)[1:-1]):
        assert mask(f"<{text}>") == "<***>"
    assert mask(ORDINARY) == ORDINARY


@pytest.mark.parametrize(
    ("template", "ordinary"),
    [
        ('{"credentials": {"key": "TOKEN", "a": "%s"}}', "production-eu analytics_prod COMPUTE_WH 2027-01-08"),
        ('{"credentials": {"key": "TOKEN", "client_id": "%s", "db": "%s"}}', "d8f7g6h5j4k3l2"),
        ('{"auth": {"client_secret": "TOKEN", "a": "%s"}}', f"shop.eu.auth0.com https://api.shop.com {HOST}:5432"),
        ('{"token": "TOKEN", "token_expiry": "%s"}', "2027-01-08T16:00:00.123456Z 1799424000"),
        ('{"token": "TOKEN", "appId": "%s", "public_key": "%s"}', "72f988bf-86f1-41af-91ab-2d7cd011db47"),
        ('{"token": "TOKEN", "repository": "%s"}', "git@example.com:acme/shop.git mailto:ops@example.com"),
        ("A=TOKEN\nSESSION_COOKIE_DOMAIN=%s", "shop.example.com .shop.example.com"),
        ("https://x:TOKEN@git.example.com/acme/%s", "i18n-service e2e-test-suite appA1b2C3d4E5f6G7"),
        ("https://example.com/%s?token=TOKEN", "sales_v2b_eu.csv 72f988bf-86f1-41af-91ab-2d7cd011db47"),
        ("https://example.com/v0/%s?a=1&api_key=TOKEN", "appA1b2C3d4E5f6G7"),
        ('[{"key": "%s", "value": "TOKEN"}]', "DB_PASSWORD"),
        ("postgres://%s:TOKEN@db/%s", "d8f7g6h5j4k3l2"),
    ],
)
def test_the_ordinary_parts_of_a_structured_secret_stay(template, ordinary):
    for part in ordinary.split():
        mask = search(template.replace("%s", part).replace("TOKEN", TOKEN)).mask
        assert mask(f"{part} {TOKEN}") == f"{part} ***"


@pytest.mark.parametrize("indent", [None, 2])
def test_a_parsed_service_account_shows_all_but_its_key(indent):
    assert search(json.dumps(ACCOUNT, indent=indent)).mask(str(ACCOUNT)) == str(ACCOUNT | {"private_key": "***"})


def test_an_ordinary_password_is_masked_only_after_its_name():
    mask = search('{"user": "shop", "password": "sunshine"}', "host=db password=winter").mask
    assert mask("sunshine {'password': 'sunshine'}") == "sunshine {'password': '***'}"
    assert mask("winter password=winter") == "winter password=***"
    assert search('{"user": "shop", "pin": 4821}').mask("4821 {'pin': 4821}") == "4821 {'pin': ***}"


OWN_ESCAPES = [
    *"\\'\"%=&; aZ7ä",
    "%5C",
    "%5c",
    "%22",
    "%27",
    "%25",
    "=22",
    "=5C",
    "&quot;",
    "&#39;",
    "u0022",
    "x27",
    "134",
]


@pytest.mark.parametrize("seed", range(20))
def test_a_secret_that_contains_escapes_is_masked_in_data_and_output(seed):
    chance = random.Random(seed)
    secrets = ["Xk7%5Cq9ZpLm", "Xk7'%22pLm9", 'Tr0ub"=22x', "%5C" * 80, quote(token(16, PRINTABLE, seed), safe="")]
    secrets += ["Xk7q" + "".join(chance.choices(OWN_ESCAPES, k=length)) + "pLm9" for length in (2, 4, 8, 16, 150)]
    for secret in secrets:
        for found in (search(secret), search(secret, finds_pieces=False)):
            for text in (secret, json.dumps(secret)[1:-1]):
                assert found.mask(f"<{text}>") == "<***>"
        assert in_chunks(MaskedStream(search(secret)), f"<{secret}>", chance, 9) == "<***>"


@pytest.mark.parametrize("secret", ["k9'Tr4w2xpLq", "a b$c\"d'e\\f!9", "\\\\\\'x7Kq'\\", "pä55\twörd😀9"])
@pytest.mark.parametrize(
    "script", ['set -x; : "-p$S"', 'printf %q "$S"', 'echo "${S@Q}"', "declare -p S", 'set -x; : "${S@Q}"']
)
def test_a_short_secret_is_masked_however_bash_quotes_it(secret, script):
    ended = subprocess.run(["bash", "-c", script], env={"S": secret}, capture_output=True, check=True)
    assert "***" in search(secret).mask((ended.stdout + ended.stderr).decode())


ENCODINGS = [str, repr, shlex.quote, json.dumps, html.escape, quote, quote_plus, lambda text: quote(json.dumps(text))]


@pytest.mark.parametrize("length", [12, 40, 250, 300, 8192])
@pytest.mark.parametrize("encode", ENCODINGS)
def test_an_escaped_secret_is_masked_in_data(length, encode):
    for seed in range(5 if length < 1000 else 1):
        secret = token(length, PRINTABLE + " ä", seed)
        assert len(search(secret, finds_pieces=False).mask(encode(secret))) < 16


@pytest.mark.parametrize(
    "encode",
    [
        lambda text: requests.Request("GET", f"https://example.com/?{text}").prepare().url.partition("?")[2],
        requests.utils.requote_uri,
        lambda text: html.escape(text, quote=False),
        lambda text: html.escape(text).replace("&#x27;", "&#39;"),
    ],
)
@pytest.mark.parametrize(
    "secret", [token(301, PRINTABLE.replace("%", "")), "it's <b> & more, " * 20 + "ends", "!@$^&*<'" * 40], ids=len
)
@pytest.mark.parametrize("finds_pieces", [False, True])
def test_a_long_secret_is_masked_if_only_some_of_its_characters_are_escaped(encode, secret, finds_pieces):
    assert search(secret, finds_pieces=finds_pieces).mask(f"a {encode(secret)} b") == "a *** b"


@pytest.mark.parametrize(
    "secret",
    [token(32, "0123456789abcdef"), f"sk-live-{token(100)}", token(88, ALPHANUMERIC + "+/"), token(8192), KEY, DJANGO],
    ids=len,
)
@pytest.mark.parametrize(
    "tool",
    [
        lambda text: textwrap.fill(text, 10, break_on_hyphens=False),
        lambda text: text[:-3],
        lambda text: text[-60:-8],
        lambda text: f"{text[:12]}...{text[-13:]}",
        lambda text: quote(text[3:], safe=""),
        lambda text: repr(text[3:]),
    ],
)
def test_a_long_random_secret_is_masked_in_pieces(secret, tool):
    body = secret.replace("PRIVATE KEY", "").removeprefix("sk-live-")
    assert leaks(body, search(secret).mask(tool(secret))) == []


@pytest.mark.parametrize("secret", [PASSWORD, token(100), KEY], ids=len)
@pytest.mark.parametrize("before", range(48, 54))
def test_wrapped_base64_is_masked(secret, before):
    encoded = b64("." * before + secret)
    assert leaks(encoded[before * 4 // 3 :], search(secret).mask(textwrap.fill(encoded, 76))) == []


def test_data_is_searched_for_whole_values_and_lines_only():
    mask = search(TOKEN, KEY, finds_pieces=False).mask
    assert mask(f"{TOKEN[:-1]}, {TOKEN}, {KEY.splitlines()[3]}") == f"{TOKEN[:-1]}, ***, ***"


@pytest.mark.parametrize(
    ("secret", "text"),
    [
        (jwt(1), jwt(2)),
        (f"Bearer {jwt(1)}", jwt(2)),
        (HOST + "/private", f"connecting to {HOST}"),
        (f"sk-ant-production-{TOKEN}", f"sk-ant-production-{token(41)}"),
        ("the quarterly report is ready for review", "the quarterly report is ready."),
        ("ProductionDatabasePassword2090", "ProductionDatabase"),
        (f"{TOKEN}{'0' * 20}", "0" * 30),
        ("MyCompanyDatabase#2027!", "MyCompanyDatabase connected"),
        ("postgres://app:AcmeAnalytics_2027x9@db/acme", "schema AcmeAnalytics ready"),
        (f"AcmeAnalytics{TOKEN}", "schema AcmeAnalytics ready"),
        (f"{TOKEN}_NIGHTLY_export_2027", "nightly NIGHTLY export 2027"),
    ],
    ids=lambda text: text[:20],
)
def test_pieces_come_only_from_random_parts(secret, text):
    assert search(secret).mask(text) == text


@pytest.mark.parametrize("form", [keys.PrivateFormat.PKCS8, keys.PrivateFormat.OpenSSH])
@pytest.mark.parametrize(
    "generate",
    [
        lambda: rsa.generate_private_key(65537, 2048),
        lambda: ec.generate_private_key(ec.SECP256R1()),
        ed25519.Ed25519PrivateKey.generate,
    ],
)
def test_a_private_key_hides_neither_its_public_key_nor_another_key(generate, form):
    key = generate()
    mask = search(pem(key, form)).mask
    for text in (
        key.public_key().public_bytes(keys.Encoding.OpenSSH, keys.PublicFormat.OpenSSH).decode(),
        key.public_key().public_bytes(keys.Encoding.PEM, keys.PublicFormat.SubjectPublicKeyInfo).decode(),
        pem(generate(), form),
    ):
        assert mask(text) == text


def test_the_lines_of_a_shortened_key_are_masked():
    key = pem(rsa.generate_private_key(65537, 2048))
    first, *lines = key.splitlines(keepends=True)[:12]
    assert search(key).mask(first + "".join(lines)).replace("***", "").strip() == first.strip()


def test_the_first_line_of_a_short_key_is_secret():
    line = pem(ed25519.Ed25519PrivateKey.generate()).splitlines()[1]
    key = f"-----BEGIN PRIVATE KEY-----\n{line}\n-----END PRIVATE KEY-----"
    assert leaks(line[22:], search(key).mask(line[:-2])) == []


@pytest.mark.parametrize("secret", ["пароль " * 1170, "a=" * 4096, "[" * 8192, "\\" * 8192], ids=len)
def test_a_long_secret_is_masked_whatever_its_characters_are(secret):
    for text in (secret, json.dumps(secret)[1:-1], quote(secret)):
        assert search(secret).mask(f"<{text}>") == "<***>"


def test_the_text_between_two_secrets_stays():
    assert search(TOKEN).mask(f"{TOKEN}, {TOKEN}\n{TOKEN[:20]} и {TOKEN[:20]}") == "***, ***\n*** и ***"


def in_chunks(stream, text, chance, longest):
    shown, at = [], 0
    while at < len(text):
        size = chance.randint(1, longest)
        shown.append(stream.add(text[at : at + size]))
        at += size
    return "".join(shown) + stream.add("", is_last=True)


@pytest.mark.parametrize("seed", range(30))
def test_a_stream_in_random_chunks_equals_the_whole_text_masked(seed):
    chance = random.Random(seed)
    values = ["k9'Tr4w2/pLq", TOKEN, token(400, ALPHANUMERIC + "+/"), " ".join(["long", "phrase"] * 30) + " ends"]
    found = search(*values)
    words = [*values, *(quote(value, safe="") for value in values), "row 12", "100%", "\n", "a\\b", HOST]
    text = " | ".join(chance.choices(words, k=20))
    shown = in_chunks(MaskedStream(found), text, chance, chance.choice([1, 9, 200]))
    assert shown.replace("k9%", "") == found.mask(text)  # three characters of an escaped secret are not held back


@pytest.mark.parametrize("seed", range(30))
def test_a_stream_shows_at_most_the_first_characters_of_a_piece(seed):
    chance, secret = random.Random(seed), token(300)
    text = textwrap.fill(secret[chance.randrange(50) : -chance.randrange(1, 50)], chance.randint(4, 80))
    shown = in_chunks(MaskedStream(search(secret)), text, chance, chance.choice([1, 9, 200]))
    assert len(re.sub(r"[*\n]", "", shown)) < 8


def test_a_line_that_ends_with_a_secret_is_shown_at_once():
    stream = MaskedStream(search(TOKEN, token(300) + "=="))
    lines = [f"a {TOKEN}\n", f"b {token(300)}==\n", f"c {TOKEN[:30]}\n", f"{TOKEN[30:33]}\n"]
    assert list(map(stream.add, lines)) == ["a ***\n", "b ***\n", "c ***\n", "***\n"]


@pytest.mark.parametrize("text", ["Connecting to the database\n", "Connecting to the database\n..."])
def test_a_long_compound_secret_holds_back_no_finished_line(text):
    secret = json.dumps({"database": {"host": HOST, "password": TOKEN, "note": "x " * 120}})
    stream = MaskedStream(search(secret))
    assert stream.add(text) == text
    assert stream.add(f" {secret[:150]}") + stream.add(f"{secret[150:]}\n") == ' {"***\n'


@pytest.mark.parametrize("unit", [TOKEN, TOKEN[:20], TOKEN[:9], "a", ".", "\\"])
def test_a_stream_keeps_little_of_repetitive_output(unit):
    stream = MaskedStream(search(TOKEN, "a" * 300 + "b"))
    stream.add(TOKEN[:9])
    for _ in range(50):
        stream.add(unit * 1000)
    assert len(stream.rest) < 2000
