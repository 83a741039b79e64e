"""Confirmed load on several queues, a share of it rejected into dead-letter queues, and the check that nothing is lost."""
import collections
import contextlib
import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pika
from load import Program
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

    def all_programs(self) -> list[Program]:
        return [program for programs in self.programs.values() for program in programs]

    def reported(self, flow: Flow, *events: str) -> list[str]:
        return [body for program in self.programs[flow] for event in events for body in program.said[event]]

    def await_progress(self) -> None:
        """Waits until every publisher has had more messages confirmed, and every queue has delivered more."""
        def counts() -> list[int]:
            confirmed = [len(program.said["confirmed"]) for program in self.all_programs()]
            return confirmed + [len(self.reported(flow, "new", "again")) for flow in self.flows]

        before = counts()
        until(lambda: all(now > then + 4 * REJECT_EVERY for now, then in zip(counts(), before)))

    def finish(self) -> None:
        """Stops the clients, drains the dead-letter queues, and checks the ledger."""
        for program in self.all_programs():
            program.ask("publish no more")
        until(lambda: all(program.said["quiet"] for program in self.all_programs()))
        until(lambda: all(queue_info(self.brokers[0], flow.queue)["messages"] == 0 for flow in self.flows))
        for program in self.all_programs():
            program.ask("end")
            assert program.process.wait(60) == 0
            program.reader.join()
        confirmed = {body for flow in self.flows for body in self.reported(flow, "confirmed")}
        delivered = {body for flow in self.flows for body in self.reported(flow, "new", "again")}
        assert not confirmed - delivered, f"confirmed and never delivered: {sorted(confirmed - delivered)[:20]}"
        print(f"{len(confirmed)} confirmed, {len(delivered)} delivered")
        for queue in sorted({flow.dead_letter_queue for flow in self.flows}):
            sources = [flow for flow in self.flows if flow.dead_letter_queue == queue]
            self.check_dead_letters(queue, {body for flow in sources for body in self.reported(flow, "new", "again")})

    def check_dead_letters(self, queue: str, delivered: set[str]) -> None:
        """Every rejected message is in `queue`, and no other. Failover may repeat a dead letter."""
        rejected = {body for body in delivered if int(body.rpartition("-")[2]) % REJECT_EVERY == 0}
        missing, n_letters = set(rejected), 0
        assert missing, f"nothing was rejected into {queue}"
        with connect(self.brokers[0]) as connection:
            for method, properties, body in connection.channel().consume(queue, auto_ack=True, inactivity_timeout=30):
                assert method, f"{len(missing)} of {len(rejected)} dead letters are lost: {sorted(missing)[:20]}"
                assert body.decode() in rejected, f"{body} is in {queue} and was never rejected"
                assert properties.headers["x-death"][0]["reason"] == "rejected"
                missing.discard(body.decode())
                n_letters += 1
                if not missing:
                    break
        print(f"{queue}: all {len(rejected)} rejected messages, {n_letters - len(rejected)} duplicates among them")
