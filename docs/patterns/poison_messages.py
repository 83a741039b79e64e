"""A common worker that retries a poison message forever, until a policy with `requeue-limit` bounds it.

It counts its attempts in `x-death`, but retries with a requeue, which adds nothing to that header.
"""
import logging
import os
from collections.abc import Callable

from pika import BasicProperties, BlockingConnection, URLParameters
from pika.adapters.blocking_connection import BlockingChannel
from pika.spec import Basic

logger = logging.getLogger(__name__)

MAX_ATTEMPTS = 3


def attempts(properties: BasicProperties) -> int:
    """Returns how often the message has been dead-lettered."""
    return sum(death["count"] for death in (properties.headers or {}).get("x-death", []))


def work(channel: BlockingChannel, queue: str, handle: Callable[[bytes], None]) -> None:
    """Calls `handle(body)` for each job, and requeues the job if that raises an exception."""

    def on_message(_: BlockingChannel, method: Basic.Deliver, properties: BasicProperties, body: bytes) -> None:
        try:
            handle(body)
        except Exception:
            logger.exception("the handler failed")
            channel.basic_nack(method.delivery_tag, requeue=attempts(properties) + 1 < MAX_ATTEMPTS)
        else:
            channel.basic_ack(method.delivery_tag)

    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, on_message)


def main() -> None:
    """Runs the worker on a job that always fails, in a queue with a requeue limit."""
    parameters = URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with BlockingConnection(parameters) as connection:
        channel = connection.channel()
        queue = "poison-demo"
        channel.queue_declare(f"{queue}.dead", durable=True)
        channel.queue_declare(queue, durable=True, arguments={
            "x-requeue-limit": 3, "x-delayed-retry-type": "failed", "x-delayed-retry-min": 100,
            "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.dead"})
        channel.basic_publish("", queue, b"job 1")

        def handle(body: bytes) -> None:
            print(body.decode(), "failed")
            raise ValueError(body)

        work(channel, queue, handle)
        while not channel.queue_declare(f"{queue}.dead", passive=True).method.message_count:
            connection.sleep(0.1)
        _, properties, _ = channel.basic_get(f"{queue}.dead", auto_ack=True)
        print("dead letter:", properties.headers["x-death"][0]["reason"])
        channel.queue_delete(queue)
        channel.queue_delete(f"{queue}.dead")


if __name__ == "__main__":
    logging.disable()  # The demonstration's failures are intended.
    main()
