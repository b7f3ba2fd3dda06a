"""Finds the links and buttons of a page, each button with the request that a browser would send."""

from dataclasses import dataclass, field
from html.parser import HTMLParser
from urllib.parse import urlencode


@dataclass(frozen=True)
class Button:
    address: str
    """The address of its request. Empty means that of the page."""
    label: str
    value: str
    fields: list = field(compare=False)


class Offers(HTMLParser):
    """Fills in each form as a hurried user would: the first row is ticked, and only required fields get a value."""

    def __init__(self, text, required_values):
        super().__init__()
        self.links = []
        self._required_values = required_values
        self._forms = {}
        self._fields = {}
        self._buttons = []
        self._form = None
        self._text = None
        self._select = None
        self.feed(text)

    @property
    def buttons(self):
        found = []
        for form, attrs, label in self._buttons:
            if self._forms.get(form, {}).get("method") == "post":
                own = [(attrs["name"], attrs.get("value") or "")] if attrs.get("name") else []
                fields = [(name, "".join(parts)) for name, parts in self._fields.get(form, [])]
                address = attrs.get("formaction") or self._forms[form].get("action") or ""
                found.append(Button(address, "".join(label).strip(), attrs.get("value") or "", fields + own))
        return found

    @property
    def queries(self):
        """The addresses of buttons that only open a page."""
        return [
            f"{self._forms[form].get('action', '')}?{urlencode({attrs['name']: attrs['value']})}"
            for form, attrs, _ in self._buttons
            if attrs.get("name") and self._forms[form].get("method", "get") == "get"
        ]

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        form = attrs.get("form", self._form)
        if tag == "a" and (attrs.get("href") or "").startswith("/"):
            self.links.append(attrs["href"].partition("#")[0])
        elif tag == "form":
            self._form = attrs.get("id") or len(self._forms)
            self._forms[self._form] = attrs
        elif tag == "button" and attrs.get("type") != "button" and "disabled" not in attrs:
            self._text = []
            self._buttons.append((form, attrs, self._text))
        elif tag == "option" and self._select is not None and ("selected" in attrs or not self._select):
            self._select[:] = [attrs.get("value") or ""]
            self._text = None if "value" in attrs else self._select
        elif tag in {"input", "select", "textarea"} and attrs.get("name") and "disabled" not in attrs:
            self._add_field(tag, attrs, self._fields.setdefault(form, []))

    def _add_field(self, tag, attrs, fields):
        name, parts = attrs["name"], []
        if tag == "select":
            self._select = parts
        elif tag == "textarea":
            self._text = parts
        elif attrs.get("type") in {"checkbox", "radio"}:
            is_first_row = "form" in attrs and name != "matching" and name not in dict(fields)
            if "checked" not in attrs and not is_first_row:
                return
            parts.append(attrs.get("value") or "on")
        elif attrs.get("value") or "required" not in attrs:
            parts.append(attrs.get("value") or "")
        else:
            parts.append(self._required_values.get(name, "new"))
        fields.append((name, parts))

    def handle_endtag(self, tag):
        if tag in {"button", "textarea", "option"}:
            self._text = None
        elif tag == "select":
            self._select = None
        elif tag == "form":
            self._form = None

    def handle_data(self, data):
        if self._text is not None:
            self._text.append(data)
