"""Celery's native delayed delivery, through the TTL queues `celery_delayed_N`."""
import json
import time
from collections import Counter

import delayed_tasks
import pytest

TASKS = 20
RETRIES = 3
# Queue N holds a task for 2**N seconds, so three seconds take two queues.
COUNTDOWN = 3
DELAY_QUEUES = ["celery_delayed_0", "celery_delayed_1"]
LIMIT = 120

pytestmark = pytest.mark.usefixtures("delayed_worker")


def test_retries_through_the_same_delay_queues_each_run_once(tmp_path):
    # A retry carries the `x-death` header of the one before. A client has published it in
    # between, so its return to the same queues is not a dead-letter cycle.
    journal = tmp_path / "attempts"
    journal.touch()
    expected = Counter((number, retry) for number in range(TASKS) for retry in range(RETRIES + 1))
    for number in range(TASKS):
        delayed_tasks.retries_after_countdown.delay(str(journal), number, RETRIES, COUNTDOWN)

    end = time.monotonic() + LIMIT
    while journal.read_text().count("\n") < len(expected) and time.monotonic() < end:
        time.sleep(0.1)
    # Gives a duplicate the time to leave the delay queues.
    time.sleep(COUNTDOWN + 1)

    attempts = [json.loads(line) for line in journal.read_text().splitlines()]
    runs = Counter((number, retry) for number, retry, _ in attempts)
    assert runs == expected, f"runs by retry: {Counter(retry for _, retry, _ in attempts)}"
    # The tasks waited in the broker, not in the worker.
    for _, retry, queues in attempts:
        assert queues == (DELAY_QUEUES if retry else [])
