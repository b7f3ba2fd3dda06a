"""Follows a page as its reader does, and compares the output of each command with the output that the page shows.

Each `console` block is typed into a shell. A comment in the line above a block changes that:

    <!-- file: NAME -->      save the block as this file
    <!-- append: NAME -->    add the block to this file
    <!-- terminal: NAME -->  start the block in another terminal, and wait for the output that it shows
    <!-- shows: NAME -->     wait until that terminal has printed the block
    <!-- source: PATH -->    only read it; test_docs.py compares it with this file of the repository
    <!-- not run: WHY -->    leave it out
    <!-- stop: NAME -->      press Ctrl-C in that terminal; it stands alone

In output, `…` stands for any text in a line. If it is the last line, the output is an excerpt: other lines may stand
before, between and after the shown ones. IDs, times and measurements may differ. If a command has an ID that the page
has shown before, the real one is typed instead.
"""

import contextlib
import os
import re
import signal
import subprocess
import time
from functools import partial

from support import terminals

STEP = re.compile(
    r"^<!-- stop: (?P<stop>\w+) -->$|^(?:<!-- (?P<action>[\w ]+): (?P<name>[^\n]+) -->\n)?"
    r"```(?P<language>\w*)\n(?P<code>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", re.MULTILINE)

IDS = (r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", r"\b[0-9a-f]{8}\b", r"(?<=process )\d+")
"""Values that the reader copies from an output into a command."""

RELATIVE = r"(?:now|in \d+[smhdy]|\d+[smhdy] ago)"
VARYING = (
    rf"\w{{3}} \d{{4}}-\d\d-\d\d \d\d:\d\d:\d\d \S+ \({RELATIVE}\)",
    rf"(?:[A-Z][a-z]{{2}} |\d{{4}}-\d\d-\d\d )?\d\d:\d\d \({RELATIVE}\)",
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)?",
    r"\d\d:\d\d:\d\d",
    r"(?<![\w.])(?:\d+(?:\.\d+)?(?:ms|s|m))+(?!\w)",
    r"(?<![\w.])\d+\.\d+(?![\w.])",
    r"(?<=127\.0\.0\.1:)\d+",
)
"""Other values that differ each time: times, measurements and ports."""

WAITING = re.compile(
    r"punctual (runs (list|show|output)|tasks (list|show)|incidents|targets)\b|cat |tail "
    r'|curl -s "\$PUNCTUAL_URL/runs"'
)
"""Commands that change nothing. They are repeated until their output fits, as a reader would repeat them."""

ON_TERMINAL = re.compile(r"(script/)?punctual ")
"""Commands whose output differs between a terminal and a pipe."""

COLUMNS = 240
"""The width of the terminal. No text of a page is cut or wrapped in it."""

TIMEOUT = 300.0
"""Seconds for one step."""


def compare(shown, printed):
    """Return the real value of each ID if the printed text fits the shown one, otherwise None."""
    ids = []
    tokens = re.compile("|".join(f"({pattern})" for pattern in (*IDS, *VARYING, "…")))
    patterns = [f"({pattern})" for pattern in IDS] + [f"(?:{pattern})" for pattern in VARYING] + [".*"]
    lines = _lines(shown)
    gap = r"(?:.*\n)*?" if lines[-1:] == ["…"] else ""
    expression = gap
    for line in lines:
        if line == "…":
            continue
        position = 0
        for token in tokens.finditer(line):
            expression += re.escape(line[position : token.start()]) + patterns[token.lastindex - 1]
            position = token.end()
            if token.lastindex <= len(IDS):
                ids.append(token[0])
        expression += re.escape(line[position:]) + r"\n" + gap
    match = re.fullmatch(expression, "".join(f"{line}\n" for line in _lines(printed)))
    return match and dict(zip(ids, match.groups(), strict=True))


def _lines(text):
    """Return the lines with single spaces, because the widths of columns follow from their values."""
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


class Reader:
    """A person with a shell and further terminals. `ports` replaces the fixed ports of a page by free ones.

    `prefix` has the words that start a program on the person's machine.
    """

    def __init__(self, folder, env, ports=None, prefix=()):
        self.shell = [*prefix, "bash", "-c"]
        self.folder = folder
        self.env = env
        self.ports = ports or {}
        self.ids = {}
        self.terminals = {}
        self.compared = 0
        self._state = folder / ".shell"
        self._state.write_text(f"cd '{folder}'\n")

    def follow(self, text):
        for step in STEP.finditer(text):
            action, name, code = step["action"], step["name"], step["code"]
            if step["stop"]:
                self.stop(step["stop"])
            elif action in {"file", "append"}:
                self.output_of(f"cat {'>' if action == 'file' else '>>'}{name}", self._fill(code))
            elif action == "terminal":
                self.start(name, code)
            elif action == "shows":
                self._wait_for(name, code)
            elif action is None and step["language"] == "console":
                for command, shown in COMMAND.findall(code):
                    self.type(command, shown)
            else:
                assert action in {"not run", "source"}, f"say in a comment what to do with this block:\n{code}"

    def type(self, command, shown):
        deadline = time.monotonic() + TIMEOUT
        while True:
            printed = self.output_of(self._fill(command))
            ids = compare(shown, printed)
            if ids is not None:
                break
            may_repeat = WAITING.match(command) and time.monotonic() < deadline
            assert may_repeat, f"$ {command}\nThe page shows:\n{shown}\nThe command printed:\n{printed}"
            time.sleep(1)
        self.ids |= ids
        self.compared += 1

    def start(self, name, code):
        assert name not in self.terminals, f"the page must stop {name} before it starts it again"
        commands = COMMAND.findall(code)
        script = "\n".join(self._fill(command) for command, _ in commands)
        with self._log(name).open("wb") as log:
            self.terminals[name] = subprocess.Popen(
                [*self.shell, f". '{self._state}'\n{script}"],
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._wait_for(name, "".join(shown for _, shown in commands))

    def stop(self, name):
        process = self.terminals.pop(name)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGINT)
        try:
            process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            raise

    def close(self):
        with contextlib.ExitStack() as stack:  # the last one first, and all even if one hangs
            for name in self.terminals:
                stack.callback(self.stop, name)

    def _wait_for(self, name, shown):
        deadline = time.monotonic() + TIMEOUT
        while compare(f"{shown}\n…", printed := self._log(name).read_text()) is None:
            may_wait = self.terminals[name].poll() is None and time.monotonic() < deadline
            assert may_wait, f"The page shows in the terminal {name}:\n{shown}\nIt printed:\n{printed}"
            time.sleep(0.3)
        self.compared += 1

    def _log(self, name):
        return self.folder / f".{name}.log"

    def _fill(self, text):
        for shown, real in (self.ids | self.ports).items():
            text = re.sub(rf"\b{shown}\b", str(real), text)
        return text

    def output_of(self, command, stdin=""):
        """Return the output of a command. The folder and the variables stay for the next one."""
        script = f""". '{self._state}'\n{command}\n{{ export -p; printf 'cd %q\\n' "$PWD"; }} >'{self._state}'"""
        run = partial(subprocess.run, [*self.shell, script], input=stdin, text=True, timeout=TIMEOUT, check=True)
        if not ON_TERMINAL.match(command):
            return run(env=self.env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout
        with terminals.opened(COLUMNS) as (terminal, text):
            run(env={**self.env, "NO_COLOR": "1"}, stdout=terminal, stderr=terminal)
        return text.result()
