"""An application on a quorum queue, whose countdowns wait in the broker's TTL queues."""
import json
import os
from urllib.parse import urlsplit

from celery import Celery, Task
from kombu import Exchange, Queue

# Celery's delay queues have fixed names, so each run has a vhost of its own.
VHOST = f"celery-{os.environ.get('INTEROP_RUN', 'interop')}"
URL = urlsplit(os.environ["AMQP_URL"])._replace(path=f"/{VHOST}").geturl()

app = Celery("delayed_tasks", broker=URL, set_as_current=False)
app.conf.update(
    task_default_queue="work",
    # Native delayed delivery needs a quorum queue behind an exchange that is not direct.
    task_queues=[
        Queue("work", Exchange("work", type="topic"), routing_key="work",
              queue_arguments={"x-queue-type": "quorum"}),
    ],
    task_acks_late=True,
    broker_connection_retry_on_startup=True,
    broker_transport_options={"confirm_publish": True},
)


@app.task(bind=True, shared=False, max_retries=None)
def retries_after_countdown(
    self: Task, journal: str, number: int, retries: int, countdown: int
) -> None:
    """Appends a line to the file `journal` at each attempt."""
    headers = self.request.headers or {}
    queues = sorted({death["queue"] for death in headers.get("x-death", [])})
    with open(journal, "a") as output:
        output.write(json.dumps([number, self.request.retries, queues]) + "\n")
    if self.request.retries < retries:
        # Celery 5.5 sends `x-death` again by itself; the pinned version removes it unless told.
        raise self.retry(countdown=countdown, headers=headers)
