"""An HTML error page is shown as its status and its visible text."""

import pytest

from app.monitoring import error_pages

START = "GET https://shop.example/a answered 502"
PAGE = (
    "<!DOCTYPE html>\n<html><head><title>Bad gateway</title><style>p { color: red }</style></head>"
    "<body><!-- <b>note</b> --><h1>Bad gateway</h1><script>alert(1)</script>"
    "<p>Try  <b>again</b> &amp; wait.</p></body></html>"
)


@pytest.mark.parametrize(
    ("error", "text"),
    [
        ({"message": f"{START}: {PAGE[:20]}", "response": {"body": PAGE}}, ": Bad gateway · Try again & wait."),
        ({"message": f"{START}: {PAGE[:75]}"}, ": Bad gateway"),
        ({"message": f"{START}: <html lang="}, ""),
        ({"message": f"{START}: <error>1 < 2</error>"}, ": <error>1 < 2</error>"),
        ({"message": f'{START}: {{"html": "<html>"}}'}, ': {"html": "<html>"}'),
    ],
)
def test_only_a_page_loses_its_markup(error, text):
    assert error_pages.readable_message(error | {"type": "UnexpectedStatus"}) == START + text


@pytest.mark.parametrize(("type_", "text"), [("ReceiverBusy", "Bad gateway"), ("ValueError", PAGE[:75])])
def test_the_type_of_an_error_decides_and_not_its_wording(type_, text):
    assert error_pages.readable_message({"type": type_, "message": f"Got 502: {PAGE[:75]}"}) == f"Got 502: {text}"
