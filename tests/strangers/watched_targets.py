"""Own targets with Sentry and OpenTelemetry. MONITORS_ORDER says whether they start before or after Punctual."""

import asyncio
import os

import monitors
import sentry_sdk
from celery import shared_task

if os.environ["MONITORS_ORDER"] == "after":
    monitors.start_punctual()
monitors.start_sentry()
monitors.start_opentelemetry()


@shared_task(name="own.plain")
def plain():
    return monitors.in_threads(monitors.run_id)


@shared_task(name="own.threaded", threaded=True)
def threaded():
    return monitors.in_threads(monitors.run_id)


@shared_task(name="own.coroutine")
async def coroutine():
    return await asyncio.to_thread(monitors.in_threads, monitors.run_id)


@shared_task(name="own.fail")
def fail(text):
    raise ValueError(text)


def report(_task, error, *_):
    """The hook of docs/guides/async.md."""
    sentry_sdk.capture_exception(error)


@shared_task(name="own.fail_threaded", threaded=True, on_failure=report)
def fail_threaded(text):
    raise ValueError(text)


@shared_task(name="own.fail_coroutine", on_failure=report)
async def fail_coroutine(text):
    await asyncio.sleep(0)
    raise ValueError(text)
