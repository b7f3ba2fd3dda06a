"""Reads a secret from the terminal without showing it, or from standard input. A value is read whole, or refused."""

import os
import select
import sys
import termios

from deploy.server.supervisor import StartError
from punctual.text import text_files

MAX_TYPED_BYTES = 4095
"""Linux drops the rest of a longer line in a terminal."""

PASTE_DELAY = 0.2
"""Seconds in which further input counts as a part of the same paste."""

LOCAL_FLAGS = 3
"""The position of the flags for echo and line editing in the attributes of a terminal."""


def read(prompt: str) -> str:
    """Return the value without the line ends after it. May raise StartError."""
    if sys.stdin is None:
        raise StartError("standard input is closed, but the value is read from it")
    try:
        text = _ask(prompt) if sys.stdin.isatty() else sys.stdin.read(text_files.MIB + 1)
        text.encode()  # in some locales, Python passes invalid bytes on as surrogates
    except UnicodeError:
        raise StartError("the value must be text in UTF-8. Encode other data with `base64`") from None
    if "\0" in text:
        raise StartError("the value must be text in UTF-8. Encode other data with `base64`")
    return text.removeprefix("\N{BYTE ORDER MARK}").rstrip("\r\n")


def _ask(prompt: str) -> str:
    """Unlike `getpass`, notice a paste of several lines, of which that would silently keep the first."""
    terminal = sys.stdin.fileno()
    before, hidden = termios.tcgetattr(terminal), termios.tcgetattr(terminal)
    hidden[LOCAL_FLAGS] &= ~termios.ECHO
    try:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, hidden)
        print(prompt, end="", file=sys.stderr, flush=True)
        line = os.read(terminal, MAX_TYPED_BYTES + 1)
        hidden[LOCAL_FLAGS] &= ~termios.ICANON  # the last line of a paste may have no end
        termios.tcsetattr(terminal, termios.TCSANOW, hidden)
        rest = b""
        while select.select([terminal], [], [], PASTE_DELAY)[0] and (part := os.read(terminal, MAX_TYPED_BYTES)):
            rest += part
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, before)
        print(file=sys.stderr)
    if rest.strip() or len(line) > MAX_TYPED_BYTES:
        raise StartError("the value has several lines or is too long for a terminal. Add `< FILE` to the command")
    return line.decode()
