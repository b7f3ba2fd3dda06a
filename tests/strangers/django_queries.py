"""Queries of Django in each kind of function. The variable SET_UP says when Django is set up."""

import asyncio
import os
from functools import cache

from asgiref.sync import sync_to_async
from celery import shared_task


@cache
def set_up():
    import django  # noqa: PLC0415

    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop_settings")
    django.setup()


def connection():
    set_up()
    from django.db import connections  # noqa: PLC0415

    return connections["default"]


def query():
    with connection().cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return cursor.fetchone()[0]


plain = shared_task(name="plain")(query)
threaded = shared_task(name="threaded", threaded=True)(query)


@shared_task(name="async")
async def awaited():
    return await sync_to_async(query)()


@shared_task(name="to_thread")
async def in_thread():
    return await asyncio.to_thread(query)


@shared_task(name="own_loop")
def own_loop():
    return asyncio.run(sync_to_async(query)())


@shared_task(name="open_transaction")
def open_transaction():
    from django.db import transaction  # noqa: PLC0415

    transaction.atomic().__enter__()
    return query()


@shared_task(name="iterate")
async def iterate(gate):
    """Keep a cursor in the server, as `aiterator` does."""
    cursor = await sync_to_async(lambda: connection().chunked_cursor())()
    await sync_to_async(cursor.execute)("SELECT 7")
    print("opened")
    while not await asyncio.to_thread(os.path.exists, gate):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    return await sync_to_async(cursor.fetchone)()


if os.environ["SET_UP"] != "in a run":
    query()
