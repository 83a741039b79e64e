"""Visibility timeout: the job of a worker that hangs goes to another worker, and a slow worker asks for more time."""
import os
import time
from collections.abc import Callable

from pika import BasicProperties, BlockingConnection, URLParameters
from pika.adapters.blocking_connection import BlockingChannel
from pika.spec import Basic

Extend = Callable[[int], None]


def declare(channel: BlockingChannel, queue: str, timeout_ms: int) -> None:
    """Declares the queue, and `<queue>.dead` for jobs that have timed out four times."""
    channel.queue_declare(f"{queue}.dead", durable=True)
    channel.queue_declare(queue, durable=True, arguments={
        "x-visibility-timeout": timeout_ms, "x-requeue-limit": 3,
        "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.dead"})


def work(channel: BlockingChannel, queue: str, handle: Callable[[bytes, Extend], None]) -> None:
    """Calls `handle(body, extend)` for each job. `extend(ms)` restarts the job's timeout with that length."""

    def on_message(_: BlockingChannel, method: Basic.Deliver, properties: BasicProperties, body: bytes) -> None:
        def extend(ms: int) -> None:
            headers = {"x-receipt": properties.headers["x-receipt"], "x-extend": ms}
            channel.basic_publish("", "amq.leveret.delivery", b"", BasicProperties(headers=headers))

        handle(body, extend)
        # The broker ignores this if the job has timed out.
        channel.basic_ack(method.delivery_tag)

    # The timeout also runs for prefetched jobs that wait in the client.
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, on_message, arguments={"x-receipts": True})


def main() -> None:
    """Gives a job to a worker that hangs, and then to a slow one that extends the timeout."""
    queue = "visibility-demo"
    parameters = URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with BlockingConnection(parameters) as connection, BlockingConnection(parameters) as stuck:
        channel = connection.channel()
        channel.confirm_delivery()
        declare(channel, queue, timeout_ms=1000)
        # This worker hangs, because its connection never processes events.
        work(stuck.channel(), queue, lambda _body, _extend: None)
        channel.basic_publish("", queue, b"job 1")
        print("the first worker hangs")
        done: list[bytes] = []

        def handle(body: bytes, extend: Extend) -> None:
            extend(60_000)
            time.sleep(1.5)
            print("the second worker finished", body.decode())
            done.append(body)

        work(channel, queue, handle)
        while not done:
            connection.process_data_events(time_limit=1)
        channel.queue_delete(queue)
        channel.queue_delete(f"{queue}.dead")


if __name__ == "__main__":
    main()
