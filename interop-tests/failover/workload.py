"""Confirmed load on several queues, a share of it rejected into dead-letter queues, and the check that nothing is lost."""
import collections
import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pika
from ledger import Ledger
from load import Program, drain, reported
from nodes import Broker, curl, until

REJECT_EVERY = 5
CLIENTS = {
    "pika": [sys.executable, str(Path(__file__).with_name("program.py"))],
    "amqplib": ["node", str(Path(__file__).with_name("program.js"))]}


@dataclass(frozen=True)
class Flow:
    """A queue under load. Each client publishes to it and consumes from it."""
    queue: str
    dead_letter_queue: str
    clients: tuple[str, ...]


def connect(broker: Broker) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker.amqp))


def queue_info(broker: Broker, queue: str) -> dict:
    return curl(broker.http, f"queues/%2F/{queue}")


def leader_when_in_sync(brokers: list[Broker], queue: str) -> Broker:
    """The leader of a mirrored queue, once all brokers agree on it and see every follower in sync."""
    def leader() -> Broker | None:
        views = [queue_info(broker, queue) for broker in brokers]
        if any(len(view["synchronised_slave_nodes"]) < len(brokers) - 1 for view in views):
            return None
        return next((broker for broker in brokers if all(view["node"] == broker.name for view in views)), None)

    return until(leader)


def transfer_leader(brokers: list[Broker], queue: str, target: Broker) -> None:
    leader_when_in_sync(brokers, queue).ctl("transfer_queue_leader", queue, target.name)
    until(lambda: leader_when_in_sync(brokers, queue) is target)


class Workload:
    """The clients of all flows. They start on different brokers and fail over to any other."""

    def __init__(self, brokers: list[Broker], flows: list[Flow]) -> None:
        self.brokers, self.flows = brokers, flows
        self.programs: dict[Flow, list[Program]] = collections.defaultdict(list)

    @contextlib.contextmanager
    def running(self) -> Iterator["Workload"]:
        try:
            self.start()
            yield self
        finally:
            for program in self.all_programs():
                program.process.kill()
                program.process.wait()

    def start(self) -> None:
        addresses = collections.deque(f"127.0.0.1:{broker.amqp}" for broker in self.brokers)
        environment = dict(os.environ, REJECT_EVERY=str(REJECT_EVERY))
        for flow in self.flows:
            for client in flow.clients:
                addresses.rotate()
                name = f"{flow.queue}/{client}"
                self.programs[flow].append(Program(name, CLIENTS[client], addresses, flow.queue, environment))

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Stops the clients' processes for a while. They reconnect if the broker has closed their connections."""
        try:
            for program in self.all_programs():
                program.process.send_signal(signal.SIGSTOP)
            yield
        finally:
            for program in self.all_programs():
                program.process.send_signal(signal.SIGCONT)

    def all_programs(self) -> list[Program]:
        return [program for programs in self.programs.values() for program in programs]

    def delivered(self, flows: list[Flow]) -> list[str]:
        return [body for flow in flows for body in reported(self.programs[flow], "new", "again")]

    def await_progress(self) -> None:
        """Waits until every publisher has had more messages confirmed, and every queue has delivered more."""
        def counts() -> list[int]:
            confirmed = [len(program.said["confirmed"]) for program in self.all_programs()]
            return confirmed + [len(self.delivered([flow])) for flow in self.flows]

        before = counts()
        until(lambda: all(now > then + 4 * REJECT_EVERY for now, then in zip(counts(), before)))

    def finish(self) -> None:
        """Stops the clients, drains the dead-letter queues, and checks the ledger."""
        programs, broker = self.all_programs(), self.brokers[0]
        drain(programs, lambda: all(queue_info(broker, flow.queue)["messages"] == 0 for flow in self.flows))
        Ledger("work queues", reported(programs, "confirmed"), self.delivered(self.flows)).check()
        for queue in sorted({flow.dead_letter_queue for flow in self.flows}):
            delivered = self.delivered([flow for flow in self.flows if flow.dead_letter_queue == queue])
            rejected = {body for body in delivered if int(body.rpartition("-")[2]) % REJECT_EVERY == 0}
            with connect(broker) as connection:
                Ledger(queue, rejected, published=rejected).receive_and_check(dead_letters(connection, queue))


def dead_letters(connection: pika.BlockingConnection, queue: str) -> Iterator[str]:
    """Yields the bodies of rejected messages, until none arrives for half a minute."""
    for method, properties, body in connection.channel().consume(queue, auto_ack=True, inactivity_timeout=30):
        if not method:
            return
        assert properties.headers["x-death"][0]["reason"] == "rejected"
        yield body.decode()
