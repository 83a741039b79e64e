"""Routes under load, and the faults that hit them while messages are in flight."""

import contextlib
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from brokers import Node, wait_for
from clients import Consumer, Publisher, ledger_of
from ledger import Ledger
from routes import EXCHANGE, PREFETCH, QUEUE, ROUTING_KEY, Kind, Route

IN_FLIGHT_MIN = 20


class Flow:
    """A route and its ledger."""

    def __init__(self, route: Route) -> None:
        self.route, self.relay = route, route.relay
        self.publisher = Publisher(route.source, route.vhost, EXCHANGE, ROUTING_KEY)
        self.consumer = Consumer(route.destination, route.vhost, QUEUE)

    def ledger(self) -> Ledger:
        ledger = ledger_of(str(self.route), [self.publisher], [self.consumer])
        ledger.published = range(self.publisher.n_published)
        return ledger

    def start(self) -> None:
        self.route.publish(b"not in the ledger")
        self.publisher.start()
        # A federated queue pulls only for a consumer. Other destinations are read at the end, so
        # that their messages have to survive every kill.
        if self.route.kind is Kind.QUEUE:
            self.consumer.start()

    def stop(self) -> None:
        self.publisher.stop()
        self.consumer.stop()

    def drain(self) -> None:
        """Stops publishing and starts reading the destination."""
        self.publisher.finish()
        if self.route.kind is not Kind.QUEUE:
            self.consumer.start()

    def is_empty(self) -> bool:
        return all(self.route.total(end, "messages") == 0 for end in (self.route.source, self.route.destination))

    def check(self) -> None:
        route = self.route
        try:
            wait_for(f"{route} to deliver every confirmed message", lambda: not self.ledger().missing())
            wait_for(f"the queues of {route} to empty", self.is_empty)
        finally:
            self.ledger().check()
        route.await_node()
        wait_for(f"{route} to be the source's only consumer", lambda: route.total(route.source, "consumers") == 1)


@contextlib.contextmanager
def flowing(routes: Sequence[Route], options: Mapping[str, object] | None = None) -> Iterator[list[Flow]]:
    """Creates the routes and loads them. A failure prints the links' status."""
    flows = [Flow(route) for route in routes]
    with contextlib.ExitStack() as cleanup:
        for flow in flows:
            cleanup.enter_context(flow.route)
            cleanup.callback(flow.stop)
        try:
            for route in routes:
                route.create(options)
            for flow in flows:
                flow.start()
            await_progress(flows)
            yield flows
        except AssertionError:
            for route in routes:
                for node in route.local:
                    with contextlib.suppress(OSError):
                        print(f"{route} according to {node}: {route.statuses(node) if node.up else 'down'}")
            raise


def wait_under_load(flows: Sequence[Flow], what: str, condition: Callable[[Flow], object]) -> None:
    """Keeps each flow publishing until the condition has held for it."""
    for flow in flows:
        flow.publisher.keep_publishing()
    for flow in flows:
        def reached(flow: Flow = flow) -> object:
            flow.publisher.keep_publishing()
            return condition(flow)

        wait_for(f"{flow.route} {what}", reached, interval_seconds=0.05)


def await_progress(flows: Sequence[Flow]) -> None:
    """Waits until each link has moved more than its prefetch count, which needs confirms and acks."""
    goals = {flow: flow.relay.n_passed + 2 * PREFETCH for flow in flows}
    wait_under_load(flows, "to move messages", lambda flow: flow.relay.n_passed > goals[flow])


def hold_in_flight(flows: Sequence[Flow]) -> None:
    for flow in flows:
        flow.relay.hold()
    wait_under_load(flows, "to have messages in flight", lambda flow: flow.relay.n_held >= IN_FLIGHT_MIN)


def kill_in_flight(node: Node, flows: Sequence[Flow]) -> None:
    """Kills a node while each destination is taking a burst of messages, and further ones are lost on the wire."""
    hold_in_flight(flows)
    for flow in flows:
        flow.relay.pass_half()
    # Varies whether the burst has been read, written, synced or confirmed.
    time.sleep(random.uniform(0, 0.005))
    node.kill()
    for flow in flows:
        flow.relay.cut()


def freeze_in_flight(node: Node, flows: Sequence[Flow]) -> None:
    """Freezes a node with unsettled messages on each link. The links' connections stay open."""
    hold_in_flight(flows)
    node.freeze()
    for flow in flows:
        flow.relay.release()


def check(flows: Sequence[Flow]) -> None:
    """Checks that the links still work, have lost nothing, and run once each."""
    await_progress(flows)
    for flow in flows:
        flow.drain()
    for flow in flows:
        flow.check()
