"""A common worker that retries a poison message forever, until a policy with `requeue-limit` bounds it.

It counts its attempts in `x-death`, but retries with a requeue, which adds nothing to that header.
"""
import logging
from collections.abc import Callable

from pika import BasicProperties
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
