"""The reports of the HTTP API, `explain` and the metrics."""
from brokers import Setup
from cell import Cell, await_match, await_value, rule, until
from client import WINDOW


@rule()
def api_lists_the_connection(cell: Cell) -> None:
    cell.declare()
    publisher = cell.publisher()
    (connection,) = until(cell.connections)
    reported = [connection[field] for field in ("protocol", "user", "vhost", "state", "port")]
    assert reported == [cell.column.title, cell.name, cell.name, "running", cell.port], reported
    publisher.close()
    await_value(cell.connections, [])


@rule()
def api_lists_the_publisher(cell: Cell) -> None:
    cell.declare()
    cell.publisher()
    publishers = until(lambda: cell.api("GET", f"leveret/{cell.queue_path}/publishers")["publishers"])
    assert [publisher["user"] for publisher in publishers] == [cell.name], publishers


@rule()
def api_lists_the_consumer_and_its_messages(cell: Cell) -> None:
    has_acks = cell.busy_consumer().HAS_ACKS
    (connection,) = until(cell.connections)
    (consumer,) = until(lambda: [each for each in cell.api("GET", f"consumers/{cell.name}") if each["queue"]["name"] == cell.queue])
    assert consumer["ack_required"] == has_acks, consumer
    assert consumer["channel_details"]["connection_name"] == connection["name"], consumer
    (holder,) = await_match(cell.holders, lambda holders: [holder["unacked"] for holder in holders] == [int(has_acks)])
    assert (holder["user"], holder["connection_name"]) == (cell.name, connection["name"]), holder
    if has_acks:
        (message,) = until(lambda: cell.api("GET", f"leveret/{cell.queue_path}/unacked")["messages"])
        assert (message["holder"], message["payload_start"]) == (holder["id"], "held"), message


@rule(exemptions={"stream": "its credit counts chunks, so it has no window of unsettled messages"})
def explain_names_a_full_window(cell: Cell) -> None:
    cell.declare()
    cell.enqueue(*[b"waiting"] * (WINDOW + 3))
    cell.await_cause("no_consumer")
    consumer = cell.consumer()
    for _ in range(WINDOW):
        consumer.receive()
    assert cell.await_cause("prefetch_full") == ["prefetch_full"]


@rule(Setup.CLUSTER)
def metrics_count_messages_by_protocol(cell: Cell) -> None:
    """The client's node counts publishes, and the queue's leader the rest."""

    def counts() -> list[float]:
        label = cell.column.label
        return [
            cell.node.metric("rabbitmq_global_messages_received_total", label),
            cell.node.metric("rabbitmq_global_messages_confirmed_total", label),
            cell.leader.metric("rabbitmq_global_messages_delivered_total", label),
            cell.leader.metric("rabbitmq_global_messages_acknowledged_total", label),
        ]

    cell.declare()
    earlier = counts()
    cell.publisher()
    consumer = cell.consumer()
    consumer.ack(consumer.receive())
    await_value(counts, [count + 1 for count in earlier])
    await_value(lambda: cell.leader.metric("rabbitmq_global_consumers", cell.column.label), 1)
