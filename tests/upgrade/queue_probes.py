"""Probes for the queue state of feature level 1: consumers' reasons, stream segments, message groups and delayed retries."""
import math
import time
from collections.abc import Iterator

import pika
from brokers import Broker
from ledger import Ledger
from messages import message, publish
from nodes import until
from operations import MIRRORED, api, channel_to
from pika.adapters.blocking_connection import BlockingChannel
from probe import (
    LONG_MS,
    TIMER_WAIT_SECONDS,
    Probe,
    deliveries,
    is_due_soon,
    set_policy,
)


def await_counts(broker: Broker, queue: str, ready: int, delayed: int) -> None:
    def counts() -> tuple[int, int]:
        info = api(broker, "GET", "queues", "/", queue)
        return info["messages_ready"], info["messages_delayed"]

    until(lambda: counts() == (ready, delayed))


class Reasons(Probe):
    """Reasons on requeued and delayed messages, on dead letters that wait for a full target, and on those in it."""

    QUEUES = ("classic", "mirrored", "quorum")
    ANNOTATED = ("rejected", "requeued", "delayed", "delayed-for-years")

    def replicated_queues(self) -> list[str]:
        return [self.named("mirrored"), self.named("quorum")]

    def define(self, broker: Broker) -> None:
        target = self.named("dead")
        policy = {"dead-letter-exchange": "", "dead-letter-routing-key": target, "dead-letter-strategy": "at-least-once"}
        set_policy(broker, target, {"max-length": 2, "overflow": "reject-publish"})
        set_policy(broker, self.named("classic"), policy)
        set_policy(broker, self.named("mirrored"), {**policy, **MIRRORED})
        set_policy(broker, self.named("quorum"), {**policy, "overflow": "reject-publish"})
        with channel_to(broker) as channel:
            channel.queue_declare(target, durable=True)
            # Level 1 stores reasons among the deduplication keys.
            channel.queue_declare(self.named("classic"), durable=True, arguments={"x-message-deduplication": True})
            channel.queue_declare(self.named("mirrored"), durable=True)
            channel.queue_declare(self.named("quorum"), durable=True, arguments={"x-queue-type": "quorum"})

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        delays, now = {"delayed": delay_ms, "delayed-for-years": LONG_MS}, time.time()
        with channel_to(broker) as channel:
            for queue in map(self.named, self.QUEUES):
                for role in self.ANNOTATED:
                    publish(channel, self.message(queue, name, role))
                with channel.connection.channel() as consumer:
                    self.annotate(consumer, queue, name, delays)
                # Settlements are not confirmed, but they are on disk once a later publish to the queue is.
                publish(channel, self.message(queue, name, "plain"))
        return {"name": name, "due": {role: now + ms / 1000 for role, ms in delays.items()}}

    @staticmethod
    def message(queue: str, round_name: str, role: str) -> dict:
        name = f"{queue}/{round_name}/{role}"
        return message(name, "", queue, headers={"x-deduplication-header": name})

    @staticmethod
    def texts(name: str) -> list[str | None]:
        """The reason and the description of a message."""
        return [None, None] if name.endswith("/plain") else [f"why {name}", f"déscription of {name} " * 5]

    def annotate(self, channel: BlockingChannel, queue: str, round_name: str, delays: dict[str, int]) -> None:
        channel.confirm_delivery()
        held = {}
        for tag, properties in deliveries(channel, queue, {"x-receipts": True}):
            _, of_round, role = properties.message_id.split("/")
            if of_round == round_name:
                held[role] = tag, properties
            if len(held) == len(self.ANNOTATED):
                break
        channel.cancel()
        for role, (tag, properties) in held.items():
            reason, description = self.texts(properties.message_id)
            headers = {"x-receipt": properties.headers["x-receipt"], "x-reason": reason, "x-description": description,
                       "x-delay": delays.get(role)}
            channel.basic_publish("", "amq.leveret.delivery", b"", pika.BasicProperties(headers=headers), mandatory=True)
            channel.basic_nack(tag, requeue=role != "rejected")

    def check(self, broker: Broker) -> None:
        expected = set()
        api(broker, "DELETE", "policies", "/", self.named("dead"))
        with channel_to(broker) as channel:
            publish(channel, self.message(self.named("classic"), self.rounds[0]["name"], "requeued"))
            for queue in map(self.named, self.QUEUES):
                expected |= self.reject_all(channel, queue)
            Ledger(self.named("dead"), expected, published=expected).receive_and_check(self.dead_letters(channel))
        n_delayed = sum(not is_due_soon(due) for each in self.rounds for due in each["due"].values())
        for queue in self.QUEUES:
            await_counts(broker, self.named(queue), 0, n_delayed)

    def dead_letters(self, channel: BlockingChannel) -> Iterator[str]:
        """Yields the names of the dead letters, and checks their reasons."""
        for tag, properties in deliveries(channel, self.named("dead")):
            name, headers = properties.message_id, properties.headers
            found = [headers.get("x-dead-letter-reason"), headers.get("x-dead-letter-description")]
            assert found == self.texts(name), f"{name} has the reason {found}"
            channel.basic_ack(tag)
            yield name

    def reject_all(self, channel: BlockingChannel, queue: str) -> set[str]:
        """Rejects the messages that are ready or due. Returns them, and those that were rejected earlier."""
        waiting = {f"{queue}/{each['name']}/{role}" for each in self.rounds
                   for role in ("requeued", "plain", *(role for role, due in each["due"].items() if is_due_soon(due)))}
        dead = waiting | {f"{queue}/{each['name']}/rejected" for each in self.rounds}
        for tag, properties in deliveries(channel, queue, seconds=TIMER_WAIT_SECONDS):
            assert properties.message_id in waiting, f"{properties.message_id} is ready, or a duplicate was accepted"
            waiting.remove(properties.message_id)
            channel.basic_reject(tag, requeue=False)
            if not waiting:
                break
        channel.cancel()
        return dead


class Streams(Probe):
    """The sizes and ages of segments, and the last batch. A chunk merges many batches, so it tells none of them.

    `growing` gets three segments in each round, and `resting` in the first round only."""

    # Three messages fill a segment, which then has less than SEGMENT_BYTES_MAX.
    BODY_BYTES, SEGMENT_BYTES, SEGMENT_BYTES_MAX = 4_000, 10_000, 13_000
    PER_SEGMENT, PER_ROUND = 3, 9

    def replicated_queues(self) -> list[str]:
        return [self.named("growing"), self.named("resting")]

    def define(self, broker: Broker) -> None:
        arguments = {"x-queue-type": "stream", "x-stream-max-segment-size-bytes": self.SEGMENT_BYTES}
        with channel_to(broker) as channel:
            for stream in self.replicated_queues():
                channel.queue_declare(stream, durable=True, arguments=arguments)

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        began, first = time.time(), len(self.rounds) * self.PER_ROUND
        with channel_to(broker) as channel:
            for stream in self.replicated_queues()[:1 if self.rounds else 2]:
                for number in range(first, first + self.PER_ROUND):
                    publish(channel, message(str(number), "", stream, self.BODY_BYTES))
        return {"began": began, "ended": time.time()}

    def check(self, broker: Broker) -> None:
        growing, resting = self.replicated_queues()
        for stream, n_messages in (growing, len(self.rounds) * self.PER_ROUND), (resting, self.PER_ROUND):
            assert [self.read(broker, stream, "first"), self.read(broker, stream, "last")] == [0, n_messages - 1], stream
            # Room for all segments but the oldest. The open one does not count.
            n_kept = n_messages // self.PER_SEGMENT - 2
            first = self.truncate(broker, stream, {"max-length-bytes": n_kept * self.SEGMENT_BYTES_MAX}, 0)
            assert first == self.PER_SEGMENT, f"the size limit has truncated {stream} to {first}"
        if len(self.rounds) > 1:
            self.check_ages(broker, growing)

    def check_ages(self, broker: Broker, stream: str) -> None:
        """An age limit that only the first round exceeds removes exactly its segments."""
        # Stored times are rounded up to whole seconds.
        cut = math.ceil(self.rounds[0]["ended"])
        until(lambda: time.time() > cut + 1)
        age = int(time.time() - cut)
        first = self.truncate(broker, stream, {"max-age": f"{age}s"}, self.PER_SEGMENT)
        is_second_round_too_old = time.time() - age >= self.rounds[1]["began"]
        assert first == self.PER_ROUND or (first > self.PER_ROUND and is_second_round_too_old), \
            f"the age limit has truncated {stream} to {first}"

    def truncate(self, broker: Broker, stream: str, limit: dict, before: int) -> int:
        """Applies a limit for a moment, and returns the number of the first message that is left."""
        set_policy(broker, stream, limit)
        api(broker, "DELETE", "policies", "/", stream)
        until(lambda: self.read(broker, stream, "first") > before)
        # Once a later publish is confirmed, all of the truncation is committed.
        with channel_to(broker) as channel:
            publish(channel, message(str(len(self.rounds) * self.PER_ROUND), "", stream))
        return self.read(broker, stream, "first")

    @staticmethod
    def read(broker: Broker, stream: str, offset: str) -> int:
        with channel_to(broker) as channel:
            return int(next(deliveries(channel, stream, {"x-stream-offset": offset}))[1].message_id)


class Groups(Probe):
    """Two message groups per round. The head of one waits ten years for its retry, and holds back its group."""

    def replicated_queues(self) -> list[str]:
        return [self.named("groups")]

    def define(self, broker: Broker) -> None:
        # The header comes from a policy key that level 1 added.
        set_policy(broker, self.named("groups"), {"message-group-header": "group", **MIRRORED})
        retry = {"x-delayed-retry-type": "failed", "x-delayed-retry-min": LONG_MS}
        with channel_to(broker) as channel:
            channel.queue_declare(self.named("groups"), durable=True, arguments=retry)

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        queue, due = self.named("groups"), time.time() + LONG_MS / 1000
        with channel_to(broker) as channel:
            def send(group: str, number: int) -> None:
                publish(channel, message(f"{name}/{group}/{number}", "", queue, headers={"group": f"{name}/{group}"}))

            send("held", 0)
            with channel.connection.channel() as consumer:
                tags = {}
                for tag, properties in deliveries(consumer, queue):
                    tags[properties.message_id] = tag
                    if properties.message_id == f"{name}/held/0":
                        break
                consumer.cancel()
                consumer.basic_reject(tags.pop(f"{name}/held/0"), requeue=True)
                # A nack is no failure, so it does not delay the messages of earlier rounds.
                for tag in tags.values():
                    consumer.basic_nack(tag, requeue=True)
            for group, number in ("held", 1), ("free", 0), ("free", 1):
                send(group, number)
        return {"name": name, "due": due}

    def check(self, broker: Broker) -> None:
        queue = self.named("groups")
        n_held = sum(not is_due_soon(each["due"]) for each in self.rounds)
        free = [f"{each['name']}/{group}" for each in self.rounds
                for group in (("free", "held") if is_due_soon(each["due"]) else ("free",))]
        with channel_to(broker) as channel:
            for number in 0, 1:
                taken = [until(lambda: (got := channel.basic_get(queue))[0] and got) for _ in free]
                assert {properties.message_id for _, properties, _ in taken} == {f"{group}/{number}" for group in free}
                assert channel.basic_get(queue)[0] is None, "a busy group has delivered a message"
                channel.basic_ack(taken[-1][0].delivery_tag, multiple=True)
        await_counts(broker, queue, n_held, n_held)
