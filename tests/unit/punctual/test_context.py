"""`punctual.current_run` in a target."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from threading import Thread

import punctual


def test_threads_of_a_target_can_read_the_current_run():
    run = punctual.CurrentRun(id="1", task_id="2", task_name="test", scheduled_for=datetime(2026, 5, 2, tzinfo=UTC))
    seen_runs = []
    with punctual.running(run), ThreadPoolExecutor() as pool:
        thread = Thread(target=lambda: seen_runs.append(punctual.current_run()))
        thread.start()
        thread.join()
        seen_runs.append(pool.submit(punctual.current_run).result())
    assert seen_runs == [run, run]
