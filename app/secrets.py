"""Who may receive the secrets that tasks can use, and which secrets are masked in which texts."""

import threading
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property

from app import settings
from app.secret_search import Search, parts
from app.settings import own_secrets
from app.settings.own_secrets import Secret

SHELL = "shell"
"""The receiver of secrets that programs of `shell.run` may read."""


class Searches:
    """The search for each kind of text. Most processes need only the first."""

    def __init__(self, in_results: set[Secret], own: set[Secret]) -> None:
        self.in_results = in_results
        self.own = own
        self.output = Search(in_results | own, finds_pieces=True)
        """For output, errors and logs."""

    @cached_property
    def data(self) -> Search:
        """For results and responses. Pieces and Punctual's other secrets stay, because programs consume the data."""
        return Search(self.in_results, finds_pieces=False)

    @cached_property
    def excerpts(self) -> Search:
        """For the output of a command in its result."""
        return Search(self.in_results, finds_pieces=True)


_searches: dict[int, tuple[settings.Settings, Searches]] = {}
"""The result of `searches` by the id of its settings. They are kept, so that no other object gets this id."""

_addition_lock = threading.Lock()


class SecretRefused(ValueError):
    """The secret does not exist, or the receiver must not get it."""

    def __init__(self, message: str, *, problem: str = "", remedy: str = "") -> None:
        """`message` is for a request or a run. The other texts are for an obstacle."""
        super().__init__(message)
        self.problem = problem or message
        self.remedy = remedy


def receivers() -> dict[str, list[str]]:
    """Return the names of all secrets with their receivers: SHELL, or origins as `safe_http.origin` returns them."""
    by_name: dict[str, list[str]] = {}
    for name, receiver in settings.load().PUNCTUAL_SECRETS:
        by_name.setdefault(name, []).append(receiver)
    return by_name


def check_receiver(name: str, receiver: str, known: Mapping[str, Sequence[str]] | None = None) -> None:
    """Raise SecretRefused unless the receiver may get the secret. `known` replaces this process's `receivers`."""
    if known is None:
        known = receivers()
    allowed = known.get(name)
    if allowed is None:
        problem, remedy = f"There is no secret {name!r}.", _advice(name, receiver, known)
        raise SecretRefused(f"{problem} {remedy}", problem=problem, remedy=remedy)
    if receiver not in allowed:
        raise SecretRefused(
            f"The secret {name} must not be sent to {receiver}, only to {', '.join(allowed)}.",
            remedy="Add this receiver to PUNCTUAL_SECRETS, or change the task.",
        )


def check_value(name: str, with_values: Collection[str]) -> None:
    """Raise SecretRefused unless a worker has the value of the secret."""
    if name not in with_values:
        setting = f"{settings.TASK_SECRET_PREFIX}{name}"
        hint = settings.command_hint(f"secrets set {name}")
        raise SecretRefused(
            f"The secret {name} has no value on this worker: set {setting}. {hint}",
            problem=f"The secret {name} has no value on the workers.",
            remedy=f"Set {setting}. {hint}",
        )


def _advice(typed: str, receiver: str, known: Collection[str]) -> str:
    """Return how to get a missing secret. An administrator may paste the command, so it has only checked texts."""
    name, host = typed.upper(), receiver.removeprefix("https://")
    if name in known:
        return f"Write {name}."
    if not settings.TASK_SECRET_PATTERN.fullmatch(f"{name}@{SHELL}"):
        name = "NAME"
    if not settings.TASK_SECRET_PATTERN.fullmatch(f"{name}@{host}"):
        host = "HOST"
    hint = settings.command_hint(f"secrets set {name} --host {receiver if host == SHELL else host}")
    return f"{hint} With separate processes, add it to PUNCTUAL_SECRETS."


def reveal(name: str, receiver: str) -> str:
    """Return the value of a secret for a receiver. May raise SecretRefused."""
    check_receiver(name, receiver)
    values = settings.load().PUNCTUAL_SECRET_NAME
    check_value(name, values)
    return values[name].get_secret_value()


def mask(text: str, length: int | None = None) -> str:
    """Mask all secrets and their pieces in output, an error or a log line.

    `length` truncates the text. A secret that this would cut in two is masked too.
    """
    return searches().output.mask(text, length)


def mask_result(text: str, length: int | None = None) -> str:
    """Mask the secrets of tasks, and those of Punctual that a job can read, in a result or a response."""
    return searches().data.mask(text, length)


def searches() -> Searches:
    known = _searches.get(id(settings.load()))
    return known[1] if known else read_all()


def add_variables(variables: Mapping[str, str]) -> None:
    """Mask the secret values among these variables from now on, like the secrets of tasks."""
    found = set(parts.of_variables(variables))
    with _addition_lock:
        config, known = settings.load(), searches()
        if not found <= known.in_results:
            _searches[id(config)] = config, Searches(known.in_results | found, known.own)


def read_all() -> Searches:
    """Read the secrets again, because the environment has changed."""
    config, environ = settings.load(), settings.start_environment()
    in_results = own_secrets.in_results(config, environ)
    for value in config.PUNCTUAL_SECRET_NAME.values():
        in_results.update(parts.find(value.get_secret_value()))
    found = Searches(in_results, own_secrets.find(config, environ))
    _searches[id(config)] = config, found
    return found
