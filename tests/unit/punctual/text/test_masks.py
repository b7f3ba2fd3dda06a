"""The rule for secrets masks the secret, and nothing around it."""

import json
import random
import sys

import pytest

from app import redaction
from punctual.text import masks

SECRET = "Zq81mWv03LpXa7"

WITH_SECRET = [
    "https://example.com/?a=1&token=<>&b=2#top",
    "https://example.com/#access_token=<>",
    "https://example.com/?user[password]=<>&user[name]=ann",
    "https://shop.azurewebsites.net/api/run?code=<>",
    "https://example.com/cron.php?cron_key=<>",
    "https://example.com/cron/<>",
    "https://hc-ping.com/<>/fail",
    "https://n8n.example.com/webhook/<>?day=3",
    "https://hooks.slack.com/services/<>",
    "https://hooks.zapier.com/hooks/<>",
    "https://discord.com/api/webhooks/<>",
    "https://api.telegram.org/bot<>",
    "https://<>@github.com/shop.git",
    "user=ann&password=<>&remember=1",
    "Server=db;Password=<>;Initial Catalog=shop",
    "AccountName=shop;AccountKey=<>;EndpointSuffix=core.windows.net",
    "host=db password=<> dbname=shop",
    "DB_PASS=<> STRIPE_KEY=<> ./charge",
    "A=1\nTOKEN=<>\nB=2",
    '"A=1\\nTOKEN=<>\\nB=2"',
    "mysqldump -u shop -p<> shop | gzip",
    "cd /srv\nmysqldump \\\n  -p<> shop\nmkdir -pv old",
    "curl -u deploy:<> -H 'X-Api-Key: <>' https://example.com",
    "Authorization: Bearer <> was rejected",
    "curl -H 'Token: <>' -H \"api_key:<>\" https://example.com",
    "Command '['mysqldump', '-p<>', '--token', '<>', 'shop']' returned non-zero exit status 1.",
    '["curl", "-u", "bob:<>"]',
    "curl -u <>: https://example.com",
    "mysqldump\t-uroot\t-p<>; sshpass  -p <> ssh -p 22 db",
    "HTTPSConnectionPool(host='hooks.slack.com', port=443): Max retries exceeded with url: /cron/<> (Caused by",
    "https://example.com/?token[]=<>",
    "aws configure set aws_secret_access_key <>",
    "Cookie: <>\nAccept: text/html",
    "backup --password <> --to /srv",
    "backup --secret-value <>",
    "db:\n  password: <>\n  host: db",
    "password = <>",
    "Invalid token: <> (expired)",
    "{'user': 'ann', 'password': '<>', 'error': 'quota exceeded'}",
    "{'token_count': 9000, 'api_key': b'<>', 'error': 'quota exceeded'}",
    '{"url":"https://example.com/?token=<>","n":1}',
    '{"password":\n  "<>"}',
    r'"{\"client_secret\": \"<>\", \"n\": 1}"',
    '{"password"=>"<>"}',
    "<login><password><></password><user>ann</user></login>",
    "-----BEGIN OPENSSH PRIVATE KEY-----\n<>-----END OPENSSH PRIVATE KEY-----",
]

WITHOUT_SECRET = [
    "signatures=12 tokens=1234 passwords_expired=2 pass=12 fail=0",
    "{'token_count': 9000, 'max_tokens': 4096, 'token': None, 'error': 'quota exceeded'}",
    "summarize --max-tokens 500 --clear-cookies all --password-file /etc/login --sort-key name",
    "AuthenticationError: 401 Unauthorized",
    "TokenExpiredError: jwt expired at 2090-01-02T03:04:05Z",
    'password authentication failed for user "shop"',
    "Cannot open 'token.json': [Errno 2] No such file or directory",
    "duplicate key value violates unique constraint: Key (id)=(12) already exists",
    "SyntaxError: Unexpected token: '<'",
    "KeyError: 'token'",
    "--- PASS: TestLogin2 (0.01s)",
    "404 for https://api.example.com/orders/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278",
    "https://docs.example.com/d/1BxiMVs0XRA5nFMdKvBdBZjgmUUqptlbs74OgvE2upms/edit",
    "https://example.com/cron/send-daily-report/2090?code=DE",
    "https://example.com/?token={{secret.A}}&key={{url:caused_by.result.key}}",
    "postgres://shop:{{secret.DB}}@db/shop",
    "postgres://shop:$PASSWORD@db/shop",
    "ssh://git@example.com/shop",
    '{"url":"https://example.com","to":"ann@example.com"}',
    "sort_key=created_at cache_key=5bf66975d4c7",
    '    password = os.environ["DB"]\n    Client(api_key=settings.API_KEY, token=read_token())',
    "{'Code': 'NoSuchKey', 'Key': 'reports/2090.csv', 'key': 'PROJ-123', 'pass': 1200}",
    "{'token_usage': {'in': 1, 'out': 2}, 'password': ['This password is too short.']}",
    "token: expired\nunexpected token: 'else'\n    connect(password=password, host=host)",
    'WWW-Authenticate Bearer error="invalid_token"',
    "TOKEN= run a1b2c3d4e5",
    "key=invoices/2090-01.csv, sort key=name, Authorization: denied for shop 7",
    "php artisan auth:clear-resets",
]


@pytest.mark.parametrize("form", WITH_SECRET)
def test_only_the_secret_of_a_text_is_masked(form):
    shown = form.replace("<>", "***")
    assert masks.mask({"text": [form.replace("<>", SECRET)]}) == {"text": [shown]}
    assert masks.mask_text(shown) == shown
    assert redaction.contains_inner_mask(shown)


@pytest.mark.parametrize("text", WITHOUT_SECRET)
def test_causes_figures_ids_and_references_stay(text):
    assert masks.mask_text(text) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("postgres://shop:a/b#c@db/shop", "postgres://***@db/shop"),
        ("redis://:a@b@cache/0", "redis://***@cache/0"),
        ("Login(password='a b', host='db')", "Login(password=***, host='db')"),
        ("{ password: 'hunter', host: 'db' }", "{ password: ***, host: 'db' }"),
        ("password=k9'Tr4;w2&xp next", "password=*** next"),
        ("mysql -p'k9'\\''Tr4' shop", "mysql -p*** shop"),
        ('Cookie: a="1"; b=2', "Cookie: ***"),
        ("curl -H 'Authorization: OAuth abc' example.com", "curl -H 'Authorization: ***' example.com"),
        ("Authorization: GenieKey abc123 was rejected", "Authorization: *** was rejected"),
        ("{'token': 'cut…\nValueError: it's full", "{'token': '***\nValueError: it's full"),
        ("{'token': UUID('5bf66975'), 'n': 1}", "{'token': '***', 'n': 1}"),
        ('{"password": "kqz(8Hd", "secret": "$ecret"}', '{"password": "***", "secret": "***"}'),
        ("pg://app:abc(9X2k@db password=kqz[8Hd72", "pg://***@db password=***"),
        (
            "SENDGRID_KEY=SG.Zq81mWv03L.pXa7 send --account-key Zq81mW/v03LpXa7",
            "SENDGRID_KEY=*** send --account-key ***",
        ),
        ("url: /services/T0/B0/abc (host hooks.slack.com)", "url: /services/T0/B0/*** (host hooks.slack.com)"),
        ("{'credentials': {'a': '}', 'b': [1]}, 'error': 'full'}", "{'credentials': '***', 'error': 'full'}"),
        ("{'credentials': {'a': 'cut he", "{'credentials': '***'"),
        ('{"token": 1234}', '{"token": "***"}'),
    ],
)
def test_a_secret_is_masked_to_its_end(text, shown):
    assert masks.mask_text(text) == shown
    assert redaction.contains_inner_mask(shown)


@pytest.mark.parametrize(
    "form",
    [
        ["mysqldump", "-u", "shop", "-p<>", "shop"],
        ["/usr/bin/curl", "-u", "deploy:<>", "-H", "X-Api-Key: <>", "https://example.com/?a=1&b=2"],
        ["backup", "", "--days", 3, "--password", "<>", "--token=<>", "--to", "/srv"],
        ["docker", "run", "-e", "DB_PASSWORD=<>", "-H", "private-token:<>", "shop"],
        ["sshpass", "-p", "<>", "ssh", "-p", "22", "db"],
    ],
)
@pytest.mark.parametrize("secret", [SECRET, "a&b;c", "$ecret1'x", "abc(9X2k", "ab;;cd9X"])
def test_the_words_of_a_command_are_masked_one_by_one(form, secret):
    def filled(value):
        return [word.replace("<>", value) if isinstance(word, str) else word for word in form]

    assert masks.mask(filled(secret)) == filled("***")
    assert masks.mask(filled("{{secret.A}}")) == filled("{{secret.A}}")


def test_a_script_among_words_loses_only_its_secret():
    assert masks.mask(["sh", "-c", "TOKEN=abc run job"]) == ["sh", "-c", "TOKEN=*** run job"]
    assert masks.mask(["unlock", "--passphrase", "two words", "now"]) == ["unlock", "--passphrase", "***", "now"]


def test_a_name_and_its_value_decide_together():
    secret = {"DB_PASS": "hunter", "STRIPE_KEY": "abcdefgh", "routing_key": SECRET, "tokens": [1], "token": 1234}
    ordinary = {"max_tokens": 500, "pass": 2, "routing_key": "orders_paid", "s3_key": "a/1b2c3d4e5f", "token_file": "a"}
    assert masks.mask(secret) == dict.fromkeys(secret, "***")
    assert masks.mask(ordinary) == ordinary


@pytest.mark.parametrize(
    "part", [SECRET, "5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278", "c2354d53d2", "qwhzkvbnxmcjdlfpgrtysu"]
)
def test_a_summary_has_no_random_part_of_a_url(part):
    form = "curl https://example.com/v1beta1/sendDailyReport/<>.php?day=20900102&x=<> >/var/log/a1b2c3d4e5"
    assert masks.without_random_parts(form.replace("<>", part)) == form.replace("<>", "***")


PIECES = ["token=", "--token", "key", "Basic ", "Bearer ", "X-Token: ", "mysql ", "-p", "curl ", "-u", "/cron/", SECRET]


def random_texts(seed):
    rng = random.Random(seed)
    return ["".join(rng.choices([*PIECES, *" \n\"'@?&#\\=:{}[),é"], k=rng.randrange(7))) for _ in range(2)]


def test_a_masked_body_stays_json_and_keeps_its_other_fields():
    for secret, other in map(random_texts, range(500)):
        body = json.dumps({"n": 1, "password": secret + SECRET, "credentials": {"a": [secret, other]}, "z": 2})
        assert json.loads(masks.mask_text(body)) == {"n": 1, "password": "***", "credentials": "***", "z": 2}


def test_each_mask_is_recognised_if_it_comes_back():
    for texts in map(random_texts, range(1000)):
        shown = masks.mask(texts)
        assert redaction.contains_inner_mask(shown) == (shown != texts), texts


@pytest.mark.thorough
@pytest.mark.parametrize("piece", ["a_key=", "token=$token", "mysql ", "://a:", "'token':['", "key", "\\", "Basic "])
def test_the_calls_for_a_repetitive_text_grow_with_its_length(piece):
    def count_calls(repeats):
        calls = []
        sys.setprofile(lambda *_: calls.append(1))
        try:
            masks.without_random_parts(piece * repeats)
        finally:
            sys.setprofile(None)
        return len(calls)

    assert count_calls(8000) < 10 * count_calls(1000)
