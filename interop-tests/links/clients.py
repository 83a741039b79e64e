"""A publisher with confirms and a consumer with acks that reconnect, and the record of their messages."""

import abc
import collections
import random
import threading
from collections.abc import Sequence
from typing import Any

import pika
from brokers import PATIENCE_SECONDS, Node, wait_for
from ledger import Ledger
from pika.adapters.select_connection import IOLoop
from relay import MARKER

TICK_SECONDS = 0.04
# A frozen node never answers a close.
CLOSE_TICKS_MAX = 100
MESSAGES_PER_TICK = 10
UNCONFIRMED_MAX = 200
CONSUMER_PREFETCH = 100
# The publisher pauses this many messages after `keep_publishing`, so that a slow restart causes no long backlog.
ALLOWANCE = 400


def body_of(number: int) -> bytes:
    """Returns a message's body. One in a hundred is larger than a frame."""
    generator = random.Random(number)
    return generator.randbytes(140_000 if number % 100 == 99 else generator.randrange(2_000))


class Client(abc.ABC):
    """A thread with one channel, which it reopens on any node that is up until it is stopped."""

    def __init__(self, nodes: Sequence[Node], vhost: str) -> None:
        self.nodes, self.vhost = nodes, vhost
        self.loop = IOLoop()
        self.node = nodes[0]
        self.connection: Any = None
        self.channel: Any = None
        self.stopping = False
        self.thread = threading.Thread(target=self.run, daemon=True)

    @abc.abstractmethod
    def prepare(self, channel: Any) -> None:
        """Sets up a new channel."""

    def work(self, channel: Any) -> None:
        """Runs at every tick while a channel is open."""

    def start(self) -> None:
        self.thread.start()

    def stop(self) -> None:
        self.stopping = True
        if self.thread.is_alive():
            self.thread.join(PATIENCE_SECONDS)

    def run(self) -> None:
        self.loop.call_later(0, self.tick)
        self.loop.start()
        self.loop.close()

    def tick(self) -> None:
        if self.stopping:
            connection = self.connection
            self.abandon()
            self.stop_when_closed(connection, CLOSE_TICKS_MAX)
            return
        if self.connection and (self.connection.is_closed or not self.node.up):
            self.abandon()
        if self.channel and self.channel.is_open:
            self.work(self.channel)
        elif self.channel:
            self.abandon()
        elif not self.connection and (up := [node for node in self.nodes if node.up]):
            self.node = random.choice(up)
            self.connection = pika.SelectConnection(
                self.node.parameters(self.vhost), self.on_connection, ignore, ignore, custom_ioloop=self.loop)
        self.loop.call_later(TICK_SECONDS, self.tick)

    def stop_when_closed(self, connection: Any, n_ticks_left: int) -> None:
        """Runs the loop until the close is complete, because the broker lists the connection until then."""
        if connection is None or connection.is_closed or n_ticks_left == 0:
            self.loop.stop()
        else:
            self.loop.call_later(TICK_SECONDS, lambda: self.stop_when_closed(connection, n_ticks_left - 1))

    def abandon(self) -> None:
        """Closes the connection without waiting, because a frozen node does not respond."""
        if self.connection and not (self.connection.is_closed or self.connection.is_closing):
            self.connection.close()
        self.connection = self.channel = None

    def on_connection(self, connection: Any) -> None:
        if connection is self.connection:
            connection.channel(on_open_callback=self.on_channel)

    def on_channel(self, channel: Any) -> None:
        if channel.connection is self.connection:
            self.channel = channel
            self.prepare(channel)


def ignore(*_arguments: object) -> None:
    """A callback for events that `Client.tick` detects."""


class Publisher(Client):
    """Publishes numbered persistent messages. An unconfirmed one is not repeated, so a duplicate is the link's."""

    def __init__(self, nodes: Sequence[Node], vhost: str, exchange: str, routing_key: str) -> None:
        super().__init__(nodes, vhost)
        self.exchange, self.routing_key = exchange, routing_key
        self.n_published = self.limit = self.last_tag = 0
        self.unconfirmed: dict[int, int] = {}
        self.confirmed: list[int] = []

    def keep_publishing(self) -> None:
        self.limit = self.n_published + ALLOWANCE

    def finish(self) -> None:
        """Stops once every published message has its answer."""
        self.limit = 0
        wait_for("the last confirms", lambda: not self.unconfirmed)
        self.stop()

    def prepare(self, channel: Any) -> None:
        self.unconfirmed, self.last_tag = {}, 0
        channel.confirm_delivery(lambda frame: self.on_confirm(channel, frame.method))

    def work(self, channel: Any) -> None:
        n_allowed = min(MESSAGES_PER_TICK, self.limit - self.n_published, UNCONFIRMED_MAX - len(self.unconfirmed))
        for _ in range(n_allowed):
            number = self.n_published
            self.n_published += 1
            self.last_tag += 1
            self.unconfirmed[self.last_tag] = number
            properties = pika.BasicProperties(delivery_mode=2, message_id=f"{MARKER}{number}")
            channel.basic_publish(self.exchange, self.routing_key, body_of(number), properties)

    def on_confirm(self, channel: Any, method: Any) -> None:
        if channel is not self.channel:
            return
        last = method.delivery_tag
        for tag in [tag for tag in self.unconfirmed if tag <= last] if method.multiple else [last]:
            if isinstance(method, pika.spec.Basic.Ack):
                self.confirmed.append(self.unconfirmed[tag])
            del self.unconfirmed[tag]


class Consumer(Client):
    """Counts the arrivals of each message, and checks its body."""

    def __init__(self, nodes: Sequence[Node], vhost: str, queue: str) -> None:
        super().__init__(nodes, vhost)
        self.queue = queue
        self.arrivals: collections.Counter[int] = collections.Counter()
        self.damaged: list[int] = []

    def prepare(self, channel: Any) -> None:
        channel.add_on_cancel_callback(lambda _frame: channel.close())
        channel.basic_qos(prefetch_count=CONSUMER_PREFETCH)
        channel.basic_consume(self.queue, self.on_message)

    def on_message(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        if (properties.message_id or "").startswith(MARKER):
            number = int(properties.message_id.removeprefix(MARKER))
            if body != body_of(number) or properties.delivery_mode != 2:
                self.damaged.append(number)
            self.arrivals[number] += 1
        if channel.is_open:
            channel.basic_ack(method.delivery_tag)


def ledger_of(name: str, publishers: Sequence[Publisher], consumers: Sequence[Consumer]) -> Ledger:
    """Returns what the clients have recorded so far."""
    confirmed = [number for publisher in publishers for number in publisher.confirmed]
    # The copy keeps a consumer's thread from changing the counter during the iteration.
    arrived = [number for consumer in consumers for number in consumer.arrivals.copy().elements()]
    damaged = [number for consumer in consumers for number in consumer.damaged]
    return Ledger(name, confirmed, arrived, damaged=damaged)
