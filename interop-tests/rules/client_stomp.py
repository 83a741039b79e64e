"""STOMP 1.2 with stomp.py."""
import contextlib
import itertools
import queue
from typing import Any

import stomp
import tokens
import websocket
from client import POLL_S, TIMEOUT_S, TOPIC, WINDOW, Client, Delivery, Refused
from relays import LOOPBACK


class Inbox(stomp.ConnectionListener):
    """Passes frames from the library's thread to the cell's. An error or a close ends both queues."""

    def __init__(self) -> None:
        self.responses: queue.Queue[Any] = queue.Queue()
        self.deliveries: queue.Queue[Any] = queue.Queue()

    def on_connected(self, frame: stomp.utils.Frame) -> None:
        self.responses.put(frame)

    def on_receipt(self, frame: stomp.utils.Frame) -> None:
        self.responses.put(frame)

    def on_message(self, frame: stomp.utils.Frame) -> None:
        self.deliveries.put(Delivery(frame.body, frame.headers["ack"]))

    def on_error(self, frame: stomp.utils.Frame) -> None:
        self.end(Refused(frame.headers["message"], frame.body))

    def on_disconnected(self) -> None:
        self.end(Refused("the connection has ended"))

    def end(self, refusal: Refused) -> None:
        self.responses.put(refusal)
        self.deliveries.put(refusal)


class StompClient(Client):
    REFUSALS = (stomp.exception.StompException, ConnectionError, websocket.WebSocketException)

    token = staticmethod(tokens.json_web_token)

    def connect(self) -> None:
        self.inbox = Inbox()
        self.ids = map(str, itertools.count())
        addresses = [(LOOPBACK, self.endpoint.port)]
        options = {"vhost": self.login.vhost, "auto_decode": False, "reconnect_attempts_max": 1}
        if self.endpoint.is_websocket:
            self.connection = stomp.WSStompConnection(addresses, ws_path="/ws", **options)
        else:
            self.connection = stomp.Connection12(addresses, **options)
        self.connection.set_listener("", self.inbox)
        self.cleanup.callback(self.connection.disconnect)
        with self.refusals():
            self.connection.connect(self.login.user, self.login.secret)
        take(self.inbox.responses, TIMEOUT_S)

    def publish(self, queue: str, body: bytes) -> None:
        with self.refusals():
            self.connection.send(f"/topic/{TOPIC}", body, persistent="true", receipt=next(self.ids))
        take(self.inbox.responses, TIMEOUT_S)

    def subscribe(self, queue: str) -> None:
        self.subscribe_to(f"/amq/queue/{queue}")

    def create_queue(self) -> None:
        self.subscribe_to(f"/topic/{TOPIC}")

    def poll(self) -> Delivery | None:
        with contextlib.suppress(queue.Empty):
            return take(self.inbox.deliveries, POLL_S)
        return None

    def ack(self, delivery: Delivery) -> None:
        with self.refusals():
            self.connection.ack(delivery.handle)

    def subscribe_to(self, destination: str) -> None:
        headers = {"prefetch-count": WINDOW, "receipt": next(self.ids)}
        with self.refusals():
            self.connection.subscribe(destination, next(self.ids), ack="client-individual", headers=headers)
        take(self.inbox.responses, TIMEOUT_S)


def take(items: queue.Queue[Any], timeout_s: float) -> Any:
    item = items.get(timeout=timeout_s)
    if isinstance(item, Refused):
        raise item
    return item
