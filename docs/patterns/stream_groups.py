"""Stream groups: workers share the partitions of a super stream, with each customer's events in order."""
import hashlib
import logging
import os
from collections.abc import Callable

from pika import BasicProperties, BlockingConnection, URLParameters
from pika.adapters.blocking_connection import BlockingChannel
from pika.spec import Basic

logger = logging.getLogger(__name__)

# It limits the number of active workers. Changing it moves customers to other partitions.
N_PARTITIONS = 3


def declare(channel: BlockingChannel, name: str) -> None:
    """Declares a super stream that keeps its events for a week, like `leveret ctl add_super_stream`."""
    channel.exchange_declare(name, "direct", durable=True, arguments={"x-super-stream": True})
    for number in range(N_PARTITIONS):
        channel.queue_declare(f"{name}-{number}", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "7D"})
        channel.queue_bind(f"{name}-{number}", name, str(number), {"x-stream-partition-order": number})


def publish(channel: BlockingChannel, name: str, customer: str, body: bytes) -> None:
    """Appends an event to its customer's partition, on a channel in confirm mode."""
    digest = hashlib.sha256(customer.encode()).digest()
    channel.basic_publish(name, str(int.from_bytes(digest[:4], "big") % N_PARTITIONS), body)


def work(channel: BlockingChannel, name: str, group: str, handle: Callable[[bytes], None]) -> None:
    """Calls `handle(body)` for each event of this worker's partitions. An exception closes the channel."""

    def on_message(_: BlockingChannel, method: Basic.Deliver, _properties: BasicProperties, body: bytes) -> None:
        try:
            handle(body)
        except Exception:
            logger.exception("the handler failed")
            channel.close()
        else:
            channel.basic_ack(method.delivery_tag)

    # A partition moves only once its worker has handled the events that it has prefetched.
    channel.basic_qos(prefetch_count=100)
    for number in range(N_PARTITIONS):
        channel.basic_consume(f"{name}-{number}", on_message, arguments={"x-stream-group": group, "x-stream-offset": "first"})


def main() -> None:
    """Starts two workers, of which one gets Ann's events and the other Bob's."""
    parameters = URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with BlockingConnection(parameters) as first, BlockingConnection(parameters) as second:
        channel = first.channel()
        name = "partitions-demo"
        channel.confirm_delivery()
        declare(channel, name)
        handled: list[list[bytes]] = [[], []]
        work(first.channel(), name, "billing", handled[0].append)
        work(second.channel(), name, "billing", handled[1].append)
        for number in (1, 2):
            for customer in ("ann", "bob"):
                publish(channel, name, customer, f"{customer} {number}".encode())
        while sum(map(len, handled)) < 4:
            first.process_data_events(time_limit=0.05)
            second.process_data_events(time_limit=0.05)
        for number, events in enumerate(handled, 1):
            print(f"worker {number}:", b", ".join(events).decode())
        for number in range(N_PARTITIONS):
            channel.queue_delete(f"{name}-{number}")
        channel.exchange_delete(name)


if __name__ == "__main__":
    main()
