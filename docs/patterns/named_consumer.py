"""A named consumer: the stream stores how far it has acknowledged, so its next run continues there."""
import logging
import os
from collections.abc import Callable

from pika import BasicProperties, BlockingConnection, URLParameters
from pika.adapters.blocking_connection import BlockingChannel
from pika.spec import Basic

logger = logging.getLogger(__name__)


def declare(channel: BlockingChannel, stream: str) -> None:
    """Declares a stream that keeps its events for a week."""
    channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream", "x-max-age": "7D"})


def publish(channel: BlockingChannel, stream: str, body: bytes) -> None:
    """Appends an event, on a channel in confirm mode."""
    channel.basic_publish("", stream, body)


def work(channel: BlockingChannel, stream: str, name: str, handle: Callable[[bytes], None]) -> None:
    """Calls `handle(body)` for each event that `name` has not acknowledged. An exception closes the channel."""

    def on_message(_: BlockingChannel, method: Basic.Deliver, _properties: BasicProperties, body: bytes) -> None:
        try:
            handle(body)
        except Exception:
            logger.exception("the handler failed")
            channel.close()
        else:
            channel.basic_ack(method.delivery_tag)

    channel.basic_qos(prefetch_count=100)
    # `x-stream-offset` applies only until the name has a stored offset.
    channel.basic_consume(stream, on_message, arguments={"x-stream-group": name, "x-stream-offset": "first"})


def main() -> None:
    """Runs the consumer twice. The second run gets only the event that is new."""
    parameters = URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with BlockingConnection(parameters) as connection:
        channel = connection.channel()
        stream = "named-demo"
        channel.confirm_delivery()
        declare(channel, stream)
        handled: list[bytes] = []
        for run, events in (("first", [b"created", b"paid"]), ("second", [b"shipped"])):
            for event in events:
                publish(channel, stream, event)
            handled.clear()
            with connection.channel() as consumer:
                work(consumer, stream, "billing", handled.append)
                while len(handled) < len(events):
                    connection.process_data_events(time_limit=1)
            print(f"{run} run:", b", ".join(handled).decode())
        channel.queue_delete(stream)


if __name__ == "__main__":
    main()
