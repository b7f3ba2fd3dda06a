"""The paragraphs of a notification as the text of a mail, as plain text for a chat, and as Markdown. Pure."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple
from urllib.parse import quote

from app import links as text_links

MARKUP = str.maketrans({"@": "@\N{ZERO WIDTH SPACE}", "]": "]\N{ZERO WIDTH SPACE}", "<": "\u2039", ">": "\u203a"})
"""Replacements that look alike but form no mention or disguised link. Chat services have no escape in common."""

MARKDOWN_SIGNS = re.compile(r"[\\`*~\[\]]|^#|&(?=#?\w+;)|(?<![^\W_])_|_(?![^\W_])")
"""The signs that format Markdown. Others stay unescaped, because some services would show the backslash."""

LINK_SIGNS = re.compile(r"[@()\[\]\\|]")
"""The signs in a link that could end it early, or form a mention. They are percent-encoded."""


class Paragraph(NamedTuple):
    heading: str
    facts: Mapping[str, str]
    links: Mapping[str, str]
    descriptions: Sequence[str] = ()
    output: Sequence[str] = ()
    """The lines that a run has printed."""


def single_line(text: str, max_length: int = 200) -> str:
    """Put a text on one line, without characters that could end a header or change the direction of writing."""
    printable = "".join(letter if letter.isprintable() else " " for letter in text)
    shortened = re.sub(r"\s+", " ", printable).strip()
    return shortened if len(shortened) <= max_length else f"{shortened[: max_length - 1]}…"


def as_mail_text(paragraph: Paragraph) -> str:
    lines = [f"  {label:<6} {value}" for label, value in {**paragraph.facts, **paragraph.links}.items()]
    lines += [f"  {'about':<6} {description}" for description in paragraph.descriptions]
    return "\n".join([paragraph.heading, *lines])


def as_chat_text(paragraph: Paragraph) -> str:
    lines = [f"{label.capitalize()}: {value}" for label, value in {**paragraph.facts, **paragraph.links}.items()]
    lines += [f"About: {_with_plain_links(description)}" for description in paragraph.descriptions]
    if paragraph.output:  # Slack and Discord format plain text too, except in a code block
        lines += ["```", *(line.replace("`", "`\N{ZERO WIDTH SPACE}") for line in paragraph.output), "```"]
    return "\n".join([paragraph.heading, *lines]).translate(MARKUP)


def as_markdown(paragraph: Paragraph) -> str:
    """Put the facts into a list, because Markdown would join plain lines."""
    lines = [f"- {label.capitalize()}: {escape(value)}" for label, value in paragraph.facts.items()]
    if paragraph.links:
        lines.append("- " + " · ".join(f"[{label.capitalize()}]({url})" for label, url in paragraph.links.items()))
    lines += [f"- About: {_with_markdown_links(description)}" for description in paragraph.descriptions]
    if paragraph.output:  # not every service has code blocks. After the bar, no line can start a heading or a list
        lines += ["", *(f"│ {escape(line)}  " for line in paragraph.output)]
    return "\n".join([escape(paragraph.heading), "", *lines]).rstrip()


def escape(text: str) -> str:
    return MARKDOWN_SIGNS.sub(r"\\\g<0>", text.translate(MARKUP))


def _with_plain_links(description: str) -> str:
    """Encode the signs in links that MARKUP would replace, and keep its replacements away from their ends."""
    text = ""
    for part in text_links.split(description):
        if part.is_link:
            text += _encode_signs(part.text)
        else:
            text += f" {part.text}" if text and part.text.startswith((">", "]")) else part.text
    return text


def _with_markdown_links(description: str) -> str:
    """Escape a description. Each of its links shows its own address, so that none is disguised."""
    text = ""
    for part in text_links.split(description):
        if part.is_link:
            text = re.sub(r"!$", "! ", text)  # otherwise the link would be an image
            text += f"[{escape(part.text)}]({_encode_signs(part.text)})"
        else:
            text += escape(part.text)
    return text


def _encode_signs(link: str) -> str:
    return LINK_SIGNS.sub(lambda sign: quote(sign[0]), link)
