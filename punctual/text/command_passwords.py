"""Finds the passwords in the short options of common programs. In other programs, these letters mean something else."""

import re
from collections.abc import Iterator

_QUOTED = r"""'[^'\n]*+'?|"(?>(?:\\.|[^"\\\n])*)"?|\\"[^"\n]*+"?"""

PLAIN = (
    r"""(?:[^\s;&|<>'"`\\]|\\(?![\s"']|n[\w.-]{1,40}+[=:])"""
    r"""|[;&|<>'"`]{1,3}+(?=[\w!#%*+@^])(?![A-Za-z_][\w .%\[\]-]{0,40}+=))"""
)
"""A character of an unquoted value. A password may contain the shell's operators, unless another field follows them."""

_CLOSING_QUOTE = r"""["'][\]},)]++(?!\S)"""

_APOSTROPHE = r"""(?:\\?'|"'")"""
"""An apostrophe between two quoted parts of a word. Python's `shlex.quote` and Ansible write the form `"'"`."""

VALUE = (
    rf"""(?!{_CLOSING_QUOTE})(?P<value>b?(?:{_QUOTED})(?>(?:{_APOSTROPHE}(?:{_QUOTED}))*)"""
    rf"""(?:\w(?<![^'"]\w)(?>{PLAIN}*))?|(?>{PLAIN}+))"""
)
"""A word of a shell, with its quotes."""

_NEXT_VALUE = rf"[ \t]++(?!-){VALUE}"
_ANY_VALUE = rf"[ \t]*+(?!-){VALUE}"
_ARGUMENTS = re.compile(rf"(?>(?:{_QUOTED}|\\[\s\S]|[^;&|\n])*)")
"""The text up to the next command."""

_P_OPTION = r"-p(?!(?:rint[0f]?|rune|erm|ath)(?!\S))"
"""`-p`, but no option of `find`, whose folder may be named after a program: `find /backup/mysql -print`."""

_PASSWORDS = {
    r"mysql\w*+|mariadb[\w-]*+|mariabackup|xtrabackup|innobackupex|7z[arz]?|rar|unrar": rf"{_P_OPTION}{VALUE}",
    r"mongo\w*+|mydumper|myloader|cqlsh|(?:docker|podman|az|oc) login": rf"{_P_OPTION}{_ANY_VALUE}",
    r"sshpass(?:\s++-v)?(?=\s++-p)": rf"-p{_ANY_VALUE}",
    r"(?:redis|valkey)-cli": rf"-a{_NEXT_VALUE}",
    r"zip|unzip|sqlcmd|bcp|ipmitool|mosquitto_[ps]ub": rf"-P{_ANY_VALUE}",
    r"ldap[a-z]++": rf"-w{_ANY_VALUE}",
    r"openssl": rf"(?:-k\s++|pass:){VALUE}",
    r"sqlplus|expdp|impdp|rman": r"""["']?\w++/(?P<value>[^\s@/"']++)(?=[@\s"']|$)""",
}
"""The options with a password, by the programs that have them."""

_LOGINS = {
    r"curl": rf"(?:-[fsSLkvgiI]*+[uU][ \t]*+|--(?:proxy-)?user[=\s][ \t]*+){VALUE}",
    r"lftp|smbclient": rf"-[uU]{_ANY_VALUE}",
    r"https?": rf"-a{_NEXT_VALUE}",
}
"""The options with a user and its password, by the programs that have them."""

_OPTIONS = [re.compile(rf"(?<!\S){option}") for option in (*_PASSWORDS.values(), *_LOGINS.values())]
_PROGRAM = re.compile(rf"(?<![\w.-])(?:({')|('.join([*_PASSWORDS, *_LOGINS])}))(?=[ \t])")
"""A program's name, in the group that has the number of its option."""

_ANY_OPTION = re.compile(r"[ \t](?:-[A-Za-z-]|(?<=sqlplus )|(?<=pdp )|(?<=rman ))")
"""A quick test that spares most texts the search for programs."""

_LOGIN_PASSWORD = re.compile(r"""[:,%](?P<value>.*[^"'])""")


def find(text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of each password."""
    if not _ANY_OPTION.search(text):
        return
    searched = [0] * len(_OPTIONS)  # each option is searched once in a command, so that a text takes linear time
    for program in _PROGRAM.finditer(text):
        kind = (program.lastindex or 1) - 1
        if program.end() < searched[kind] or not (arguments := _ARGUMENTS.match(text, program.end())):
            continue
        searched[kind] = arguments.end()
        for option in _OPTIONS[kind].finditer(text, *arguments.span()):
            if kind < len(_PASSWORDS):
                yield option.span("value")
                if program[0].startswith("sshpass"):  # the further options belong to ssh
                    break
            elif password := _LOGIN_PASSWORD.search(text, *option.span("value")):
                yield password.span("value")
            elif ":" in option["value"]:  # a token as the user
                yield option.start("value"), text.index(":", option.start("value"))
