"""Receipts: a worker tells the broker why a job failed, and when to retry it."""
import os
from collections.abc import Callable

from pika import BasicProperties, BlockingConnection, URLParameters
from pika.adapters.blocking_connection import BlockingChannel
from pika.spec import Basic


class Invalid(Exception):
    """The job can never succeed."""

    def __init__(self, reason: str, description: str) -> None:
        self.headers = {"x-reason": reason, "x-description": description}


class RetryLater(Exception):
    """The job may succeed after `delay_ms`. Its dead letter has the reason if no attempt is left."""

    def __init__(self, reason: str, delay_ms: int) -> None:
        self.headers = {"x-reason": reason, "x-delay": delay_ms}


def declare(channel: BlockingChannel, queue: str) -> None:
    """Declares the queue, and `<queue>.dead` for jobs that are invalid or have failed four times."""
    channel.queue_declare(f"{queue}.dead", durable=True)
    channel.queue_declare(queue, durable=True, arguments={
        "x-requeue-limit": 3,
        "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.dead"})


def work(channel: BlockingChannel, queue: str, handle: Callable[[bytes], None]) -> None:
    """Calls `handle(body)` for each job. It may raise `Invalid` or `RetryLater`."""

    def on_message(_: BlockingChannel, method: Basic.Deliver, properties: BasicProperties, body: bytes) -> None:
        try:
            handle(body)
        except (Invalid, RetryLater) as error:
            # The annotation goes first, on the channel of the delivery.
            headers = {"x-receipt": properties.headers["x-receipt"], **error.headers}
            channel.basic_publish("", "amq.leveret.delivery", b"", BasicProperties(headers=headers))
            channel.basic_nack(method.delivery_tag, requeue=isinstance(error, RetryLater))
        else:
            channel.basic_ack(method.delivery_tag)

    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, on_message, arguments={"x-receipts": True})


def main() -> None:
    """Runs a job that is throttled once and then turns out to be invalid."""
    parameters = URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with BlockingConnection(parameters) as connection:
        channel = connection.channel()
        queue = "receipts-demo"
        declare(channel, queue)
        channel.basic_publish("", queue, b"job 1")
        errors = [RetryLater("Throttled", 500), Invalid("BadAddress", "no such street")]

        def handle(body: bytes) -> None:
            print(body.decode(), "failed")
            raise errors.pop(0)

        work(channel, queue, handle)
        while not channel.queue_declare(f"{queue}.dead", passive=True).method.message_count:
            connection.sleep(0.1)
        _, properties, _ = channel.basic_get(f"{queue}.dead", auto_ack=True)
        print("dead letter:", properties.headers["x-dead-letter-reason"])
        channel.queue_delete(queue)
        channel.queue_delete(f"{queue}.dead")


if __name__ == "__main__":
    main()
