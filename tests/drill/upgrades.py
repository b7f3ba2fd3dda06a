"""Replaces the processes of a running stack, as operators do with each release."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from drill.injections import (
    DRAIN_SECONDS,
    DrillContext,
    port_of,
    spare_process,
    wait_up,
)
from drill.stack import KINDS, Process

OVERLAP_SECONDS = 15.0
"""Seconds for which two releases run at the same time."""


@contextmanager
def replace_each(context: DrillContext) -> Iterator[None]:
    """Replace each process as an upgrade does: a new process is ready before an old one stops."""
    for kind in KINDS:
        for process in context.stack.of(kind):
            with spare_process(context, kind) as spare:
                _replace_process(context, process, spare)
    yield


@contextmanager
def replace_release(context: DrillContext) -> Iterator[None]:
    """Run the previous release with the new schema, then beside new processes of each kind, and replace it process by
    process. Its connected app stays, beside one of this release."""
    context.stack.migrate()
    time.sleep(OVERLAP_SECONDS)
    with ExitStack() as exit_stack:
        spares = {kind: exit_stack.enter_context(spare_process(context, kind)) for kind in KINDS}
        wait_up(context, context.stack.add("app"))
        time.sleep(OVERLAP_SECONDS)
        for process in [process for kind in KINDS for process in context.stack.of(kind)]:
            _replace_process(context, process, spares[process.kind])
    context.stack.previous = False
    yield


def _replace_process(context: DrillContext, process: Process, spare: Process) -> None:
    """Replace a process while a spare one is running. Clients of a web are redirected before it stops."""
    is_web = process.kind == "web"
    if is_web:
        context.stack.port = port_of(spare)
        time.sleep(DRAIN_SECONDS)
    wait_up(context, context.stack.renew(process.name))
    if is_web:
        context.stack.port = port_of(process)
