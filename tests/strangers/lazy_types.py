"""Tasks whose annotations name types that only a type checker imports. They need Python 3.14 or newer."""

import functools
from dataclasses import dataclass
from typing import TYPE_CHECKING

from celery import shared_task

import punctual

if TYPE_CHECKING:
    from decimal import Decimal


@dataclass
class Receipt:
    amount: Decimal


def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def define(prefix):
    """Define three tasks that return their amount in a dataclass."""

    @punctual.schedule(3600, kwargs={"amount": 1})
    @shared_task(name=f"{prefix}.plain")
    def plain(amount: int | Decimal, parts: list[Decimal] | None = None) -> Receipt:
        return Receipt(amount)

    @shared_task(name=f"{prefix}.awaited", autoretry_for=(OSError,))
    async def awaited(amount: Decimal):
        return Receipt(amount)

    @shared_task(name=f"{prefix}.wrapped")
    @logged
    def wrapped(amount: Decimal) -> Receipt | Decimal:
        return Receipt(amount)
