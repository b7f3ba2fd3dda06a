"""The names and notes of a crontab import leave passwords out."""

import shlex

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from punctual.cli.importers import crontab, crontab_names

PASSWORD = "S3cr3tPw99"

WITH_PASSWORD = [
    "mysqldump -u shop -p<> shop >shop.sql",
    "/usr/bin/mariadb-dump -p'<>' shop",
    'ssh db "mysql -uroot -p<> -e flush"',
    "mysql --password=<> shop",
    "find /backup/mysql -print -exec mysqlimport -p<> shop {} +",
    "backup --password <> --to /srv",
    "backup --api-key <>",
    "backup --pass=<>",
    "PGPASSWORD=<> pg_dump shop",
    "cd /srv;DB_PASS=<> ./dump",
    "env STRIPE_KEY=<> charge",
    "curl https://deploy:<>@shop.example/cron.php",
    "redis-cli -u redis://:<>@cache save",
    'wget -qO- "https://shop.example/cron?a=1&token=<>" -O "log"',
    "wget https://shop.example/cron.php?cron_key=<>",
    "curl -fsS -u deploy:<> https://shop.example",
    "curl -sudeploy:<> https://shop.example",
    "curl --user 'deploy:<>' https://shop.example",
    'curl -H "Authorization: Bearer <>" https://shop.example',
    "curl -H 'Authorization: token <>' https://shop.example",
    "curl -H X-Api-Key:<>",
    "curl -H 'private-token:<>' https://shop.example",
    "curl hooks.slack.com/services/<>",
    "curl shop.example/cron/<>",
    """curl -d '{"user": "a", "password": "<>"}' https://shop.example""",
    "curl -d user=a -d password=<> https://shop.example",
    "curl -d hi https://hooks.slack.com/services/<>",
    "sshpass -p <> ssh -p22 db uptime",
    "sshpass -p<> scp -p a db:",
    "redis-cli -h cache -a <> bgsave",
    "mongodump -u shop -p <>",
    "zip -P <> -r all.zip /srv",
    "openssl rsa -passin pass:<> -in dump",
    "lftp -u shop,<> files.example",
    "sqlplus shop/<>@orcl @report.sql",
]

WITHOUT_PASSWORD = [
    "mkdir -p /srv/a && cp -pr a b",
    "ssh -p22 db uptime",
    "find /tmp -name core -print -prune",
    "find /backup/mysql -mtime +7 -print -delete",
    "find /backup/mongo -path ./new -prune -o -perm 600 -print0",
    "rsync -u db:/srv /srv",
    "docker run -u 1000:1000 -p8080:80 shop",
    "mysqldump -P3306 --port=3306 shop && cp -pr a b",
    "mysqldump shop | ssh -p22 db cat",
    "sshpass -f /root/login ssh -p 22 db",
    'mysqldump -p"$DB" shop',
    "mysqldump -p$(cat /root/login) shop",
    "PGPASSWORD=$DB pg_dump --no-password shop",
    "restic --password-file=/etc/restic backup",
    "GOOGLE_APPLICATION_CREDENTIALS=/etc/shop.json sync",
    "curl -u deploy:$TOKEN --key client.pem https://shop.example:8443/a@b",
    'curl -H "Authorization: Bearer $TOKEN" https://shop.example',
    "git pull ssh://git@example.com/shop",
    "ssh -o PasswordAuthentication=no db uptime",
    "openssl enc -pass file:/root/login",
    "sort --key=2 list",
    "summarize --max-tokens=500 --clear-cookies all",
    "manage.py cleartokens --days 30",
    "echo Basic plan",
    'rake secret:rotate-v2 && echo "token: refreshed"',
    "Reset password: weekly",
    "Refresh token: every 12h",
    "Send password reminders",
]


def names(text):
    return [draft.fields["name"] for draft in crontab.convert(text).drafts]


@pytest.mark.parametrize("form", WITH_PASSWORD)
def test_a_name_masks_the_password_and_a_note_recommends_a_secret(form):
    command = form.replace("<>", PASSWORD)
    result = crontab.convert(f"@daily {command}")
    [draft] = result.drafts
    assert draft.fields["name"] == form.replace("'<>'", "<>").replace("<>", "***") + " (@daily)"
    assert draft.fields["kwargs"]["argv"][2] == command
    assert "punctual secrets set" in str(result.notes)
    assert PASSWORD not in str(result.notes)
    assert crontab_names.masked(f"{command} (@daily) 2") == f"{draft.fields['name']} 2"
    assert crontab_names.masked(draft.fields["name"]) == draft.fields["name"]


@pytest.mark.parametrize("text", WITHOUT_PASSWORD)
def test_a_line_without_a_password_is_named_as_it_is_written(text):
    for lines in (f"@daily {text}", f"# {text}\n@daily true"):
        assert "password" not in str(crontab.convert(lines).notes)
    assert names(f"@daily {text}") == [f"{text} (@daily)"]


@pytest.mark.parametrize("comment", ["Dump, password: <>", "the password is <>", "was: mysql -p<>", "API token: <>"])
def test_a_comment_loses_its_password(comment):
    text = f"# {comment.replace('<>', PASSWORD)}\n@daily dump"
    assert names(text) == [f"{comment.replace('<>', '***')} (@daily)"]
    assert "its comment contains a password" in str(crontab.convert(text).notes)


@pytest.mark.parametrize("command", ["mysql -p'a b;c&d' shop", 'mysql -p"a b\\"c" shop', "mysql -p'$ecret' shop"])
def test_a_quoted_password_is_masked_whole(command):
    assert names(f"@daily {command}") == ["mysql -p*** shop (@daily)"]


@pytest.mark.parametrize("padding", range(40, 80, 3))
def test_no_part_of_a_password_stays_in_a_shortened_name(padding):
    first, second = (f"{'x' * padding} https://u:{each * 20}@shop.example/{'y' * 60}" for each in "QZ")
    assert names(f"@daily {first}") == names(f"@daily {second}")
    assert "Q" not in crontab_names.masked(crontab_names.former_name(first, "@daily"))


@settings(max_examples=300)
@given(st.text("xY7 '\"$#&;!-", max_size=8))
def test_no_character_ends_the_mask_of_a_quoted_password(middle):
    password = shlex.quote(f"k{middle}ending")
    assert names(f"@daily mysqldump -p{password} shop") == ["mysqldump -p*** shop (@daily)"]


def test_a_line_that_is_no_job_is_reported_without_its_password():
    [problem] = crontab.convert(f"export PGPASSWORD={PASSWORD}").problems
    assert problem.reason.startswith("'export PGPASSWORD=***' is not a valid time")
