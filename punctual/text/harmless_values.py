"""Recognises the values that stand in the place of a secret, but are none."""

import re

from punctual.text import random_parts

MAX_JUDGED = 100
"""Characters of a value that decide whether it is secret."""

SCHEMES = r"(?i:(?:Bearer|Basic|Token|ApiKey|Bot)\s++)"

_STAND_IN = re.compile(rf"""b?["']?{SCHEMES}?(?:\*\*\*|\{{\{{[\w:. -]++\}}\}})|["']?(?:\*++…?|…|)["',.)}}\]]*+$""")
_SETTING = re.compile(
    r"""["']?(?:stdin|yes|no|on|off|(?i:true|false|none|null)|\S+\.(?:pem|key|json|txt)|(?:file|env|fd):[\w./-]++"""
    r"""|expired|invalid|missing|required|refreshed|rejected|revoked|failed|declined|denied)["',.)}\]]*+$"""
)
_PATH = re.compile(r"""["']?(?:~|\.\.?|/[A-Za-z][a-z]++)(?:/[\w./-]*+)?["',]*+$""")
_VARIABLE = re.compile(
    rf"""(?:\\?")?'?{SCHEMES}?(?:\$\{{\w++[}}:]|(?:\$\(|`)[a-z/<][a-z/._-]*+(?:[ )`]|$)"""
    r"""|\$(?:[A-Z_][A-Z\d_]*+|[a-z_]++|\d)(?:[\s"'\\/,)]|$))"""
)
_CODE = re.compile(r"""[a-z_.]{3,}+[(\[](?:["']|[a-z_.]*+[)\]]*+,?$)|(?:self|settings|config|args)\.\w++[,)]*+$""")


def is_stand_in(value: str) -> bool:
    """Return whether a value is empty, a mask or a placeholder."""
    return _STAND_IN.match(value[:MAX_JUDGED]) is not None


def is_variable(value: str) -> bool:
    """Return whether a shell would replace a value by a variable or by the output of a command."""
    return not value.startswith("'") and _VARIABLE.match(value[:MAX_JUDGED]) is not None


def is_harmless(value: str) -> bool:
    """Return whether a word of a command or message is one of the above, a switch, a state, a path or code."""
    value = value[:MAX_JUDGED]
    if is_stand_in(value) or is_variable(value) or _SETTING.match(value) or _CODE.match(value):
        return True
    return _PATH.match(value) is not None and not random_parts.is_random(value)
