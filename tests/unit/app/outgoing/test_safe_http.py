"""Spellings of private and metadata addresses. Only the decision sees them, and it opens no socket."""

from pathlib import Path

import pytest

from app.outgoing import safe_http


@pytest.mark.parametrize("host", Path(__file__).with_name("internal_hosts.txt").read_text().split())
def test_every_spelling_of_an_internal_address_is_refused(host):
    with pytest.raises(safe_http.UrlRefused, match=r"not a public address|without %"):
        safe_http.check_host(safe_http.parse(f"http://{host}/").host)
