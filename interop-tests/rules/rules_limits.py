"""Limits, alarms and maintenance mode."""
import contextlib
from concurrent.futures import ThreadPoolExecutor, wait

from brokers import CONNECTIONS_MAX, CONSUMERS_MAX, MESSAGE_BYTES_MAX, Setup
from cell import Cell, await_value, is_refused, rule, until
from client import TIMEOUT_S, Client, Refused

# The time for which a publisher must stay blocked. A slow machine cannot fail the cell by it.
QUIET_S = 0.2

NO_CHANNELS = {"mqtt": "its connections have no channel"}


def check_connection_limit(cell: Cell, n_admitted: int) -> None:
    """The next client is refused, until one leaves."""
    cell.declare()
    publishers = [await_admission(cell) for _ in range(n_admitted)]
    assert is_refused(cell.publisher)
    publishers[0].publish(cell.queue, b"undisturbed")
    cell.await_queue(messages=n_admitted + 1)
    publishers[0].close()
    await_admission(cell)


def await_admission(cell: Cell) -> Client:
    """Returns a publisher. A client that has left may count for a moment longer."""

    def try_publisher() -> Client | None:
        with contextlib.suppress(Refused):
            return cell.publisher()
        return None

    publisher = until(try_publisher)
    assert publisher
    return publisher


@rule()
def vhost_limits_connections(cell: Cell) -> None:
    cell.limit("vhost", "max-connections", 2)
    check_connection_limit(cell, 2)


@rule()
def user_limits_connections(cell: Cell) -> None:
    cell.limit("user", "max-connections", 2)
    check_connection_limit(cell, 2)


@rule(Setup.FULL)
def node_limits_connections(cell: Cell) -> None:
    check_connection_limit(cell, CONNECTIONS_MAX)


@rule(Setup.CLUSTER)
def connection_limit_counts_all_nodes(cell: Cell) -> None:
    def is_refused_by_second_node() -> bool:
        return is_refused(lambda: cell.publisher().close())

    cell.declare()
    cell.limit("user", "max-connections", 1)
    cell.port = cell.leader.ports[cell.column.section]
    first = cell.publisher()
    cell.port = cell.node.ports[cell.column.section]
    until(is_refused_by_second_node)
    first.close()
    until(lambda: not is_refused_by_second_node())


@rule(exemptions={**NO_CHANNELS, "stream": "its connections have no channel"})
def user_limits_channels(cell: Cell) -> None:
    cell.limit("user", "max-channels", 2)
    check_connection_limit(cell, 2)


@rule(exemptions={**NO_CHANNELS, "amqp10/service_bus": "its SDK gives each receiver a connection of its own"})
def channel_limits_consumers(cell: Cell) -> None:
    cell.declare()
    consumer = cell.connect("consumer")
    for _ in range(CONSUMERS_MAX):
        consumer.subscribe(cell.queue)
    cell.await_queue(consumers=CONSUMERS_MAX)
    assert is_refused(lambda: consumer.subscribe(cell.queue))


@rule()
def vhost_limits_queues(cell: Cell) -> None:
    cell.api("PUT", f"queues/{cell.name}/other", {"durable": True})
    cell.limit("vhost", "max-queues", 1)
    assert is_refused(cell.create_queue)
    assert cell.client_queues() == ["other"]
    cell.limit("vhost", "max-queues", 10)
    cell.create_queue()
    until(lambda: len(cell.client_queues()) > 1)


@rule(exemptions={"stream": "a stream is never full: retention removes its oldest messages"})
def full_queue_refuses_a_publish(cell: Cell) -> None:
    cell.declare({"x-max-length": 1, "x-overflow": "reject-publish"})
    publisher = cell.publisher()
    # As in RabbitMQ, a quorum queue admits one message beyond its limit.
    is_second_refused = is_refused(lambda: publisher.publish(cell.queue, b"second"))
    assert is_second_refused or is_refused(lambda: publisher.publish(cell.queue, b"third"))
    cell.await_queue(messages=1 if is_second_refused else 2)
    cell.await_cause("queue_full")


@rule()
def message_size_is_limited(cell: Cell) -> None:
    cell.declare()
    assert is_refused(lambda: cell.publisher(b"x" * (MESSAGE_BYTES_MAX + 1)))
    # AMQP 1.0 counts the other sections of a message too.
    largest = b"x" * (MESSAGE_BYTES_MAX - 256)
    cell.publisher(largest)
    assert cell.consumer().receive().body == largest


def check_alarm(cell: Cell, verb: str, alarming: str, normal: str) -> None:
    """Publishers wait and lose nothing, and consumers go on."""

    def publish_twice() -> None:
        for body in (b"early", b"held back"):
            publisher.publish(cell.queue, body)

    def n_alarms() -> int:
        (node,) = cell.api("GET", "nodes")
        return node["mem_alarm"] + node["disk_free_alarm"]

    cell.declare()
    publisher = cell.publisher(b"before")
    with ThreadPoolExecutor(1) as thread:
        try:
            cell.node.ctl(verb, alarming)
            await_value(n_alarms, 1)
            await_value(lambda: {connection["state"] for connection in cell.connections()} <= {"blocking", "blocked"}, True)
            publishing = thread.submit(publish_twice)
            consumer = cell.consumer()
            consumer.ack(consumer.receive())
            until(lambda: cell.queue_state().get("message_stats", {}).get("ack" if consumer.HAS_ACKS else "deliver_no_ack"))
            cell.await_cause("alarm")
            assert not wait([publishing], QUIET_S).done
            # AMQP 1.0 must accept a transfer that the client sent before it saw the closed window.
            assert cell.queue_state()["messages"] <= 1
        finally:
            cell.node.ctl(verb, normal)
        publishing.result(TIMEOUT_S)
    assert [consumer.receive().body for _ in range(2)] == [b"early", b"held back"]


@rule(Setup.ALARMED)
def memory_alarm_blocks_publishers(cell: Cell) -> None:
    check_alarm(cell, "set_vm_memory_high_watermark", "0", "0.6")


@rule(Setup.ALARMED)
def disk_alarm_blocks_publishers(cell: Cell) -> None:
    check_alarm(cell, "set_disk_free_limit", "1000000GB", "50MB")


@rule(Setup.ALARMED)
def alarm_blocks_new_publishers(cell: Cell) -> None:
    """A client that connects during the alarm has nothing on its way."""
    cell.declare()
    with ThreadPoolExecutor(1) as thread:
        try:
            cell.node.ctl("set_disk_free_limit", "1000000GB")
            until(lambda: cell.api("GET", "nodes")[0]["disk_free_alarm"])
            publishing = thread.submit(cell.publisher, b"held back")
            until(cell.connections)
            assert not wait([publishing], QUIET_S).done
            cell.await_queue(messages=0)
        finally:
            cell.node.ctl("set_disk_free_limit", "50MB")
        publishing.result(TIMEOUT_S)
    assert cell.consumer().receive().body == b"held back"


@rule(Setup.DRAINED)
def maintenance_closes_and_refuses_clients(cell: Cell) -> None:
    consumer = cell.busy_consumer()
    try:
        # The response waits for the clients to confirm the close.
        with ThreadPoolExecutor(1) as thread:
            drain = thread.submit(cell.api, "PUT", "leveret/maintenance")
            cell.await_end_of(consumer)
            consumer.close()
            drain.result()
        assert is_refused(cell.publisher)
    finally:
        cell.api("DELETE", "leveret/maintenance")
    await_admission(cell)
