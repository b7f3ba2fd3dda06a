"""Keeps names and results from becoming code in a command such as `sh -c "echo {{task}}"`."""

import re
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath

INTERPRETERS = re.compile(r"(a|ba|c|da|fi|k|mk|rba|tc|z)?sh")

SHELLS = re.compile(rf"{INTERPRETERS.pattern}|su|runuser|flock")
"""Programs whose option `-c` takes a script."""

PLAIN_NAME = re.compile(r"[\w .,:/@%+=-]*")

ADVICE = 'Write "$PUNCTUAL_TASK" in the script instead of {{task}}.'


def contains_name(argv: object) -> bool:
    """Whether the script of a shell contains the name of the task. Its arguments may, because they stay text."""
    return any("{{task}}" in script or "{{json:task}}" in script for script in scripts(argv))


def check_causes(argv: object) -> None:
    """Raise ValueError if the result of another run would choose the program, or add code to a script."""
    program = map(str, argv[:1] if isinstance(argv, list) else ())
    for code in (*program, *scripts(argv)):
        if found := re.search(r"\{\{(?:url:|json:)?(caused_by(?=\.)|last_success\.result)", code):
            raise ValueError(
                f"A value of {found[1]} would be executed here. Put the placeholder into a variable of env, and write"
                ' "$VARIABLE" in the script.'
            )


def scripts(argv: object) -> Iterator[str]:
    if isinstance(argv, list) and file_runner(argv):
        yield argv[-1]
        return
    is_shell = awaits_script = False
    previous = ""
    for word in map(str, argv if isinstance(argv, list) else ()):
        is_option = re.fullmatch(r"[-+][\w-]*", word) or re.fullmatch(r"[-+][a-z]*[oO]", previous)
        if awaits_script and not is_option:
            yield word
            is_shell = awaits_script = False
        elif is_shell and re.fullmatch(r"-(?=.*c)[a-zA-Z]+|--command", word):
            awaits_script = True
        is_shell = is_shell or bool(SHELLS.fullmatch(PurePosixPath(word).name))
        previous = word


def shebang(script: str) -> list[str]:
    """Return the interpreter in the `#!` line of a script, and its options. The list is empty without such a line."""
    if not script.startswith("#!"):
        return []
    words = script[2:].partition("\n")[0].partition("#")[0].split()
    return [word for word in words if word not in {"-", "--"}]  # these would turn a later `-c` into a file name


def file_runner(argv: Sequence[object]) -> list[str]:
    """Return the command that runs the script of `INTERPRETER -c '#!…'` as a file. It is empty for other commands."""
    match list(map(str, argv)):
        case [*runner, option, script] if (
            runner and shebang(script.lstrip()) and re.fullmatch("-[a-zA-Z]*c[a-zA-Z]*", option)
        ):
            # Other programs, such as `sudo` or `docker`, may start the shell where it cannot read the file.
            is_shell = INTERPRETERS.fullmatch(PurePosixPath(runner[0]).name) and not any(scripts(runner))
            if is_shell or runner == shebang(script):
                return runner if option == "-c" else [*runner, option.replace("c", "")]
    return []


def check_name(argv: object, name: str) -> None:
    """Raise ValueError if a shell would interpret characters of the name."""
    if not PLAIN_NAME.fullmatch(name) and contains_name(argv):
        raise ValueError(f"The shell would read characters in the name of this task as code. {ADVICE}")
