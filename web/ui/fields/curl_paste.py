"""Puts a pasted `curl` command into the task form."""

from urllib.parse import parse_qsl, urlencode

from web.ui.fields import curl
from web.ui.fields.inputs import TaskInputs

SETTINGS = ("timeout", "max_attempts", "backoff", "backoff_max")
"""The fields that only some commands set."""


def fill(form: TaskInputs, command: str) -> None:
    """Fill the fields from a curl command, and undo the settings of the previous one unless the user changed them."""
    form.url.data = command  # if it is refused, the user can correct it there
    texts = curl.read(command)
    previous = dict(parse_qsl(form.text("curl_settings"), keep_blank_values=True))
    record: dict[str, str] = {}
    for name in SETTINGS:
        if previous.get(name) == form.text(name):
            form[name].data = previous.get(f"{name}_before", "")
        if name in texts:
            record |= {name: texts[name], f"{name}_before": form.text(name)}
    for name, text in texts.items():
        form[name].data = text
    form.curl_settings.data = urlencode(record)
