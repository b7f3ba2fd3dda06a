"""Builds the Markdown of generated pages."""

import textwrap
from pathlib import Path

ROOT = Path(__file__).parents[2]

WIDTH = 120


class Undescribed(Exception):
    """A field, option, method, setting or metric has no description, or a figure has no result."""


def described(text, name, remedy):
    """Return a description as one line. Raise Undescribed if it is missing."""
    if not (text and text.strip()):
        raise Undescribed(f"{name} has no description. {remedy}, then run `script/docs generate`.")
    return " ".join(text.split())


def table(headings, rows):
    lines = [headings, ["---"] * len(headings), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", "&#124;") for cell in line) + " |" for line in lines)


def wrap(text, indent=""):
    return textwrap.fill(text, WIDTH, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def page(source, *parts):
    notice = f"<!-- Generated from {source}. Edit that, then run `script/docs generate`. -->"
    return "\n\n".join(part.strip() for part in (notice, *parts)) + "\n"
