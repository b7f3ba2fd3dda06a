"""A client that keeps creating tasks and records the answers, from which `expected_slots` computes the slots.

Two of three tasks have the default policies. The others allow overlap, catch up on all missed slots, and retry.
The client tolerates an unavailable API. A call with an unknown effect is recorded as such, and its task is not changed
again.
"""

import logging
import math
import random
import threading
import time
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any
from uuid import uuid4

import httpx

from drill import jobs
from drill.app_client import AppClient
from drill.history import Answer, Call, History, Operation, Policy, Schedule

TIMEOUT = httpx.Timeout(8.0, connect=2.0)
BULK_TIMEOUT = httpx.Timeout(40.0, connect=2.0)
"""For the requests that prepare a fault. The API may take 30 s for many tasks."""
BULK_SIZE = 500
"""Tasks in a bulk request."""

SLOW_ONE_IN = 2
"""One of this many tasks uses `http.request`, whose client takes 10 ms of a worker. The others may be batched."""

SLOW_ONE_IN_BURST = 5
"""The same for bursts. It is higher, because the target's HTTP client is not tested here."""

REGISTER_INTERVAL = 1.0
"""Seconds between two requests that create one-time tasks."""

CHANGE_EVERY = 1.5
"""Seconds between two changes, pauses, resumptions or deletions."""

SECONDS_AHEAD = (1.0, 30.0)
"""How many seconds before their slot most one-time tasks are created."""

DUE_NOW_SHARE = 0.1
PAST_SHARE = 0.05
"""The shares of one-time tasks that are due at once, and whose slot is up to a minute in the past."""

DEFER_INTERVAL = 0.5
"""Seconds between two calls that the connected app defers."""

DEFERRED_AHEAD = (3.0, 15.0)
"""How many seconds before their slot these calls are sent."""

PERIODS = (1, 2, 3, 4, 5)
MINUTELY = ("* * * * *", "*/1 * * * *", "0-59 */1 * * *")
CHAIN_PERIOD = 3
CHAINS_AHEAD = 4
"""Seconds until the first slot of the chains, if each of their tasks needs a request."""

CHANGING_PERIOD = 4
CHANGING_TASKS = 4
"""Tasks that are repeatedly changed, paused and deleted."""

CLOSE_TIMEOUT = 30.0
"""Seconds after which `close` stops trying to delete the remaining tasks."""

DELETE_THREADS = 4
"""Simultaneous deletions."""

RETRY = {"max_attempts": 5, "backoff": 0.2, "backoff_max": 1, "jitter": False}
EVERY_SLOT = {"overlap": "allow", "catchup": {"policy": "all"}, "retry": RETRY}
EVERY_SLOT_ONE_IN = 3

log = logging.getLogger(__name__)


class Workload:
    """Creates about `per_second` runs each second, half of them recurring. The tasks' names begin with `prefix`."""

    def __init__(
        self,
        api: str,
        key: str,
        recorder_url: str,
        *,
        per_second: float = 20.0,
        batched: bool = False,
        app: AppClient | None = None,
        shards: int = 1,
    ) -> None:
        """`api` is the base URL of the API with /api/v1; `recorder_url` is the URL that each run calls.

        With `batched`, half of the tasks use a target whose runs may be batched. The workers must offer it. With `app`,
        the connected app has recurring tasks and deferred calls too. With `shards`, a power of two, each chain and each
        limit has tasks in all of them.
        """
        self.shards = shards
        self._placed: Counter[str | None] = Counter()
        self.app = app
        self.batched = batched
        self.prefix = f"drill-{uuid4().hex[:8]}-"
        self.per_second = per_second
        self.recorder_url = recorder_url
        self.api = httpx.Client(base_url=api, headers={"Authorization": f"Bearer {key}"}, timeout=TIMEOUT)
        self.policies: dict[str, Policy] = {}
        self._calls: list[Call] = []
        self._lock = threading.Lock()
        self._ids: dict[str, str] = {}
        self._numbers = count(1)
        self._turns = count(1)
        self._stopping = threading.Event()
        self._random = random.Random()
        self._threads = [
            threading.Thread(target=self._keep_registering, name="registering"),
            threading.Thread(target=self._keep_changing, name="changing"),
            threading.Thread(target=self._keep_deferring, name="deferring"),
        ]

    def start(self) -> None:
        """Create the recurring tasks, and start to create, change and delete the others."""
        self._register([self._fields(schedule) for schedule in self._recurring_schedules()])
        for thread in self._threads:
            thread.start()

    def start_jobs(self) -> None:
        """Create the long jobs, and the limits with their tasks."""
        for name, limit in jobs.LIMITS.items():
            self.api.put(f"/limits/{name}", json={"concurrency": None, "per_second": None} | limit).raise_for_status()
        schedule = {"type": "interval", "anchor": (_now() + timedelta(seconds=2)).replace(microsecond=0).isoformat()}
        self._register_all(
            [
                self._task(schedule | {"every": every}, job, Policy(is_default=True, limit=limit), seconds)
                for job, every, seconds, limit in jobs.recurring(has_app=self.app is not None)
            ]
        )

    def start_chains(self) -> None:
        """Create tasks that follow each other. All exist before the first run, so each run has its followers."""
        ahead = 2 if self.shards == 1 else CHAINS_AHEAD
        anchor = (_now() + timedelta(seconds=ahead)).replace(microsecond=0).isoformat()
        tasks = []
        for chain in jobs.chains(has_app=self.app is not None):
            schedule: Schedule = {"type": "interval", "every": CHAIN_PERIOD, "anchor": anchor}
            for job in chain:
                tasks.append(self._task(schedule, job, Policy()))
                schedule = {"type": "after", "task": tasks[-1]["name"]}
        self._register_all(tasks)

    def burst(self, number: int, at: datetime) -> list[str]:
        """Create `number` one-time tasks that are due at the same instant. Return their names."""
        schedule = {"type": "once", "at": at.isoformat()}
        return self._register([self._fields(schedule, SLOW_ONE_IN_BURST) for _ in range(number)])

    def register_jobs(self, job: jobs.Job, number: int, at: datetime, seconds: int) -> list[str]:
        """Register jobs that are due at one instant and take some seconds. Return their names."""
        return self.register(job, number, {"type": "once", "at": at.isoformat()}, Policy(is_default=True), seconds)

    def register(self, job: jobs.Job, number: int, schedule: Schedule, policy: Policy, seconds: int = 0) -> list[str]:
        return self._register_all([self._task(schedule, job, policy, seconds) for _ in range(number)])

    def change(self, name: str, job: jobs.Job, schedule: Schedule) -> None:
        """Replace the arguments and the schedule of a task."""
        fields = {"kwargs": job(name, self.recorder_url)["kwargs"], "schedule": schedule}
        if not self._call_for_task(name, Operation.CHANGE, "PATCH", f"/tasks/{self._ids[name]}", fields, schedule):
            raise RuntimeError(f"the API did not change {name}")

    def defer(self, job: jobs.Job, number: int, at: datetime) -> list[str]:
        """Let the connected app send calls that are due at one instant. Return their names."""
        assert self.app is not None
        schedule = {"type": "once", "at": at.isoformat()}
        calls = [self._task(schedule, job, Policy(is_default=True)) for _ in range(number)]
        for call in calls:
            requested_at = _now()
            answer = self.app.defer(call["name"], call, at)
            self._record_call(call["name"], Operation.REGISTER, requested_at, answer, None, schedule)
        return [call["name"] for call in calls]

    def use_api(self, api: str) -> None:
        """Use another web process from now on."""
        self.api.base_url = httpx.URL(api)

    @property
    def history(self) -> History:
        """Return the requests and answers so far."""
        with self._lock:
            return History(calls=tuple(sorted(self._calls, key=lambda call: call.requested_at)))

    def stop(self) -> None:
        """Stop creating and changing tasks. Recurring ones continue."""
        self._stopping.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join()

    def close(self) -> History:
        """Delete all remaining tasks, including those whose creation was never confirmed, and return the history.

        Read the rows before, or only check slots that were due well before, because this cancels runs that have not
        started.
        """
        self.stop()
        end = time.monotonic() + CLOSE_TIMEOUT
        while (remaining_tasks := self._remaining()) is None or remaining_tasks:
            if time.monotonic() > end:
                log.warning(
                    "%s tasks of this load could not be deleted",
                    "some" if remaining_tasks is None else len(remaining_tasks),
                )
                break
            if remaining_tasks is None:
                time.sleep(REGISTER_INTERVAL)
                continue
            with ThreadPoolExecutor(DELETE_THREADS) as pool:
                list(pool.map(self._delete, remaining_tasks.keys(), remaining_tasks.values()))
        self.api.close()
        if self.app is not None:
            self.app.close()
        return self.history

    def _delete(self, name: str, task: str) -> bool:
        return self._call_for_task(name, Operation.DELETE, "DELETE", f"/tasks/{task}")

    def _recurring_schedules(self) -> Iterator[Schedule]:
        """Yield intervals of 1 to 5 s for half of the load, and some schedules that are due each minute."""
        begin = _now().replace(microsecond=0)
        rate = 0.0
        while rate < self.per_second / 2 - CHANGING_TASKS / CHANGING_PERIOD:
            for period in PERIODS:
                # the client sets the anchor, so that the slots are known even without an answer
                anchor = begin + timedelta(milliseconds=self._random.randrange(1000 * period))
                yield {"type": "interval", "every": period, "anchor": anchor.isoformat()}
                rate += 1 / period
        for expression in MINUTELY:
            yield {"type": "cron", "expression": expression, "timezone": "UTC"}

    def _keep_registering(self) -> None:
        """Create one-time tasks, most of them with a later slot, some separately and the others in bulk."""
        next_at = time.monotonic()
        runs_to_create = 0.0
        while not self._stopping.wait(max(0.0, next_at - time.monotonic())):
            runs_to_create += self.per_second / 2 * REGISTER_INTERVAL
            number, runs_to_create = int(runs_to_create), runs_to_create - int(runs_to_create)
            schedules = [self._one_time_schedule() for _ in range(number)]
            for schedule in schedules[:2]:
                self._register_one(schedule)
            self._register([self._fields(schedule) for schedule in schedules[2:]])
            # the time of an unavailable API is not made up for
            next_at = max(next_at + REGISTER_INTERVAL, time.monotonic())

    def _keep_deferring(self) -> None:
        while self.app is not None and not self._stopping.wait(DEFER_INTERVAL):
            self.defer(jobs.app_call, 1, _now() + timedelta(seconds=self._random.uniform(*DEFERRED_AHEAD)))

    def _one_time_schedule(self) -> Schedule:
        random_number = self._random.random()
        if random_number < PAST_SHARE:
            seconds_ahead = -self._random.uniform(1, 60)
        elif random_number < PAST_SHARE + DUE_NOW_SHARE:
            seconds_ahead = 0.0
        else:
            seconds_ahead = self._random.uniform(*SECONDS_AHEAD)
        at = _now() + timedelta(seconds=seconds_ahead)
        return {"type": "once", "at": at.replace(microsecond=at.microsecond // 1000 * 1000).isoformat()}

    def _keep_changing(self) -> None:
        """Repeatedly pause, resume, change and delete a few recurring tasks."""
        task_loops = [self._task_steps() for _ in range(CHANGING_TASKS)]
        while True:
            for index, steps in enumerate(task_loops):
                if self._stopping.wait(CHANGE_EVERY):
                    return
                if not next(steps, False):  # deleted, or in an unknown state: replace it
                    task_loops[index] = self._task_steps()

    def _task_steps(self) -> Iterator[bool]:
        """Take one step each time. End, or yield False, if the task cannot be used further."""
        name = self._register_one(self._changing_schedule())
        yield name in self._ids
        path = f"/tasks/{self._ids[name]}"
        yield self._call_for_task(name, Operation.PAUSE, "POST", f"{path}/pause", {})
        yield self._call_for_task(name, Operation.RESUME, "POST", f"{path}/resume", {"from": "now"})
        schedule = self._changing_schedule()
        yield self._call_for_task(name, Operation.CHANGE, "PATCH", path, {"schedule": schedule}, schedule)
        yield self._delete(name, self._ids[name])

    def _changing_schedule(self) -> Schedule:
        anchor = _now().replace(microsecond=0) + timedelta(milliseconds=self._random.randrange(1000))
        return {"type": "interval", "every": CHANGING_PERIOD, "anchor": anchor.isoformat()}

    def _fields(self, schedule: Schedule, slow_one_in: int = SLOW_ONE_IN) -> dict[str, Any]:
        turn = next(self._turns)
        job = jobs.function("drill.call") if turn % slow_one_in and self.batched else jobs.request
        return self._task(schedule, job, Policy(is_default=turn % EVERY_SLOT_ONE_IN != 0))

    def _task(self, schedule: Schedule, job: jobs.Job, policy: Policy, seconds: int = 0) -> dict[str, Any]:
        name = f"{self.prefix}{next(self._numbers)}"
        call = job(name, f"{self.recorder_url}{seconds or ''}")
        self.policies[name] = replace(policy, is_in_app=call["target"].startswith("shop."))
        fields = call | {"name": name, "schedule": schedule, "limit": policy.limit}
        return fields if policy.is_default else EVERY_SLOT | fields

    def _register_all(self, tasks: Sequence[dict[str, Any]]) -> list[str]:
        """Create tasks without which a fault would prove nothing."""
        names = self._register(tasks, BULK_SIZE if self.shards == 1 else 1, BULK_TIMEOUT)
        if missing := set(names) - self._ids.keys():
            raise RuntimeError(f"the API did not create {len(missing)} jobs")
        return names

    def _register_one(self, schedule: Schedule) -> str:
        fields = self._fields(schedule)
        self._record_registration([fields], *self._call("POST", "/tasks", fields), lambda body: [body])
        return str(fields["name"])

    def _register(
        self, tasks: Sequence[dict[str, Any]], most: int = BULK_SIZE, timeout: httpx.Timeout = TIMEOUT
    ) -> list[str]:
        """Create tasks in bulk, at most `most` with one request. Return their names."""
        names = []
        size = min(most, math.ceil(len(tasks) / self.shards)) or 1
        for begin in range(0, len(tasks), size):
            items = tasks[begin : begin + size]
            answered = self._call(
                "POST", "/tasks/bulk", {"items": items}, self._choose_shard(items[0]["limit"]), timeout
            )
            self._record_registration(items, *answered, lambda body: list(body["items"]))
            names += [str(item["name"]) for item in items]
        return names

    def _choose_shard(self, limit: str | None) -> dict[str, str]:
        """Return headers that put the tasks of a request into the next shard. Each limit has its own turns."""
        if self.shards == 1:
            return {}
        self._placed[limit] += 1
        key = uuid4().hex
        while zlib.crc32(key.encode()) % self.shards != self._placed[limit] % self.shards:
            key = uuid4().hex
        return {"Idempotency-Key": key}

    def _record_registration(
        self,
        sent: Sequence[Mapping[str, Any]],
        requested_at: datetime,
        answer: Answer,
        response: httpx.Response | None,
        tasks_of: Callable[[Any], list[Any]],
    ) -> None:
        """Record the result of creating one or several tasks."""
        created = tasks_of(response.json()) if response is not None and answer == Answer.ACKNOWLEDGED else []
        schedules = {task["name"]: task["schedule"] for task in created}
        self._ids |= {task["name"]: task["id"] for task in created}
        for fields in sent:
            schedule = schedules.get(fields["name"], fields["schedule"])
            self._record_call(fields["name"], Operation.REGISTER, requested_at, answer, response, schedule)

    def _call_for_task(
        self,
        name: str,
        operation: Operation,
        method: str,
        path: str,
        body: Any = None,
        schedule: Schedule | None = None,
    ) -> bool:
        """Call the API for one task. Return whether the effect is certain."""
        requested_at, answer, response = self._call(method, path, body)
        if schedule is not None and response is not None and answer == Answer.ACKNOWLEDGED:
            schedule = response.json()["schedule"]
        self._record_call(name, operation, requested_at, answer, response, schedule)
        return answer == Answer.ACKNOWLEDGED

    def _call(
        self,
        method: str,
        path: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout: httpx.Timeout = TIMEOUT,
    ) -> tuple[datetime, Answer, httpx.Response | None]:
        requested_at = _now()
        try:
            response = self.api.request(method, path, json=body, headers=headers, timeout=timeout)
        except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout):
            return requested_at, Answer.REFUSED, None  # it was not sent
        except httpx.HTTPError:
            return requested_at, Answer.UNKNOWN, None
        if response.is_server_error:
            return requested_at, Answer.UNKNOWN, response
        return requested_at, Answer.ACKNOWLEDGED if response.is_success else Answer.REFUSED, response

    def _record_call(
        self,
        name: str,
        operation: Operation,
        requested_at: datetime,
        answer: Answer,
        response: httpx.Response | None,
        schedule: Schedule | None,
    ) -> None:
        call = Call(
            task=name,
            operation=operation,
            requested_at=requested_at,
            answered_at=_now(),
            answer=answer,
            schedule=schedule,
            status=response.status_code if response is not None else None,
        )
        with self._lock:
            self._calls.append(call)

    def _remaining(self) -> dict[str, str] | None:
        """Return its tasks that are not deleted, by name, or None if the API does not answer."""
        task_ids: dict[str, str] = {}
        query: dict[str, str | int] = {"q": self.prefix, "limit": 200}
        while True:
            try:
                response = self.api.get("/tasks", params=query)
            except httpx.HTTPError:
                return None
            if not response.is_success:
                return None
            page = response.json()
            task_ids |= {task["name"]: task["id"] for task in page["items"] if task["state"] != "completed"}
            if not page["next"]:
                return task_ids
            query["after"] = page["next"]


def _now() -> datetime:
    return datetime.now(UTC)
