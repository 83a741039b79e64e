"""The operations that the rules need of a protocol's client."""
import abc
import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, ClassVar

# The limit of every wait. Only a failing cell reaches it.
TIMEOUT_S = 30

# The time for which a client waits for input before it checks its condition again.
POLL_S = 0.05

# The number of unsettled deliveries that every consumer accepts.
WINDOW = 2

# Messages are published to this exchange with this routing key.
EXCHANGE = "amq.topic"
TOPIC = "news"


class Refused(Exception):
    """The broker has refused an operation, or has ended the consumer or the connection."""


@dataclass(frozen=True)
class Login:
    vhost: str
    user: str
    secret: str
    is_token: bool = False


@dataclass(frozen=True)
class Endpoint:
    """A port on loopback."""

    port: int
    is_websocket: bool
    # The AMQP port serves the administration API of Service Bus, over HTTPS.
    amqp_port: int
    certificate: str


@dataclass(frozen=True)
class Delivery:
    body: bytes
    # The client library's means to settle it.
    handle: Any


class Client(abc.ABC):
    """One connection. Every method raises `Refused` if the broker refuses, and nothing else does."""

    # The exceptions with which the library reports a refusal or a closed connection.
    REFUSALS: ClassVar[tuple[type[Exception], ...]] = ()

    # The arguments that every queue of this protocol has.
    QUEUE_ARGUMENTS: ClassVar[dict[str, Any]] = {}

    # The arguments with which a shared queue has a single active consumer.
    SINGLE_ACTIVE_ARGUMENTS: ClassVar[dict[str, Any]] = {"x-single-active-consumer": True}

    # Whether the broker holds a delivery for its consumer until an ack removes the message.
    HAS_ACKS: ClassVar[bool] = True

    def __init__(self, endpoint: Endpoint, login: Login, name: str) -> None:
        self.endpoint = endpoint
        self.login = login
        self.name = name
        self.cleanup = contextlib.ExitStack()

    @staticmethod
    def queue_name(consumer: str | None) -> str:
        """Returns the name of a queue that this consumer can use, or with `None` any number of them."""
        return "jobs"

    @staticmethod
    @abc.abstractmethod
    def token(login: Login, expiry: int) -> str:
        """Returns a token for all permissions that expires at this Unix time."""

    @abc.abstractmethod
    def connect(self) -> None:
        """Logs in, unless the library does so with its first operation."""

    @abc.abstractmethod
    def publish(self, queue: str, body: bytes) -> None:
        """Publishes a persistent message to `TOPIC`, to which the queue is bound, and waits for the confirm."""

    @abc.abstractmethod
    def subscribe(self, queue: str) -> None:
        """Adds a consumer with a window of `WINDOW`."""

    @abc.abstractmethod
    def create_queue(self) -> None:
        """Creates a queue, and binds it to `TOPIC` if the protocol has routing keys."""

    @abc.abstractmethod
    def poll(self) -> Delivery | None:
        """Returns the next delivery if one arrives within about `POLL_S`."""

    @abc.abstractmethod
    def ack(self, delivery: Delivery) -> None:
        """Acknowledges a delivery."""

    def receive(self) -> Delivery:
        deadline = time.monotonic() + TIMEOUT_S
        while (delivery := self.poll()) is None:
            assert time.monotonic() < deadline, f"{self.name} has neither received a message nor been refused"
        return delivery

    def close(self) -> None:
        """Ends the connection, which the broker may have closed already."""
        with contextlib.suppress(Refused), self.refusals():
            self.cleanup.close()

    @contextlib.contextmanager
    def refusals(self) -> Iterator[None]:
        try:
            yield
        except self.REFUSALS as error:
            raise Refused(repr(error)) from error
