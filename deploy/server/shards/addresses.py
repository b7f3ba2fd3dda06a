"""The addresses of all shards, for commands that need none of the other settings."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Self

from sqlalchemy import make_url
from sqlalchemy.exc import ArgumentError

from app import settings
from deploy.server.supervisor import StartError


@dataclass(frozen=True, kw_only=True)
class Addresses:
    """The URL of each shard, the first one too."""

    urls: Sequence[str]
    link_urls: Sequence[str]
    """The URLs with which the other shards read it."""
    buckets: int
    has_default_links: bool = False
    """Whether the links have the same URLs only because their setting is missing."""

    @classmethod
    def read(cls, first_url: str, environ: Mapping[str, str]) -> Self:
        """Read the settings. May raise StartError."""
        urls = [first_url, *_read_urls("PUNCTUAL_SHARD_URLS", environ)]
        given = _read_urls("PUNCTUAL_SHARD_LINK_URLS", environ)
        link_urls = given or urls
        if len(urls) > settings.MAX_SHARDS:
            raise StartError(f"PUNCTUAL_SHARD_URLS: there can be {settings.MAX_SHARDS} shards at most")
        if len(link_urls) != len(urls):
            raise StartError(f"PUNCTUAL_SHARD_LINK_URLS: must have {len(urls)} URLs, beginning with shard 0")
        try:
            text = settings.read_setting("PUNCTUAL_BUCKETS", environ)
            buckets = int(text or settings.Settings.model_fields["PUNCTUAL_BUCKETS"].default)
        except ValueError:
            raise StartError("PUNCTUAL_BUCKETS: must be a number") from None
        return cls(urls=urls, link_urls=link_urls, buckets=buckets, has_default_links=not given)

    @property
    def count(self) -> int:
        return len(self.urls)

    def describe(self, shard: int) -> str:
        """Return the host and the database of a shard, without its credentials."""
        url = make_url(self.urls[shard])
        listed = ",".join(url.normalized_query.get("host", ()))
        host = url.host or (listed if "," in listed else "")
        host = host.rpartition("@")[2]  # after an unescaped @, the end of a password is part of the host
        port = f":{url.port}" if url.port else ""
        return f"{host}{port}/{url.database}" if host else str(url.database)


def _read_urls(name: str, environ: Mapping[str, str]) -> list[str]:
    try:
        text = settings.read_setting(name, environ)
    except ValueError as exc:
        raise StartError(str(exc)) from None
    try:
        urls = settings.split_urls(text)
        for url in urls:
            make_url(url)
    except (ValueError, ArgumentError):  # its message could contain a password
        raise StartError(f"{name}: {settings.URLS_ADVICE}") from None
    return urls
