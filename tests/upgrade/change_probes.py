"""The probe for queues whose type and arguments were changed in place."""
import pika
import pytest
from brokers import Broker
from messages import assert_queue_holds, message, publish
from nodes import until
from operations import api, channel_to, is_member
from probe import Probe

QUORUM = {"x-queue-type": "quorum"}

# An archive is older than this TTL, so its messages are only there if the removal of the TTL applies to them.
CLASSIC = {"x-max-priority": 2, "x-message-ttl": 120_000}


class QueueChanges(Probe):
    """Per round: a priority queue that has become a quorum queue without its TTL, and a quorum queue that has become classic.

    The first still accepts both of its former sets of arguments, and the second no longer accepts its own."""

    level = 3
    MAX_LENGTH = 100

    def replicated_queues(self) -> list[str]:
        return [self.named(each["name"], "to-quorum") for each in self.rounds]

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        to_quorum, to_classic = self.named(name, "to-quorum"), self.named(name, "to-classic")
        with channel_to(broker) as channel:
            for queue, arguments in (to_quorum, CLASSIC), (to_classic, QUORUM):
                channel.queue_declare(queue, durable=True, arguments=arguments)
            for described in *reversed(self.backlog(to_quorum)), message("stored", "", to_classic):
                publish(channel, described)
        change(broker, to_quorum, {"x-message-ttl": None})
        change(broker, to_quorum, QUORUM)
        change(broker, to_classic, {"x-queue-type": "classic", "x-max-length": self.MAX_LENGTH})
        api(broker, "DELETE", "queues", "/", to_classic, "former-arguments")
        if is_member(broker):
            until(lambda: api(broker, "GET", "queues", "/", to_quorum)["leveret_replicas"]["in_sync"] == 3)
        former = former_arguments(broker, to_quorum)
        assert len(former) == 2
        return {"name": name, "former": former}

    @staticmethod
    def backlog(queue: str) -> list[dict]:
        """In the order of delivery. The change stores the transient message."""
        return [message("high", "", queue, priority=2), message("transient", "", queue, priority=1, delivery_mode=1),
                message("low", "", queue, priority=0)]

    def check(self, broker: Broker) -> None:
        for each in self.rounds:
            self.check_quorum(broker, self.named(each["name"], "to-quorum"), each["former"])
            self.check_classic(broker, self.named(each["name"], "to-classic"))

    def check_quorum(self, broker: Broker, queue: str, former: list) -> None:
        # While the backlog lasts, a priority counts only up to the classic queue's highest one.
        urgent = message("urgent", "", queue, priority=9)
        with channel_to(broker) as channel:
            for arguments in CLASSIC, {"x-max-priority": 2}, QUORUM:
                channel.queue_declare(queue, durable=True, arguments=arguments)
            publish(channel, urgent)
        assert_declare_fails(broker, queue, {"x-max-priority": 3})
        assert (api(broker, "GET", "queues", "/", queue)["type"], former_arguments(broker, queue)) == ("quorum", former)
        high, *lower = self.backlog(queue)
        assert_queue_holds(broker, queue, [high, urgent, *lower])

    def check_classic(self, broker: Broker, queue: str) -> None:
        with channel_to(broker) as channel:
            channel.queue_declare(queue, durable=True, arguments={"x-max-length": self.MAX_LENGTH})
        assert_declare_fails(broker, queue, QUORUM)
        assert_queue_holds(broker, queue, [message("stored", "", queue)])


def change(broker: Broker, queue: str, arguments: dict) -> None:
    api(broker, "PATCH", "queues", "/", queue, body={"arguments": arguments})


def former_arguments(broker: Broker, queue: str) -> list[list]:
    listed = api(broker, "GET", "queues", "/", queue, "former-arguments")["former"]
    return [[each["arguments"], each["replaced_at"], each["replaced_by"]] for each in listed]


def assert_declare_fails(broker: Broker, queue: str, arguments: dict) -> None:
    with channel_to(broker) as channel, pytest.raises(pika.exceptions.ChannelClosedByBroker, match="inequivalent arg"):
        channel.queue_declare(queue, durable=True, arguments=arguments)
