"""Writes the data directory fixtures of a release: `run generate VERSION`, with LEVERET_BIN naming its broker.

The expected messages are derived from what the clients published and settled; they are not read back from the broker."""
import collections
import socket
import sys
import tempfile
import time
from pathlib import Path

from archive import FIXTURES, PEER_ADDRESSES, data_files, pack
from brokers import Broker
from messages import confirming_channel, message, name_of, publish
from nodes import curl, form_cluster, running, until
from operations import MIRRORED, fill_logs
from probe import LONG_MS
from probes import Probes
from workload import connect, leader_when_in_sync, queue_info

# Delays and TTLs that run out after the brokers have ended.
SHORT_MS = 300_000

# The least time between the two rounds, which tells the ages of stream segments apart.
GAP_SECONDS = 20

# A check consumes its data, so there is a set of probes for the first start and one for later starts.
PROBE_SETS = ("opened", "restarted")


def dead_letters_to(queue: str) -> dict:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


def dead_letter(described: dict, source: str, reason: str, target: str) -> dict:
    headers = {**described["headers"], "x-first-death-queue": source, "x-first-death-reason": reason}
    return {**described, "exchange": "", "key": target, "headers": headers}


# In each round these get messages, of which some are acked out of order, one is requeued and one stays unacked.
WORK_QUEUES = {
    "classic": {},
    "priority": {"x-max-priority": 5},
    "quorum": {"x-queue-type": "quorum", "x-delivery-limit": 20},
    "deduplicating": {"x-message-deduplication": True},
    "ha.classic": {},
    "ha.priority": {"x-max-priority": 5},
    "ha.deduplicating": {"x-message-deduplication": True},
    "two-replicas": {},
    "manual-sync": {},
    "formerly-mirrored": {},
}
OTHER_QUEUES = {
    "stream": {"x-queue-type": "stream"},
    "limited": {"x-max-length": 4},
    "purged": {},
    "partly-transient": {},
    "rejecting": dead_letters_to("ha.rejected"),
    "ha.rejected": {},
    "short-ttl": {"x-message-ttl": SHORT_MS, **dead_letters_to("short-ttl.expired")},
    "short-ttl.expired": {},
    "long-ttl": {"x-message-ttl": LONG_MS, **dead_letters_to("long-ttl.expired")},
    "long-ttl.expired": {},
    "delayed": {},
}
EXCHANGES = {
    "direct": {},
    "fanout": {},
    "headers": {},
    "topic": {},
    "x-consistent-hash": {},
    "x-delayed-message": {"x-delayed-type": "direct"},
    "x-local-random": {},
    "x-message-deduplication": {"x-cache-size": 100},
    "x-modulus-hash": {},
    "x-random": {},
    "x-recent-history": {"x-recent-history-length": 20},
}
# Also a valid weight for the consistent hash exchange.
ROUTING_KEY = "1"


class Scenario:
    """Fills running brokers, and records what their queues must hold after a restart."""

    def __init__(self, brokers: list[Broker]) -> None:
        self.brokers = brokers
        self.connections = [connect(broker) for broker in brokers]
        self.channel = confirming_channel(self.connections[0])
        self.queues: dict[str, list[dict]] = collections.defaultdict(list)
        self.routes: dict[str, list[str]] = {}
        self.timed: list[dict] = []
        # No timer runs out before this time.
        self.first_due = 0.0

    def put(self, path: str, body: dict) -> None:
        curl(self.brokers[0].http, path, "PUT", body)

    def policy(self, name: str, pattern: str, definition: dict) -> None:
        self.put(f"policies/%2F/{name}", {"pattern": pattern, "apply-to": "queues", "definition": definition})

    def send(self, described: dict, *queues: str) -> None:
        publish(self.channel, described)
        for queue in queues:
            self.queues[queue].append(described)

    def remove(self, queue: str, name: str) -> dict:
        described = next(each for each in self.queues[queue] if name_of(each) == name)
        self.queues[queue].remove(described)
        return described

    def define_access(self) -> None:
        self.put("vhosts/shop", {"description": "a second vhost", "tags": "a,b", "default_queue_type": "quorum"})
        self.put("users/alice", {"password": "wonderland", "tags": "monitoring"})
        self.put("permissions/shop/alice", {"configure": "^alice", "write": ".*", "read": ".*"})
        self.put("permissions/shop/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        self.put("topic-permissions/shop/alice", {"exchange": "amq.topic", "write": "^a", "read": "^b"})
        self.put("user-limits/alice/max-connections", {"value": 10})
        self.put("vhost-limits/shop/max-queues", {"value": 100})
        self.put("queues/shop/alice.orders", {"durable": True})
        self.put("operator-policies/shop/cap", {"pattern": ".*", "apply-to": "queues", "definition": {"max-length": 1000}})
        self.put("global-parameters/cluster_name", {"value": "fixture"})

    def define_queues(self) -> None:
        self.policy("ha", r"^ha\.", MIRRORED)
        self.policy("two", "^two-replicas$", {**MIRRORED, "ha-mode": "exactly", "ha-params": 2})
        self.policy("former", "^formerly-mirrored$", MIRRORED)
        # Through all brokers in turn, so that each leads some queues.
        for number, (queue, arguments) in enumerate({**WORK_QUEUES, **OTHER_QUEUES}.items()):
            with self.connections[number % len(self.brokers)].channel() as channel:
                channel.queue_declare(queue, durable=True, arguments=arguments)

    def define_exchanges(self) -> None:
        for kind, arguments in EXCHANGES.items():
            self.channel.exchange_declare(kind, kind, durable=True, arguments=arguments)
            self.route(kind, f"via.{kind}", {"x-match": "all", "text": "é"} if kind == "headers" else None)
        self.route("fanout", "via.fanout.second")
        self.channel.queue_bind("delayed", "x-delayed-message", "later")
        self.channel.exchange_declare("chained", "topic", durable=True)
        self.channel.exchange_bind("direct", "chained", "#")
        self.channel.exchange_declare("unbound", "direct", durable=True, arguments={"alternate-exchange": "direct"})
        self.routes.update(chained=["via.direct"], unbound=["via.direct"])

    def route(self, exchange: str, queue: str, arguments: dict | None = None) -> None:
        self.channel.queue_declare(queue, durable=True)
        self.channel.queue_bind(queue, exchange, "" if exchange == "x-local-random" else ROUTING_KEY, arguments)
        self.routes.setdefault(exchange, []).append(queue)

    def work(self, queue: str, round_name: str) -> None:
        def send(number: int, size: int) -> None:
            name = f"{queue}/{round_name}/{number}"
            headers = {"x-deduplication-header": name}
            self.send(message(name, "", queue, size, headers, priority=number % 3 if "priority" in queue else 0), queue)

        for number, size in enumerate([40, 0, 40, 40, 5_000, 40, 20_000, 40]):
            send(number, size)
        # The channel stays open, so the second message is unacked when the broker ends.
        channel = confirming_channel(self.connections[0])
        taken = [until(lambda: (got := channel.basic_get(queue))[0] and got) for _ in range(4)]
        for method, properties, _ in taken[0], taken[2]:
            channel.basic_ack(method.delivery_tag)
            self.remove(queue, properties.message_id)
        channel.basic_nack(taken[3][0].delivery_tag, requeue=True)
        # Acks are not confirmed, but they are on disk once a later publish to the queue is.
        until(lambda: queue_info(self.brokers[0], queue)["messages"] == len(self.queues[queue]))
        send(8, 40)

    def round(self, name: str, probes: dict[str, Probes]) -> None:
        for each in probes.values():
            each.add(self.brokers[0], name, SHORT_MS)
        for queue in WORK_QUEUES:
            self.work(queue, name)
        for exchange, queues in self.routes.items():
            # The queues of the fanout exchange share one stored body of this size.
            size = 40_000 if exchange == "fanout" else 40
            self.send(message(f"{exchange}/{name}", exchange, ROUTING_KEY, size), *queues)
        self.send(message(f"transient/{name}", "", "partly-transient", delivery_mode=1))
        self.send(message(f"purged/{name}/before", "", "purged"))
        self.channel.queue_purge("purged")
        self.queues["purged"].clear()
        for number in range(3):
            for queue in "stream", "limited", "purged", "partly-transient", "rejecting":
                self.send(message(f"{queue}/{name}/{number}", "", queue), queue)
        # The end marker of the test pushes one more message out of the full queue.
        del self.queues["limited"][:-3]
        method, properties, _ = self.channel.basic_get("rejecting")
        self.channel.basic_reject(method.delivery_tag, requeue=False)
        rejected = self.remove("rejecting", properties.message_id)
        self.queues["ha.rejected"].append(dead_letter(rejected, "rejecting", "rejected", "ha.rejected"))
        until(lambda: queue_info(self.brokers[0], "ha.rejected")["messages"] == len(self.queues["ha.rejected"]))
        for queue in "ha.rejected", "rejecting":
            self.send(message(f"{queue}/{name}/last", "", queue), queue)

    def change_definitions(self) -> None:
        self.policy("manual", "^manual-sync$", {"ha-mode": "all", "ha-sync-mode": "manual"})
        curl(self.brokers[0].http, "policies/%2F/former", "DELETE")
        self.route("topic", "via.topic.second")

    def start_timers(self) -> None:
        """Publishes the messages whose location depends on the time at which the fixture is opened."""
        def send(described: dict, after_ms: int, source: str | None, target: str, moved: dict) -> None:
            due = time.time() + after_ms / 1000
            self.send(described)
            self.timed.append({"due": due, "source": source, "before": described, "target": target, "after": moved})

        for queue, ttl in ("short-ttl", SHORT_MS), ("long-ttl", LONG_MS):
            described, target = message(queue, "", queue), f"{queue}.expired"
            send(described, ttl, queue, target, dead_letter(described, queue, "expired", target))
        delayed = message("delayed", "x-delayed-message", "later")
        send({**delayed, "headers": {**delayed["headers"], "x-delay": SHORT_MS}}, SHORT_MS, None, "delayed", delayed)

    def play(self) -> dict:
        """Returns the manifest. Connections stay open."""
        self.define_access()
        self.define_queues()
        self.define_exchanges()
        # In a cluster the probes' queues are led by other nodes than their clients use.
        probes = {prefix: Probes.define(prefix, self.brokers[-1]) for prefix in PROBE_SETS}
        self.first_due = time.time() + SHORT_MS / 1000
        self.round("chunks", probes)
        gap_ends = time.time() + GAP_SECONDS
        fill_logs(self.brokers[0])
        self.change_definitions()
        time.sleep(max(0.0, gap_ends - time.time()))
        self.round("window", probes)
        if len(self.brokers) > 1:
            for queue in "ha.classic", "ha.priority", "ha.deduplicating", "ha.rejected":
                leader_when_in_sync(self.brokers, queue)
        definitions = curl(self.brokers[0].http, "definitions")
        self.start_timers()
        for queue in "priority", "ha.priority":
            self.queues[queue].sort(key=lambda each: -each["properties"]["priority"])
        return {"brokers": len(self.brokers), "definitions": definitions, "queues": self.queues,
                "routes": self.routes, "routing_key": ROUTING_KEY, "timed": self.timed,
                "probes": {prefix: each.rounds for prefix, each in probes.items()}}


def generate(target: Path, addresses: list[str | None], killed: bool) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with running([Broker(folder, number, address) for number, address in enumerate(addresses, 1)]) as brokers:
            if len(brokers) > 1:
                form_cluster(brokers)
            scenario = Scenario(brokers)
            manifest = scenario.play()
            for broker in brokers:
                (broker.process.kill if killed else broker.process.terminate)()
            assert {broker.process.wait(120) for broker in brokers} == {-9 if killed else 0}
        assert time.time() < scenario.first_due, "a timer ran out before the brokers ended"
        with_chunks = {path.relative_to(folder).parts[0] for path in data_files(folder) if path.suffix == ".chunks"}
        assert len(with_chunks) == len(brokers), "a broker wrote no chunks"
        pack(folder, manifest, target, [name, str(Path.home()) + "/"])


def main(version: str) -> None:
    assert socket.gethostname() == "localhost", "the fixtures would contain this machine's name: use `run generate`"
    (FIXTURES / version).mkdir(exist_ok=True)
    for layout, addresses in ("standalone", [None]), ("cluster", PEER_ADDRESSES):
        for ending in "stopped", "killed":
            target = FIXTURES / version / f"{layout}-{ending}.tar.xz"
            if not target.exists():
                generate(target, [*addresses], ending == "killed")


if __name__ == "__main__":
    main(*sys.argv[1:])
