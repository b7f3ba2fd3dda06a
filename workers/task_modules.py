"""Imports the modules of PUNCTUAL_TASK_MODULES, and checks that they are the user's own and add targets."""

import itertools
import json
import os
import sys
import sysconfig
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from types import ModuleType

from celery import Task
from celery.local import Proxy

from app import messages, redaction, secrets, settings
from app.broker.celery_app import celery_app
from app.settings import own_variables
from workers import import_path
from workers.attempt import log_streams
from workers.import_path import OUR_PACKAGES, OWN_PYTHON_ADVICE
from workers.targets import upstream

MAX_ERROR_LENGTH = 300

FATAL_VARIABLE = "_PUNCTUAL_FATAL_MODULES"
"""JSON with the problem of each module whose import ends or blocks a process. `module_check` sets it."""


class _Unusable(Exception):
    """A module is missing, hidden or outdated. The message needs no traceback."""


def load(
    *,
    skips_broken: bool = False,
    on_import: Callable[[str], object] = lambda _: None,
    on_error: Callable[[BaseException], object] = lambda _: None,
) -> dict[str, str]:
    """Import the modules. With `skips_broken`, return the problem of each broken one instead of ending the process."""
    _hide_own_secrets()
    import_path.resolve_links()
    problems = {}
    fatal = json.loads(os.environ.get(FATAL_VARIABLE, "{}"))
    for name in settings.load().PUNCTUAL_TASK_MODULES:
        if name in fatal:
            problems[name] = _clean(fatal[name])
            continue
        on_import(name)
        try:
            with log_streams.masked():
                _load(name)
        except _Unusable as exc:
            problems[name] = str(exc)
            if not skips_broken:
                sys.exit(f"punctual: PUNCTUAL_TASK_MODULES: {exc}")
            print(f"punctual: PUNCTUAL_TASK_MODULES: {exc}", file=sys.stderr)  # noqa: T201 - the log is not set up yet
        except (Exception, SystemExit) as exc:
            problems[name] = f"{name} cannot be imported: {_describe(exc)}."
            if collision := _find_collision(exc):
                problems[name] += f" {collision}"
                exc.add_note(collision)
            elif isinstance(exc, ModuleNotFoundError):
                problems[name] += f" {OWN_PYTHON_ADVICE}"
            if not skips_broken:
                raise
            sys.stderr.write(secrets.mask(traceback.format_exc()))
            on_error(exc)
    if problems:
        _remove_incomplete_targets()
    upstream.register()
    secrets.read_all()  # a module may have set PUNCTUAL_KEY
    return problems


def _hide_own_secrets() -> None:
    """Remove Punctual's secrets from the environment, because the user's code may return it or pass it on."""
    settings.load()  # from now on, only `start_environment` has them
    for name in own_variables.find(settings.start_environment()):
        os.environ.pop(name, None)


def _load(name: str) -> None:
    package = name.partition(".")[0]
    # a module with targets that the user has added to a folder of the checkout is not hidden
    if package in OUR_PACKAGES and (import_path.find_elsewhere(name) or not _imports(name) or not _adds_target(name)):
        raise _Unusable(
            f"{name} is hidden by Punctual's own package {package}. Rename yours, or run its tasks in your app's own"
            f" worker with punctual.celery.connect. {OWN_PYTHON_ADVICE}"
        )
    if not _imports(name):
        raise _Unusable(f"{name} was not found. Put it in {Path.cwd()}, or install it. {OWN_PYTHON_ADVICE}")
    # Celery accepts any option. Without this check, a function that must run at most once would be repeated.
    if outdated := sorted(target for target, task in celery_app.tasks.items() if hasattr(task, "packable")):
        for target in outdated:
            sys.modules.pop(celery_app.tasks.pop(target).__module__, None)  # as after a failed import
        sys.modules.pop(name, None)
        raise _Unusable(f"{name} gives {', '.join(outdated)} the option packable. Rename it to batchable.")


def _find_collision(exc: BaseException) -> str | None:
    """Return the warning about a hidden package of the user, if this error names that package."""
    if isinstance(exc, ImportError | AttributeError):
        for package, collision in import_path.collisions().items():
            if f"'{package}'" in str(exc) or f"'{package}." in str(exc):
                return collision
    return None


def _clean(text: str) -> str:
    return " ".join(redaction.mask_text(secrets.mask(text, MAX_ERROR_LENGTH)).split())


def _describe(exc: BaseException) -> str:
    """Return an exception on one line, with its place in the user's code, and without secrets."""
    text = _clean(f"{type(exc).__name__}: {exc}")
    frames = [frame for frame in traceback.extract_tb(exc.__traceback__) if is_users_file(frame.filename)]
    if frames and not isinstance(exc, SyntaxError):  # its text has the place
        return f"{text} ({Path(frames[-1].filename).name}, line {frames[-1].lineno})"
    return text


def _remove_incomplete_targets() -> None:
    """Remove the targets that a module defined before its import failed, because they may need the rest of it."""
    for name, task in tuple(celery_app.tasks.items()):
        if task.__module__ not in sys.modules:
            celery_app.tasks.unregister(name)


def is_users_file(file: str) -> bool:
    """Return whether a source file belongs to the package of a task module, or else to no library."""
    path = Path(file)
    if not path.is_absolute():
        return False
    if {"site-packages", "dist-packages"} & set(path.parts):
        packages = {name.partition(".")[0] for name in settings.load().PUNCTUAL_TASK_MODULES}
        after = [part for folder, part in itertools.pairwise(path.parts) if folder.endswith("-packages")]
        return after[-1].removesuffix(".py") in packages
    return not (path.is_relative_to(sysconfig.get_path("stdlib")) or path == Path(__file__))


def warnings() -> list[str]:
    """Return a warning for each loaded module that adds no target, and for each package that modules cannot import."""
    if not settings.load().PUNCTUAL_TASK_MODULES:
        return []
    without_targets = [
        f"PUNCTUAL_TASK_MODULES: {name} ({getattr(sys.modules[name], '__file__', None) or 'no file'}) adds no target."
        " Decorate its functions with celery.shared_task."
        for name in settings.load().PUNCTUAL_TASK_MODULES
        if name in sys.modules and not _adds_target(name)
    ]
    return [*without_targets, *import_path.collisions().values()]


def _imports(name: str) -> bool:
    try:
        celery_app.loader.import_from_cwd(name)
    except ModuleNotFoundError as exc:
        if not _is_within(name, [exc.name or ""]):  # the module exists, and the traceback shows its failing import
            raise
        return False
    return True


def _adds_target(name: str) -> bool:
    """Return whether a module defines a target, or imports a target or a module with one."""
    members = list(vars(sys.modules[name]).values())
    # not `isinstance`, because it would evaluate lazy objects such as Django's settings
    if any(issubclass(type(member), (Task, Proxy)) and isinstance(member, Task) for member in members):
        return True
    imported = {member.__name__ for member in members if type(member) is ModuleType} - {*OUR_PACKAGES}
    targets = [
        task for task in celery_app.tasks.values() if not task.name.startswith(("celery.", messages.SYSTEM_PREFIX))
    ]
    return any(_is_within(task.__module__, {name, *imported}) for task in targets)


def _is_within(module: str, packages: Iterable[str]) -> bool:
    return any(f"{module}.".startswith(f"{package}.") for package in packages)
