"""Jobs that are due later: the exchange keeps them until their time has come. No plugin, no queue for each delay."""
import os

import pika

LATER = "later"


def declare(channel, queue):
    """Declares the exchange and the queue in which jobs appear when they are due."""
    channel.exchange_declare(
        LATER, "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    channel.queue_declare(queue, durable=True)
    channel.queue_bind(queue, LATER, queue)


def schedule(channel, queue, body, delay_ms):
    """Has `body` appear in `queue` in `delay_ms` milliseconds, never earlier."""
    channel.basic_publish(LATER, queue, body, pika.BasicProperties(
        headers={"x-delay": delay_ms}, delivery_mode=pika.DeliveryMode.Persistent))


def main() -> None:
    """Schedules two jobs, and prints them as they become due."""
    parameters = pika.URLParameters(os.environ.get("AMQP_URL", "amqp://localhost"))
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        queue = "delayed-demo"
        declare(channel, queue)
        schedule(channel, queue, b"due after 1 s", 1000)
        schedule(channel, queue, b"due after 0.5 s", 500)
        deliveries = channel.consume(queue, auto_ack=True)
        for _ in range(2):
            print(next(deliveries)[2].decode())
        channel.cancel()
        channel.queue_delete(queue)
        channel.exchange_delete(LATER)


if __name__ == "__main__":
    LATER = "later-demo"
    main()
