"""AMQP 1.0 with Qpid Proton, whose WebSocket is that of websocket-client."""
import contextlib

import proton
import relays
import tokens
from client import EXCHANGE, POLL_S, TIMEOUT_S, TOPIC, WINDOW, Client, Delivery
from proton.handlers import MessagingHandler
from proton.utils import BlockingConnection, SendException


class Inbox(MessagingHandler):
    """Collects deliveries, and neither settles them nor grants credit."""

    def __init__(self) -> None:
        super().__init__(prefetch=0, auto_accept=False)
        self.deliveries: list[Delivery] = []

    def on_message(self, event: proton.Event) -> None:
        self.deliveries.append(Delivery(bytes(event.message.body), event.delivery))
        event.container.yield_()

    def on_link_error(self, event: proton.Event) -> None:
        """Leaves the error to the connection, which raises it."""


class Amqp10Client(Client):
    REFUSALS = (proton.ConnectionException, proton.SessionException, proton.LinkException, SendException)

    token = staticmethod(tokens.json_web_token)

    def connect(self) -> None:
        self.inbox = Inbox()
        self.sender = None
        # Proton drops the handler of a receiver that nothing refers to.
        self.receivers: list[object] = []
        port = self.endpoint.port
        if self.endpoint.is_websocket:
            port = self.cleanup.enter_context(relays.over_websocket(port))
        with self.refusals():
            self.connection = BlockingConnection(
                f"amqp://{relays.LOOPBACK}:{port}", TIMEOUT_S, user=self.login.user, password=self.login.secret,
                virtual_host=f"vhost:{self.login.vhost}", allowed_mechs="PLAIN", allow_insecure_mechs=True)
        self.cleanup.callback(self.connection.close)

    def publish(self, queue: str, body: bytes) -> None:
        with self.refusals():
            sender = self.sender or self.connection.create_sender(f"/exchanges/{EXCHANGE}/{TOPIC}")
            self.sender = sender
            sender.send(proton.Message(body, durable=True, inferred=True))

    def subscribe(self, queue: str) -> None:
        self.attach_receiver(f"/queues/{queue}")

    def create_queue(self) -> None:
        self.attach_receiver(f"/topic/{TOPIC}")

    def poll(self) -> Delivery | None:
        with self.refusals(), contextlib.suppress(proton.Timeout):
            self.connection.wait(lambda: self.inbox.deliveries, timeout=POLL_S)
        return self.inbox.deliveries.pop(0) if self.inbox.deliveries else None

    def ack(self, delivery: Delivery) -> None:
        delivery.handle.link.flow(1)
        delivery.handle.update(proton.Delivery.ACCEPTED)
        delivery.handle.settle()
        self.flush()

    def attach_receiver(self, address: str) -> None:
        name = f"{self.name}-{len(self.receivers)}"
        with self.refusals():
            self.receivers.append(self.connection.create_receiver(address, WINDOW, handler=self.inbox, name=name))
        self.flush()

    def flush(self) -> None:
        """Proton writes only while it waits."""
        transport = self.connection.conn.transport
        with self.refusals():
            self.connection.wait(lambda: transport.pending() <= 0)
