"""Probes for the other state of feature level 2: pauses, the timeline, deduplication keys, shovel progress and replica targets."""
from brokers import Broker
from messages import assert_queue_holds, contains, message, publish
from nodes import until
from operations import api, channel_to, is_member
from probe import Probe, await_message, deliveries, is_due_soon

QUORUM = {"x-queue-type": "quorum"}


class Pauses(Probe):
    """Per round: a paused queue, and one that was paused and resumed."""

    level = 2

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        paused, resumed = self.named(name, "paused"), self.named(name, "resumed")
        with channel_to(broker) as channel:
            for queue in resumed, paused:
                channel.queue_declare(queue, durable=True)
                publish(channel, message("waiting", "", queue))
                pause = api(broker, "PUT", "leveret", "queues", "/", queue, "pause")
        api(broker, "DELETE", "leveret", "queues", "/", resumed, "pause")
        return {"paused": paused, "resumed": resumed, "pause": {"by": "guest", "since": pause["since"]}}

    def check(self, broker: Broker) -> None:
        with channel_to(broker) as channel:
            for each in self.rounds:
                await_message(channel, each["resumed"], "waiting")
                # Not `basic.get`, which 0.3.0 does not answer while the head of a paused queue is paged out.
                assert next(channel.consume(each["paused"], inactivity_timeout=0.3))[0] is None, "a paused queue has delivered"
                channel.cancel()
                assert contains(api(broker, "GET", "queues", "/", each["paused"]).get("leveret_pause"), each["pause"])
                api(broker, "DELETE", "leveret", "queues", "/", each["paused"], "pause")
                await_message(channel, each["paused"], "waiting")


class Timeline(Probe):
    """An entry per round. Once it is too old to be kept, the check shows only that the broker can read the whole file."""

    level = 2
    KEPT_SECONDS = 31 * 86_400

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        # Events of one kind and vhost may share an entry, so each has a vhost of its own.
        vhost = self.named(name, "timeline")
        api(broker, "PUT", "vhosts", vhost)
        api(broker, "PUT", "permissions", vhost, "guest", body={"configure": ".*", "write": ".*", "read": ".*"})
        api(broker, "PUT", "policies", vhost, name, body={"pattern": "^é$", "definition": {"max-length": 9}})
        (entry,) = self.await_entries(broker, vhost)
        until(lambda: entry["id"] in (broker.data / "history" / "log").read_text())
        return {"vhost": vhost, "entry": entry}

    def check(self, broker: Broker) -> None:
        assert not (broker.data / "history" / "log.damaged").exists()
        for each in self.rounds:
            if not is_due_soon(each["entry"]["timestamp"] / 1000 + self.KEPT_SECONDS):
                (entry,) = self.await_entries(broker, each["vhost"])
                assert contains(entry, each["entry"])

    @staticmethod
    def await_entries(broker: Broker, vhost: str) -> list[dict]:
        query = {"vhost": vhost, "event": "policy.set", "since": "0"}
        return until(lambda: api(broker, "GET", "leveret", "timeline", query=query)["entries"])


class DeduplicationKeys(Probe):
    """A key per round in a deduplication exchange. A cluster stores none, and keeps them only while one of its nodes runs."""

    level = 2

    def __init__(self, prefix: str, rounds: list[dict]) -> None:
        super().__init__(prefix, rounds)
        self.is_from_archive = bool(rounds)

    def define(self, broker: Broker) -> None:
        name = self.named("keys")
        with channel_to(broker) as channel:
            channel.exchange_declare(name, "x-message-deduplication", durable=True, arguments={"x-cache-size": 100})
            channel.queue_declare(name, durable=True)
            channel.queue_bind(name, name)

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        described = message(name, self.named("keys"), "", headers={"x-deduplication-header": name})
        with channel_to(broker) as channel:
            publish(channel, described)
        return described

    def check(self, broker: Broker) -> None:
        if not (self.is_from_archive and is_member(broker)):
            for each in self.rounds:
                self.add(broker, each["properties"]["message_id"], 0)
        assert_queue_holds(broker, self.named("keys"), [*self.rounds, self.add(broker, "new", 0)])


class ShovelProgress(Probe):
    """Per round: a shovel that has moved the first messages of a stream and ends after two more, and one from an exchange."""

    level = 2
    N_MOVED = 4

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        def shovel(target: str, keys: dict) -> None:
            value = {"src-uri": "amqp://", "dest-uri": "amqp://", "dest-queue": target, "reconnect-delay": 1, **keys}
            api(broker, "PUT", "parameters", "shovel", "/", target, body={"value": value})

        stream, copies, tapped = (self.named(name, part) for part in ("stream", "copies", "tapped"))
        with channel_to(broker) as channel:
            channel.queue_declare(stream, durable=True, arguments={"x-queue-type": "stream"})
            channel.exchange_declare(tapped, "fanout", durable=True)
            for queue in copies, tapped:
                channel.queue_declare(queue, durable=True)
            for number in range(self.N_MOVED):
                publish(channel, message(str(number), "", stream))
            shovel(copies, {"src-queue": stream, "src-consumer-args": {"x-stream-offset": "first"}, "src-prefetch-count": 1,
                            "src-delete-after": self.N_MOVED + 2})
            shovel(tapped, {"src-exchange": tapped, "src-exchange-key": "k"})
            until(lambda: api(broker, "GET", "queues", "/", copies)["messages"] == self.N_MOVED)
        return {"name": name, "taps": until(lambda: self.taps(broker, tapped))}

    def check(self, broker: Broker) -> None:
        for each in self.rounds:
            self.check_stream(broker, self.named(each["name"], "stream"), self.named(each["name"], "copies"))
            tapped = self.named(each["name"], "tapped")
            with channel_to(broker) as channel:
                publish(channel, message("tapped", tapped, "k"))
                await_message(channel, tapped, "tapped")
            assert self.taps(broker, tapped) == each["taps"]

    def check_stream(self, broker: Broker, stream: str, copies: str) -> None:
        with channel_to(broker) as channel:
            for number in range(self.N_MOVED, 3 * self.N_MOVED):
                publish(channel, message(str(number), "", stream))
            until(lambda: copies not in [each["name"] for each in api(broker, "GET", "parameters", "shovel")])
            publish(channel, message("-1", "", copies))
            numbers = (int(properties.message_id) for _, properties in deliveries(channel, copies))
            moved = list(iter(numbers.__next__, -1))
        # A crash repeats at most the prefetch count.
        once = list(range(self.N_MOVED + 2))
        assert moved in (once, sorted([*once, self.N_MOVED - 1]))

    @staticmethod
    def taps(broker: Broker, exchange: str) -> list[str]:
        return [each["destination"] for each in api(broker, "GET", "exchanges", "/", exchange, "bindings", "source")]


class ReplicaTargets(Probe):
    """A quorum queue from which an operator has removed a member, which the cluster must not restore."""

    level = 2

    def define(self, broker: Broker) -> None:
        queue = self.named("shrunk")
        with channel_to(broker) as channel:
            channel.queue_declare(queue, durable=True, arguments=QUORUM)
        if is_member(broker):
            until(lambda: self.replicas(broker)["in_sync"] == 3)
            info = api(broker, "GET", "queues", "/", queue)
            broker.ctl("-q", "delete_member", queue, max(set(info["members"]) - {info["leader"]}))

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        return {}

    def check(self, broker: Broker) -> None:
        if is_member(broker):
            until(lambda: contains(self.replicas(broker), {"target": 2, "in_sync": 2, "restoring": False}))

    def replicas(self, broker: Broker) -> dict:
        return api(broker, "GET", "queues", "/", self.named("shrunk"))["leveret_replicas"]
