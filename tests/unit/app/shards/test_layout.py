"""Which shard has which bucket, and which endpoints may write."""

from collections import Counter

import pytest

from app.settings import Settings
from app.shards import layout
from punctual.cli.commands import audit_chain

REQUIRED = {"DATABASE_URL": "postgresql://a/0", "REDIS_URL": "redis://r", "BROKER_URL": "redis://r"}


@pytest.mark.parametrize("count", range(2, 65))
def test_a_further_shard_takes_half_of_one_other_and_nothing_else_moves(count):
    before = [layout.of_bucket(bucket, count - 1) for bucket in range(64)]
    after = [layout.of_bucket(bucket, count) for bucket in range(64)]
    moves = Counter((old, new) for old, new in zip(before, after, strict=True) if old != new)
    [((source, target), moved)] = moves.items()
    assert (source, target) == (layout.of_bucket(count - 1, count - 1), count - 1)
    assert moved * 2 == before.count(source) == max(Counter(before).values())


def test_the_client_knows_where_the_audit_ids_of_a_shard_begin():
    assert audit_chain.SHARD_ID_BITS == layout.AUDIT_ID_BITS


def test_shard_urls_are_separated_by_blanks_and_may_name_several_hosts():
    urls = "postgres://b/1\n postgresql://u@/2?host=c,d&port=1,2"
    config = Settings.read(REQUIRED | {"PUNCTUAL_SHARD_URLS": urls, "PUNCTUAL_SHARD": "2"})
    assert [url.get_secret_value().partition("://")[2] for url in config.database_urls] == [
        "a/0",
        "b/1",
        "u@/2?host=c,d&port=1,2",
    ]


@pytest.mark.parametrize(
    ("changed", "message"),
    [
        ({"PUNCTUAL_SHARD_URLS": "postgresql://u:hunter22@b/1,postgresql://c/2"}, "separated by spaces"),
        ({"PUNCTUAL_SHARD_URLS": "mysql://u:hunter22@b/1"}, "start with postgresql://"),
        ({"PUNCTUAL_SHARD": "1"}, "no URL for shard 1"),
    ],
)
def test_invalid_settings_for_shards_are_named_without_their_passwords(changed, message):
    with pytest.raises(ValueError, match=message) as raised:
        Settings.read(REQUIRED | changed)
    assert "hunter22" not in str(raised.value)
