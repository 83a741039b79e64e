"""Confirmed messages cross every kind of link through kills, freezes and alarms."""

import pytest
from brokers import wait_for
from flows import (
    await_progress,
    check,
    flowing,
    freeze_in_flight,
    kill_in_flight,
    wait_under_load,
)
from routes import PREFETCH, Kind, Replication, Route


def test_kills_of_the_source_and_the_destination_lose_nothing(brokers, pair, kinds):
    source, destination = map(brokers.named, pair)
    with flowing([Route(kind, [source], [destination]) for kind in kinds]) as flows:
        for victim in (source, destination):
            kill_in_flight(victim, flows)
            victim.start_again()
            await_progress(flows)
        check(flows)


def test_orderly_restarts_lose_nothing(brokers, kinds):
    source, destination = brokers.leveret(), brokers.leveret()
    with flowing([Route(kind, [source], [destination]) for kind in kinds]) as flows:
        for node in (source, destination):
            node.stop()
            node.start_again()
            await_progress(flows)
        check(flows)


def cluster_routes(cluster, peer, kinds, replication):
    """Returns routes whose links all run in the cluster."""
    return [
        Route(kind, cluster, [peer], replication) if kind is Kind.PUSH else Route(kind, [peer], cluster, replication)
        for kind in kinds]


def each_link_node(flows):
    """Yields a node and the flows whose links it runs, until every flow has had its turn."""
    waiting = list(flows)
    while waiting:
        for flow in flows:
            wait_for(f"the replicas of {flow.route}", flow.route.is_replicated)
        nodes = {flow: flow.route.await_node() for flow in flows}
        node = max((nodes[flow] for flow in waiting), key=[nodes[flow] for flow in waiting].count)
        waiting = [flow for flow in waiting if nodes[flow] is not node]
        yield node, [flow for flow in flows if nodes[flow] is node]


def await_move(flows):
    """Waits until the links run on the remaining nodes."""
    for flow in flows:
        flow.route.await_node()
    await_progress(flows)


@pytest.mark.parametrize("peer", ["leveret", "rabbitmq4"])
def test_a_link_leaves_a_killed_node_and_loses_nothing(brokers, peer, kinds):
    peer = brokers.named(peer)
    with flowing(cluster_routes(brokers.leveret_cluster(), peer, kinds, Replication.MIRRORED)) as flows:
        for node, hosted in each_link_node(flows):
            kill_in_flight(node, hosted)
            await_move(flows)
            node.start_again()
        check(flows)


@pytest.mark.parametrize("peer", ["leveret", "rabbitmq4"])
def test_a_link_leaves_a_frozen_node_and_runs_once_after_the_thaw(brokers, peer, kinds):
    peer = brokers.named(peer)
    with flowing(cluster_routes(brokers.leveret_cluster(), peer, kinds, Replication.QUORUM)) as flows:
        for node, hosted in each_link_node(flows):
            freeze_in_flight(node, hosted)
            await_move(flows)
            node.thaw()
            node.await_service()
        check(flows)


def block(destination, flows):
    """Raises an alarm, and checks that the backlog stays at the source instead of in the link."""
    def has_backlog(flow):
        return (flow.route.total(flow.route.source, "messages_ready") or 0) > 2 * PREFETCH

    destination.block()
    wait_under_load(flows, "to leave a backlog at the source", has_backlog)
    for route in (flow.route for flow in flows):
        assert route.total(route.source, "messages_unacknowledged") <= PREFETCH
        if route.run_by_leveret:
            wait_for(f"{route} to report that it is blocked", route.is_blocked)


def test_a_blocked_destination_loses_nothing_whether_it_recovers_or_is_killed(brokers, pair, kinds):
    # An alarm does not block RabbitMQ's links to their own broker.
    kinds = [kind for kind in kinds if kind is Kind.PUSH or pair[1] == "leveret"]
    if not kinds:
        pytest.skip("--kinds selects no link that this destination blocks")
    source, destination = map(brokers.named, pair)
    with flowing([Route(kind, [source], [destination]) for kind in kinds]) as flows:
        block(destination, flows)
        destination.unblock()
        for flow in flows:
            wait_for(f"{flow.route} to catch up", lambda route=flow.route: route.total(route.source, "messages") == 0)
            assert not flow.route.is_blocked()
        block(destination, flows)
        destination.kill()
        destination.start_again()
        check(flows)


def test_the_ledger_detects_the_losses_of_a_link_without_acks(brokers):
    # A link keeps its messages when its destination fails, so the broker that runs it has to die.
    # It acknowledges on delivery, so only messages on their way to the destination can be lost.
    local, remote = brokers.leveret(), brokers.leveret()
    routes = cluster_routes([local], remote, [Kind.PUSH], Replication.MIRRORED)
    with flowing(routes, {"ack-mode": "no-ack"}) as flows:
        kill_in_flight(local, flows)
        local.start_again()
        await_progress(flows)
        for flow in flows:
            flow.drain()
            wait_for("the last message", lambda flow=flow: flow.publisher.confirmed[-1] in flow.consumer.arrivals)
            with pytest.raises(AssertionError, match="D1"):
                flow.ledger().check()
