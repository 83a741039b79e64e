"""One rule on one column, with a vhost and a user of its own."""
import contextlib
import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, TypeVar
from urllib.parse import quote

import relays
from brokers import SECRET, Node, Setup
from client import EXCHANGE, POLL_S, TIMEOUT_S, TOPIC, Client, Endpoint, Login, Refused
from columns import Column

Value = TypeVar("Value")

# The name of a cell's first consumer.
FIRST_CONSUMER = "consumer-1"


@dataclass(frozen=True)
class Rule:
    """A row of the table."""

    check: Callable[["Cell"], None]
    setup: Setup
    # The reason for each `Column.source` to which the rule does not apply.
    exemptions: dict[str, str]

    @property
    def name(self) -> str:
        return self.check.__name__


RULES: list[Rule] = []


def rule(setup: Setup = Setup.SHARED, exemptions: dict[str, str] | None = None) -> Callable[[Callable[["Cell"], None]], None]:
    """Adds a function to the table."""
    return lambda check: RULES.append(Rule(check, setup, exemptions or {}))


class Cell(contextlib.ExitStack):
    """Its vhost and its user are both called `name`. It closes its clients when it ends."""

    def __init__(self, name: str, column: Column, nodes: list[Node]) -> None:
        super().__init__()
        self.name = name
        self.column = column
        self.nodes = nodes
        # The node of the queue, and that of the clients.
        self.leader = nodes[0]
        self.node = nodes[-1]
        self.port = self.node.ports[column.section]
        self.login = Login(vhost=name, user=name, secret=SECRET)
        self.queue = ""
        self.numbers = {"consumer": itertools.count(1), "publisher": itertools.count(1)}
        self.api("PUT", f"vhosts/{name}", {})
        if len(nodes) > 1:
            # The metrics of the next cell must not count the reader of this vhost's MQTT store.
            self.callback(self.api, "DELETE", f"vhosts/{name}")
        self.api("PUT", f"users/{name}", {"password": SECRET, "tags": ""})
        self.permit()
        self.await_on_all_nodes("permissions", "user", name)

    # The administrator's actions.

    def api(self, method: str, path: str, body: object = None) -> Any:
        return self.node.api(method, path, body)

    def permit(self, **patterns: str) -> None:
        """Gives the user all permissions except those that are named."""
        self.api("PUT", f"permissions/{self.name}/{self.name}", {"configure": ".*", "write": ".*", "read": ".*", **patterns})

    def permit_topics(self, **patterns: str) -> None:
        permissions = {"exchange": EXCHANGE, "write": ".*", "read": ".*", **patterns}
        self.api("PUT", f"topic-permissions/{self.name}/{self.name}", permissions)

    def limit(self, owner: str, name: str, value: int) -> None:
        """Sets a limit of the `vhost` or the `user`."""
        self.api("PUT", f"{owner}-limits/{self.name}/{name}", {"value": value})

    def set_policy(self, definition: dict[str, Any]) -> None:
        self.api("PUT", f"policies/{self.name}/rule", {"pattern": ".*", "apply-to": "queues", "definition": definition})
        until(lambda: self.queue_state().get("effective_policy_definition") == definition)

    def declare(self, arguments: dict[str, Any] | None = None, *, is_shared: bool = False) -> None:
        """Declares the cell's queue. Unless it is shared, only the first consumer can use it."""
        client = self.column.client
        self.queue = client.queue_name(None if is_shared else FIRST_CONSUMER)
        self.leader.api("PUT", self.queue_path, {"durable": True, "arguments": {**client.QUEUE_ARGUMENTS, **(arguments or {})}})
        self.leader.api("POST", f"bindings/{self.name}/e/{EXCHANGE}/q/{quote(self.queue, safe='')}", {"routing_key": TOPIC})
        self.await_on_all_nodes(f"bindings/{self.name}", "routing_key", TOPIC)

    def enqueue(self, *bodies: bytes) -> None:
        for body in bodies:
            message = {"routing_key": TOPIC, "payload": body.decode(), "payload_encoding": "string", "properties": {"delivery_mode": 2}}
            assert self.leader.api("POST", f"exchanges/{self.name}/{EXCHANGE}/publish", message)["routed"]

    # The broker's reports.

    @property
    def queue_path(self) -> str:
        return f"queues/{self.name}/{quote(self.queue, safe='')}"

    def queue_state(self) -> Any:
        return self.api("GET", self.queue_path)

    def await_queue(self, **fields: object) -> None:
        def reported() -> dict[str, object]:
            state = self.queue_state()
            return {name: state.get(name) for name in fields}

        await_value(reported, fields)

    def await_cause(self, cause: str) -> list[str]:
        """Waits until `explain` names a cause, and returns all that it names."""

        def causes() -> list[str]:
            return [finding["cause"] for finding in self.api("GET", f"leveret/{self.queue_path}/explanation")["findings"]]

        return await_match(causes, lambda found: cause in found)

    def await_on_all_nodes(self, path: str, field: str, value: str) -> None:
        """Waits until each node of a cluster lists an item with this field."""
        if len(self.nodes) > 1:
            until(lambda: all(value in [item[field] for item in node.api("GET", path)] for node in self.nodes))

    def connections(self) -> list[Any]:
        return self.api("GET", f"vhosts/{self.name}/connections")

    def holders(self) -> list[Any]:
        return self.api("GET", f"leveret/{self.queue_path}/consumers")["consumers"]

    def await_consumers(self, n_consumers: int) -> None:
        """Unlike a quorum queue's `consumers`, this counts those that wait to become active."""
        await_value(lambda: sum(holder["kind"] == "consumer" for holder in self.holders()), n_consumers)

    def client_queues(self) -> list[str]:
        """Returns the names of the vhost's queues, except the broker's own."""
        names = [queue["name"] for queue in self.api("GET", f"queues/{self.name}")]
        return [name for name in names if name != "amq.mqtt.store"]

    def topic_bindings(self) -> list[Any]:
        return self.api("GET", f"exchanges/{self.name}/{EXCHANGE}/bindings/source")

    # The column's clients.

    def connect(self, role: str, login: Login | None = None) -> Client:
        endpoint = Endpoint(self.port, self.column.is_websocket, self.node.ports["amqp"], self.node.certificate)
        client = self.column.client(endpoint, login or self.login, f"{role}-{next(self.numbers[role])}")
        self.callback(client.close)
        client.connect()
        return client

    def publisher(self, body: bytes = b"first", login: Login | None = None) -> Client:
        """Returns a new client that has published one message."""
        client = self.connect("publisher", login)
        client.publish(self.queue, body)
        return client

    def consumer(self, login: Login | None = None) -> Client:
        client = self.connect("consumer", login)
        client.subscribe(self.queue)
        return client

    def busy_consumer(self, *, is_shared: bool = False) -> Client:
        """Declares the queue, and returns a consumer that has its only message."""
        self.declare(is_shared=is_shared)
        self.enqueue(b"held")
        consumer = self.consumer()
        assert consumer.receive().body == b"held"
        self.await_queue(messages_unacknowledged=int(self.column.client.HAS_ACKS), consumers=1)
        return consumer

    def await_end_of(self, busy_consumer: Client) -> None:
        """Waits until the client has learnt of its end, and its message is back in the queue."""
        assert is_refused(busy_consumer.receive)
        self.await_queue(messages_ready=1, consumers=0)

    def token_login(self, expiry: int) -> Login:
        return replace(self.login, secret=self.column.client.token(self.login, expiry), is_token=True)

    def create_queue(self) -> None:
        """Lets a new client create a queue."""
        self.connect("consumer").create_queue()

    def connect_from_remote_address(self) -> None:
        self.port = self.enter_context(relays.from_remote_address(self.port))

    def connect_over_tls(self) -> None:
        self.port = self.enter_context(relays.over_tls(self.node.tls_ports[self.column.section], self.node.certificate))


def await_match(read: Callable[[], Value], is_awaited: Callable[[Value], object]) -> Value:
    deadline = time.monotonic() + TIMEOUT_S
    while not is_awaited(value := read()):
        assert time.monotonic() < deadline, f"the value stays {value!r}"
        time.sleep(2 * POLL_S)
    return value


def await_value(read: Callable[[], object], expected: object) -> None:
    await_match(read, lambda value: value == expected)


def until(condition: Callable[[], Value]) -> Value:
    return await_match(condition, bool)


def is_refused(operation: Callable[[], object]) -> bool:
    try:
        operation()
    except Refused:
        return True
    return False
