"""Message groups: one queue and any number of workers, with each customer's messages in order."""
import logging
import os
from collections.abc import Callable

from pika import BasicProperties, BlockingConnection, DeliveryMode, URLParameters
from pika.adapters.blocking_connection import BlockingChannel
from pika.spec import Basic

logger = logging.getLogger(__name__)


def declare(channel: BlockingChannel, queue: str) -> None:
    """Declares the queue, and `<queue>.dead` for messages that have failed four times."""
    channel.queue_declare(f"{queue}.dead", durable=True)
    channel.queue_declare(queue, durable=True, arguments={
        "x-message-group-header": "customer",
        "x-requeue-limit": 3, "x-delayed-retry-type": "failed", "x-delayed-retry-min": 500,
        "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.dead"})


def publish(channel: BlockingChannel, queue: str, customer: str, body: bytes) -> None:
    """Publishes a customer's next message, on a channel in confirm mode."""
    properties = BasicProperties(headers={"customer": customer}, delivery_mode=DeliveryMode.Persistent)
    channel.basic_publish("", queue, body, properties)


def work(channel: BlockingChannel, queue: str, handle: Callable[[bytes], None]) -> None:
    """Calls `handle(body)` for each message. If that raises an exception, only this customer waits for the retry."""

    def on_message(_: BlockingChannel, method: Basic.Deliver, _properties: BasicProperties, body: bytes) -> None:
        try:
            handle(body)
        except Exception:
            logger.exception("the handler failed")
            channel.basic_nack(method.delivery_tag, requeue=True)
        else:
            channel.basic_ack(method.delivery_tag)

    # With a larger prefetch, a slow message would delay the other customers that this worker holds.
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, on_message)


def main() -> None:
    """Fails Ann's first message once: Bob's passes it, and her second waits."""
    parameters = URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with BlockingConnection(parameters) as connection:
        channel = connection.channel()
        queue = "groups-demo"
        channel.confirm_delivery()
        declare(channel, queue)
        for customer, number in (("ann", 1), ("ann", 2), ("bob", 1)):
            publish(channel, queue, customer, f"{customer} {number}".encode())
        attempts: list[bytes] = []

        def handle(body: bytes) -> None:
            attempts.append(body)
            if len(attempts) == 1:
                print(body.decode(), "failed")
                raise TimeoutError
            print(body.decode(), "done")

        work(channel, queue, handle)
        while len(attempts) < 4:
            connection.process_data_events(time_limit=1)
        channel.queue_delete(queue)
        channel.queue_delete(f"{queue}.dead")


if __name__ == "__main__":
    logging.disable()  # The demonstration's failures are intended.
    main()
