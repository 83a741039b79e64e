"""Brokers that listen for every protocol, Proton links that leave messages encoded, and the relays."""
import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pika
from nodes import Broker, curl, free_port
from proton import Delivery, Event, Handler, Message
from proton.utils import BlockingConnection

TIMEOUT_S = 60


class Amqp10Broker(Broker):
    """A broker that is not started yet."""

    def __init__(self, folder: Path, number: int, peer_address: str | None = None, **environment: str) -> None:
        self.web, self.mqtt, self.stomp = free_port(), free_port(), free_port()
        super().__init__(
            folder, number, peer_address, LEVERET_WEB_AMQP_LISTEN=f"127.0.0.1:{self.web}",
            LEVERET_MQTT_LISTEN=f"127.0.0.1:{self.mqtt}", LEVERET_STOMP_LISTEN=f"127.0.0.1:{self.stomp}", **environment)

    def url(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.amqp}"

    def connect(self) -> contextlib.closing[BlockingConnection]:
        """Opens an AMQP 1.0 connection, which does IO only while a test waits on it."""
        return contextlib.closing(BlockingConnection(self.url(), TIMEOUT_S, allowed_mechs="PLAIN"))

    def channel(self) -> Any:
        """Opens an AMQP 0-9-1 channel with confirms."""
        channel = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.amqp)).channel()
        channel.confirm_delivery()
        return channel

    def queue(self, name: str) -> Any:
        return curl(self.http, f"queues/%2F/{name}")


class Sender:
    def __init__(self, connection: BlockingConnection, address: str) -> None:
        self.connection, self.link = connection, connection.create_sender(address).link

    def send(self, encoded: bytes) -> Delivery:
        delivery = self.link.delivery(self.link.delivery_tag())
        self.link.stream(encoded)
        self.link.advance()
        return delivery

    def outcomes(self, deliveries: list[Delivery]) -> list[int]:
        self.connection.wait(lambda: all(delivery.settled for delivery in deliveries))
        return [delivery.remote_state for delivery in deliveries]

    def publish(self, *messages: bytes) -> None:
        """Sends all at once, and waits until each is accepted."""
        assert set(self.outcomes([self.send(message) for message in messages])) == {Delivery.ACCEPTED}


class Receiver(Handler):
    """A link that has only the credit that the test gives it."""

    def __init__(self, connection: BlockingConnection, address: str) -> None:
        self.connection = connection
        self.messages: list[bytes] = []
        self.unsettled: list[Delivery] = []
        # Proton removes the handler when this object is dropped.
        self.attached = connection.create_receiver(address, credit=0, handler=self)
        self.link = self.attached.link

    def on_delivery(self, event: Event) -> None:
        if event.delivery.readable and not event.delivery.partial:
            self.messages.append(self.link.recv(event.delivery.pending))
            self.unsettled.append(event.delivery)
            self.link.advance()
            self.connection.container.yield_()

    def on_link_flow(self, _event: Event) -> None:
        self.connection.container.yield_()

    def take(self, credit: int) -> list[bytes]:
        """Adds credit, and returns the messages that use it up."""
        self.link.flow(credit)
        return self.await_no_credit()

    def drain(self, credit: int) -> list[bytes]:
        """Adds credit, and returns the messages that precede the return of the rest."""
        self.link.drain(credit)
        return self.await_no_credit()

    def await_no_credit(self) -> list[bytes]:
        self.connection.wait(lambda: self.link.credit <= 0 and not self.link.queued)
        assert self.link.credit == 0, "the broker has exceeded its credit"
        messages, self.messages = self.messages, []
        return messages

    def settle(self, outcome: int = Delivery.ACCEPTED) -> None:
        """Settles all messages so far, and sends the dispositions."""
        for delivery in self.unsettled:
            delivery.update(outcome)
            delivery.settle()
        self.unsettled.clear()
        flush(self.connection)


def flush(connection: BlockingConnection) -> None:
    """Sends the frames that are due, and waits until the broker has answered a later one."""
    connection.create_sender("/exchanges/amq.fanout").close()


def encode(body: bytes, **fields: object) -> bytes:
    """Returns a durable message with one data section."""
    return bytes(Message(body, durable=True, inferred=True, **fields).encode())


def decode(encoded: bytes) -> Message:
    message = Message()
    message.decode(encoded)
    # The body is a view of memory that ends with the message.
    message.body = bytes(message.body)
    return message


def bodies(messages: list[bytes]) -> list[bytes]:
    return [decode(message).body for message in messages]


@contextlib.contextmanager
def relay(client: str, source: str, target: str, brokers: list[Amqp10Broker]) -> Iterator[None]:
    """Runs a relay that uses each broker until its connection fails, and none of them twice."""
    program = [sys.executable, "relay.py"] if client == "python" else ["node", "relay.js"]
    urls = [f"ws://127.0.0.1:{broker.web}/ws" if client == "rhea-ws" else broker.url() for broker in brokers]
    with subprocess.Popen([*program, source, target, *urls]) as process:
        try:
            yield
        finally:
            process.kill()


def consume(channel: Any, queue: str) -> Iterator[tuple[pika.BasicProperties, bytes]]:
    """Yields the properties and bodies that arrive over AMQP 0-9-1."""
    for method, properties, body in channel.consume(queue, auto_ack=True, inactivity_timeout=TIMEOUT_S):
        assert method, f"nothing more arrives in {queue}"
        yield properties, body
