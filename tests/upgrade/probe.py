"""The base of the probes. A probe stores one kind of data through one broker, and later checks it by its behaviour."""
import abc
import re
import time
from collections.abc import Iterator

import pika
from brokers import Broker
from operations import api
from pika.adapters.blocking_connection import BlockingChannel

# The longest delay and TTL that a broker accepts: ten years.
LONG_MS = 315_360_000_000

# A timer that runs out this soon may do so during the test, so the test waits for it.
TIMER_MARGIN_SECONDS = 240
# The timeout of that wait, which must end before the time limit of a test file does.
TIMER_WAIT_SECONDS = TIMER_MARGIN_SECONDS + 60


class Probe(abc.ABC):
    """`define` is called once, `add` once for each round, and `check` once, since it consumes the data.

    All names begin with `prefix`. `rounds` describes what was added, as JSON for a fixture's manifest.
    The probes of a set run at the same time, so they must not depend on each other."""

    # The feature level that introduces its data.
    level = 1

    def __init__(self, prefix: str, rounds: list[dict]) -> None:
        self.prefix, self.rounds = prefix, rounds

    @abc.abstractmethod
    def define(self, broker: Broker) -> None:
        """Declares what all rounds share. `broker` leads the queues."""

    @abc.abstractmethod
    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        """Stores the data of the round `name` and describes it. Short timers run for `delay_ms`."""

    @abc.abstractmethod
    def check(self, broker: Broker) -> None:
        """Asserts that the data of all rounds behaves as it did when it was stored."""

    def replicated_queues(self) -> list[str]:
        """The queues whose leaders can move in a cluster."""
        return []

    def named(self, *parts: str) -> str:
        return ".".join([self.prefix, *parts])


def set_policy(broker: Broker, name: str, definition: dict, apply_to: str = "queues") -> None:
    """Sets a policy for the queue or exchange of the same name."""
    body = {"pattern": f"^{re.escape(name)}$", "apply-to": apply_to, "definition": definition}
    api(broker, "PUT", "policies", "/", name, body=body)


def is_due_soon(due: float) -> bool:
    return time.time() + TIMER_MARGIN_SECONDS > due


def deliveries(channel: BlockingChannel, queue: str, arguments: dict | None = None,
               seconds: int = 60) -> Iterator[tuple[int, pika.BasicProperties]]:
    """The delivery tags and properties that a consumer gets; waiting in vain fails. End it with `channel.cancel()`."""
    channel.basic_qos(prefetch_count=100)
    for method, properties, _ in channel.consume(queue, arguments=arguments, inactivity_timeout=seconds):
        assert method, f"{queue} has stopped delivering"
        yield method.delivery_tag, properties


def await_message(channel: BlockingChannel, queue: str, name: str) -> pika.BasicProperties:
    """Consumes up to a message. A link may repeat earlier ones."""
    for tag, properties in deliveries(channel, queue):
        channel.basic_ack(tag)
        if properties.message_id == name:
            break
    channel.cancel()
    return properties
