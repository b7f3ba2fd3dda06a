"""Nothing converts an argument. Each entrance warns if the function will get another type than it declares."""

import functools
import json
import re
from datetime import date
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal, Protocol, TypedDict

import pytest
import yaml
from pydantic import BaseModel, validate_call
from support.browsing import form_values_of

from app.broker.celery_app import celery_app
from workers.apps import remote_api

YEARLY = {"type": "cron", "expression": "30 23 1 7 *", "timezone": "UTC"}


class Mode(Enum):
    DRY = "dry"
    DELETE = "delete"


class Order(BaseModel):
    mode: Mode


class Options(TypedDict):
    depth: int


class Sized(Protocol):
    def __len__(self): ...


def clean(
    mode: Mode = Mode.DRY,
    *,
    really: bool = False,
    folder: Path | None = None,
    day: "date | None" = None,
    ids: set[int] | None = None,
    order: Order | None = None,
    days: int = 1,
    is_sure=False,
    fail: bool = False,
):
    if fail:
        raise RuntimeError
    return {name: type(value).__name__ for name, value in locals().items()}


def plain(
    *numbers: float,
    options: Options,
    sized: Sized,
    level: Annotated[Literal["a", "b"], "doc"],
    anything: Any,
    either: Path | str,
    undefined: "Missing",  # noqa: F821
    limit: int = None,  # noqa: RUF013
    timeout=30,
): ...


def archive(folder: Path = "data"): ...


def two(customer, count: int, size: int): ...


def converting(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **{name: Mode(value) for name, value in kwargs.items()})

    return wrapper


@pytest.fixture(autouse=True)
def _targets(system):
    functions = {"clean": clean, "plain": plain, "two": two, "models": clean, "archive": archive}
    functions |= {"validated": validate_call(clean), "decorated": converting(clean)}
    targets = [
        celery_app.task(name=name, shared=False, lazy=False, pydantic=name == "models")(function)
        for name, function in functions.items()
    ]
    system.worker.stop()
    system.add_worker(targets=targets)
    yield
    for name in functions:
        celery_app.tasks.unregister(name)


def create(system, target="clean", **kwargs):
    return system.create(target=target, kwargs=kwargs, schedule=YEARLY)


def submit(browser, page, action=None, **typed):
    return browser.post(action or page, data=form_values_of(browser.get(page).text) | {"save": "yes"} | typed)


VALUES = {
    "mode": ("dry", "Mode"),
    "really": ("false", "bool"),
    "folder": ("2027", "PosixPath"),
    "day": ("2090-01-03", "date"),
    "ids": ([1], "set"),
    "order": ({"mode": "dry"}, "Order"),
}
"""A value for each parameter, and the type that it declares."""


@pytest.mark.parametrize(("target", "converted"), [("clean", []), ("models", ["order"]), ("validated", list(VALUES))])
def test_the_warnings_name_exactly_the_arguments_that_arrive_with_another_type(system, target, converted):
    task = create(system, target, **{name: value for name, (value, _) in VALUES.items()})
    system.post(f"/tasks/{task['id']}/run")
    [run] = system.ended(task)
    assert [name for name, (_, declared) in VALUES.items() if run["result"][name] == declared] == converted
    warned = [warning.split()[2] for warning in task.get("warnings", [])]
    assert warned == [name for name in VALUES if name not in converted]


def test_values_of_the_declared_types_cause_no_warning(system):
    kwargs = {"options": {"depth": 1}, "sized": [], "level": "a", "anything": 1, "either": "x", "undefined": 1}
    task = system.create(target="plain", args=[1, 0.5], kwargs=kwargs | {"limit": None, "timeout": "1m"})
    assert "warnings" not in task
    assert "warnings" not in create(system, really=True, folder=None, day=None, is_sure=True)


def test_a_warning_names_the_types_and_the_remedy_but_no_value(system):
    assert system.create(target="clean", args=["password1"], kwargs={"is_sure": "no"})["warnings"] == [
        (
            "clean declares mode as Mode, but gets a value of type str. To get that type, let pydantic convert it:"
            " @validate_call converts any type, pydantic=True only models."
        ),
        (
            "clean declares is_sure as bool, but gets a value of type str. Correct the value, or let pydantic convert"
            " it: @validate_call converts any type, pydantic=True only models."
        ),
    ]
    [warning] = create(system, "decorated", mode="dry")["warnings"]
    assert "unless a decorator" in warning


def test_each_entrance_warns(system, browser, punctual, tmp_path):
    kwargs = {"mode": "dry"}
    fields = {"target": "clean", "kwargs": kwargs, "schedule": YEARLY}
    [warning] = system.create(**fields)["warnings"]
    task = create(system, fail=True)
    path = f"/tasks/{task['id']}"
    assert "warnings" not in system.post(f"{path}/run")
    [failed] = system.ended(task)
    (tmp_path / "task.yaml").write_text(yaml.safe_dump(fields | {"name": "file"}))

    def rest(method, address, body):
        return system.client.open(f"/api/v1{address}", method=method, json=body, headers={"If-Match": "*"}).text

    def call(function, **given):
        return json.dumps(function.apply(kwargs=given).get())

    def page(address, action=None):
        response = submit(browser, address, action, **{"kw-mode": "dry"})
        return browser.get(response.headers["Location"]).text

    answers = {
        "run": rest("POST", f"{path}/run", {"kwargs": kwargs}),
        "retry": rest("POST", f"/runs/{failed['id']}/retry", {"kwargs": kwargs}),
        "run dialog": page(path, f"{path}/run"),
        "retry dialog": page(f"/runs/{failed['id']}", f"/runs/{failed['id']}/retry"),
        "cli run": punctual("tasks", "run", task["id"], "--kwargs", json.dumps(kwargs)).stderr,
        "celery run": call(remote_api.run_task, task=task["id"], kwargs=kwargs),
        "change": rest("PATCH", path, {"kwargs": kwargs}),
        "put": rest("PUT", "/tasks/by-name/put", fields),
        "bulk": rest("POST", "/tasks/bulk", {"items": [fields]}),
        "celery create": call(remote_api.create_task, **fields),
        "celery change": call(remote_api.change_task, task=task["id"], kwargs=kwargs),
        "cli": punctual("tasks", "create", "--target", "clean", "--kwargs", json.dumps(kwargs), "--now").stderr,
        "apply": punctual("apply", str(tmp_path / "task.yaml"), "--owner", "shop").stderr,
        "form": page(f"{path}/edit"),
    }
    assert [entrance for entrance, answer in answers.items() if warning not in answer] == []


def test_the_form_shows_the_declared_types_and_keeps_a_path_as_text(system, browser):
    text = browser.get("/tasks/new?target=clean").text.replace("&#34;", '"')
    assert 'Enter "dry" or "delete". The function declares Mode, but gets the value without conversion.' in text
    assert "Enter a path. The function declares Path | None" in text
    assert "The function declares date | None" in text
    assert "without conversion" not in browser.get("/tasks/new?target=validated").text
    typed = {"kw-folder": "2027", "kw-mode": "DRY", "kw-day": "03.01.2027"}
    task = system.get(submit(browser, "/tasks/new?target=clean", **typed).headers["Location"])
    assert task["kwargs"] == {"folder": "2027", "mode": "DRY", "day": "03.01.2027"}


def test_a_path_stays_text_if_its_default_is_text(system, browser):
    response = submit(browser, "/tasks/new?target=archive", **{"kw-folder": "2027"})
    assert system.get(response.headers["Location"])["kwargs"] == {"folder": "2027"}


def test_saving_the_form_keeps_a_number_that_was_stored_for_a_path(system, browser):
    task = create(system, folder=2027, mode="other")
    assert submit(browser, f"/tasks/{task['id']}/edit", **{"kw-days": "2"}).status_code == 303
    assert system.get(f"/tasks/{task['id']}")["kwargs"] == {"folder": 2027, "mode": "other", "days": 2}


def test_the_form_shows_all_errors_in_the_arguments_at_once(browser):
    response = submit(browser, "/tasks/new?target=two", **{"kw-count": "x", "kw-size": "y"})
    assert response.status_code == 422
    problems = dict(re.findall(r'id="kw-(\w+)-problem"[^>]*>\s*(?:<[^>]*>\s*)*([^<]*\.)', response.text))
    whole = "Must be a whole number."
    assert problems == {"customer": "two requires this argument.", "count": whole, "size": whole}
