"""How an outgoing request reaches its receiver: at which host, through which proxy, and trusting which authorities."""

import os
import re
import ssl
from functools import cache, lru_cache
from typing import NamedTuple

import certifi
import httpx
import pycurl

from app import settings
from app.outgoing import safe_http

PLAIN_URL = re.compile(r"(https?://[\w.:-]{1,300})(/[\w./?&=%+,:@~-]{0,4000})?", re.ASCII)
"""An origin, and a rest that needs no escaping."""


class Destination(NamedTuple):
    """A normalized URL with its host in ASCII, and its port."""

    url: str
    host: str
    port: int


def destination(url: str | httpx.URL) -> Destination:
    """Read a URL as `safe_http.parse` does, or convert its result. May raise UrlRefused.

    Parsing takes a tenth of the time of a call. Most URLs share their origin with others, and their rest is already
    normalized.
    """
    if isinstance(url, str):
        if "/." not in url and (plain := PLAIN_URL.fullmatch(url)):
            origin, host, port = _origin(plain[1])
            return Destination(origin + (plain[2] or ""), host, port)
        url = safe_http.parse(url)
    return Destination(str(url), url.raw_host.decode(), url.port or (443 if url.scheme == "https" else 80))


@lru_cache(maxsize=4096)
def _origin(origin: str) -> Destination:
    return destination(safe_http.parse(origin))


def proxy_for(host: str) -> Destination | None:
    """Return the proxy for a host, or None to connect directly."""
    config = settings.load()
    if config.PUNCTUAL_HTTP_PROXY is None:
        return None
    if any(f".{host}".endswith(f".{domain.lstrip('*.').lower()}") for domain in config.PUNCTUAL_HTTP_NO_PROXY):
        return None
    return _proxy(config.PUNCTUAL_HTTP_PROXY.get_secret_value())


@lru_cache(maxsize=1)
def _proxy(url: str) -> Destination:
    return destination(httpx.URL(url))  # it may contain credentials


def configure(curl: pycurl.Curl, proxy: Destination | None) -> None:
    """Set the proxy and the authorities. The environment's proxies are ignored."""
    file, folder = authorities()
    curl.setopt(pycurl.PROXY, proxy.url if proxy else "")
    curl.setopt(pycurl.CAINFO, file)
    if folder:
        curl.setopt(pycurl.CAPATH, folder)
        curl.setopt(pycurl.PROXY_CAPATH, folder)
    if proxy:
        curl.setopt(pycurl.PROXYPORT, proxy.port)
        curl.setopt(pycurl.PROXY_CAINFO, file)
        # the variable `no_proxy` would cause a direct connection to an unchecked address
        curl.setopt(pycurl.NOPROXY, "")


@cache
def authorities() -> tuple[str, str | None]:
    """Return the file and the folder of trusted authorities. The system's folder only repeats its file."""
    file = os.environ.get("SSL_CERT_FILE") or ssl.get_default_verify_paths().cafile or certifi.where()
    return file, os.environ.get("SSL_CERT_DIR")
