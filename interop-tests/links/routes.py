"""A link of each kind between two brokers, with its vhost, queues and status."""

import enum
import itertools
from collections.abc import Mapping, Sequence
from typing import Any

import pika
from brokers import Leveret, Node, wait_for
from relay import Relay

LINK = "link"
EXCHANGE = "orders"
ROUTING_KEY = "order.placed"
QUEUE = "orders"
PREFETCH = 50

VHOST_NUMBERS = itertools.count(1)


class Kind(enum.Enum):
    """The kinds of link. The source runs a push shovel, and the destination runs the others."""

    PULL = "pull"
    PUSH = "push"
    EXCHANGE = "exchange"
    QUEUE = "queue"


class Replication(enum.Enum):
    """The type of the queues in a cluster."""

    MIRRORED = "mirrored"
    QUORUM = "quorum"


def any_up(nodes: Sequence[Node]) -> Node:
    return next(node for node in nodes if node.up)


class Route:
    """Carries messages from `EXCHANGE` at the source to `QUEUE` at the destination, in a vhost of its own.

    Each end is a broker or the nodes of a cluster. The link reaches its remote end through `relay`."""

    def __init__(
        self, kind: Kind, source: Sequence[Node], destination: Sequence[Node],
        replication: Replication = Replication.MIRRORED,
    ) -> None:
        self.kind, self.source, self.destination, self.replication = kind, source, destination, replication
        self.vhost = f"{kind.value}-{next(VHOST_NUMBERS)}"
        self.local, self.remote = (source, destination) if kind is Kind.PUSH else (destination, source)
        self.is_shovel = kind in (Kind.PULL, Kind.PUSH)
        self.relay = Relay(self.remote)

    def __str__(self) -> str:
        return f"link {self.vhost} of {self.local[0]}"

    def __enter__(self) -> "Route":  # noqa: PYI034 - Self needs Python 3.11
        return self

    def __exit__(self, *_exception: object) -> None:
        self.relay.close()

    @property
    def run_by_leveret(self) -> bool:
        return isinstance(self.local[0], Leveret)

    @property
    def remote_uri(self) -> str:
        return f"amqp://guest:guest@127.0.0.1:{self.relay.port}/{self.vhost}"

    def create(self, options: Mapping[str, object] | None = None) -> None:
        """Declares both ends and defines the link. `options` override its keys; `None` removes one."""
        self.declare(self.source, with_queue=self.kind is not Kind.EXCHANGE)
        self.declare(self.destination, with_queue=True)
        value = {key: value for key, value in {**self.definition(), **(options or {})}.items() if value is not None}
        component = "shovel" if self.is_shovel else "federation-upstream"
        self.local[0].api(f"parameters/{component}/{self.vhost}/{LINK}", "PUT", {"value": value})
        if not self.is_shovel:
            # Only one policy applies to a queue, so this one has to repeat the mirroring.
            definition = {"federation-upstream": LINK}
            definition |= self.mirroring(self.local) if self.kind is Kind.QUEUE else {}
            policy = {"pattern": "^orders$", "priority": 1, "apply-to": f"{self.kind.value}s", "definition": definition}
            self.local[0].api(f"policies/{self.vhost}/federate", "PUT", policy)

    def definition(self) -> dict[str, object]:
        common = {"ack-mode": "on-confirm", "reconnect-delay": 1}
        if not self.is_shovel:
            return common | {"uri": self.remote_uri, "prefetch-count": PREFETCH}
        local_uri = f"amqp:///{self.vhost}"
        source, destination = (local_uri, self.remote_uri) if self.kind is Kind.PUSH else (self.remote_uri, local_uri)
        return common | {
            "src-uri": source, "src-queue": QUEUE, "src-prefetch-count": PREFETCH,
            "dest-uri": destination, "dest-queue": QUEUE}

    def declare(self, nodes: Sequence[Node], *, with_queue: bool) -> None:
        node = nodes[0]
        node.add_vhost(self.vhost)
        if mirroring := self.mirroring(nodes):
            node.api(f"policies/{self.vhost}/mirror", "PUT", {"pattern": "", "apply-to": "queues", "definition": mirroring})
        quorum = len(nodes) > 1 and self.replication is Replication.QUORUM
        with node.connect(self.vhost) as connection:
            channel = connection.channel()
            channel.exchange_declare(EXCHANGE, "topic", durable=True)
            if with_queue:
                channel.queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"} if quorum else {})
                channel.queue_bind(QUEUE, EXCHANGE, "order.*")

    def mirroring(self, nodes: Sequence[Node]) -> dict[str, str]:
        mirrored = len(nodes) > 1 and self.replication is Replication.MIRRORED
        return {"ha-mode": "all", "ha-sync-mode": "automatic"} if mirrored else {}

    def publish(self, body: bytes, properties: pika.BasicProperties | None = None) -> None:
        """Publishes one message as soon as it can be routed, which waits for a federated binding."""
        def routed() -> bool:
            channel.basic_publish(EXCHANGE, ROUTING_KEY, body, properties, mandatory=True)
            return True

        with any_up(self.source).connect(self.vhost) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            wait_for(f"{self} to bind at the source", routed)

    def statuses(self, node: Node) -> list[dict[str, Any]]:
        """Returns the entries of the status API, each with its state under the key `state`."""
        entries = node.api(f"{'shovels' if self.is_shovel else 'federation-links'}/{self.vhost}")
        return [{"state": entry.get("status")} | entry for entry in entries]

    def running_on(self) -> Node | None:
        """Returns the link's node, if all nodes that are up report the same one and no other."""
        reports = {
            tuple((entry["node"], entry["state"]) for entry in self.statuses(node)) for node in self.local if node.up}
        return next((node for node in self.local if node.up and reports == {((node.name, "running"),)}), None)

    def await_node(self) -> Node:
        return wait_for(f"{self} to run on exactly one node", self.running_on)

    def is_blocked(self) -> bool:
        entries = self.statuses(any_up(self.local))
        return any("blocked" in (entry["state"], entry.get("blocked_status")) for entry in entries)

    def total(self, nodes: Sequence[Node], field: str) -> int | None:
        """Sums a field over the vhost's queues. Returns `None` while a queue has no statistics."""
        values = [queue.get(field) for queue in any_up(nodes).api(f"queues/{self.vhost}")]
        return None if None in values else sum(values)

    def is_replicated(self) -> bool:
        """Returns whether any node of a cluster may fail without stopping the route's queue."""
        for nodes in (self.source, self.destination):
            if len(nodes) > 1:
                if not all(isinstance(node, Leveret) and node.can_be_missed() for node in nodes):
                    return False
                queue = nodes[0].api(f"queues/{self.vhost}/{QUEUE}")
                if len(queue.get("online") or [queue["node"], *queue.get("synchronised_slave_nodes", [])]) < len(nodes):
                    return False
        return True
