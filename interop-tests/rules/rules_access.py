"""Logins, permissions and their end. Each refusal is paired with a success, so that it has only one possible cause."""
import time
from dataclasses import replace
from urllib.parse import quote

from brokers import LOGIN_FAILURES_MAX, Setup
from cell import Cell, await_value, is_refused, rule, until
from client import TOPIC, Client, Refused
from relays import REMOTE_ADDRESS

WRONG_SECRET = "not the secret of any user"

NO_ROUTING_KEYS = {
    "amqp10/service_bus": "its messages have no routing key: they go to a queue, or through a topic's rules",
    "stream": "its messages have no routing key: they go to a stream",
}


@rule()
def login_needs_the_right_secret(cell: Cell) -> None:
    cell.declare()
    assert is_refused(lambda: cell.publisher(b"refused", replace(cell.login, secret=WRONG_SECRET)))
    assert is_refused(lambda: cell.publisher(b"refused", replace(cell.login, user="nobody")))
    cell.publisher(b"admitted")
    assert cell.consumer().receive().body == b"admitted"


@rule()
def login_works_over_tls(cell: Cell) -> None:
    cell.declare()
    cell.connect_over_tls()
    cell.publisher()
    await_value(lambda: [connection["ssl"] for connection in cell.connections()], [True])


@rule(Setup.PROXIED)
def failed_logins_are_logged_counted_and_locked_out(cell: Cell) -> None:
    def n_failures() -> float:
        return cell.node.metric("rabbitmq_auth_attempts_failed_total", cell.column.login_label)

    cell.declare()
    cell.connect_from_remote_address()
    cell.publisher()
    n_earlier = n_failures()
    wrong = replace(cell.login, secret=WRONG_SECRET)
    assert is_refused(lambda: cell.publisher(login=wrong))
    await_value(n_failures, n_earlier + 1)
    until(lambda: cell.node.log_lines("WARN", cell.name, REMOTE_ADDRESS))
    # The counts start again each minute, which may be between two attempts.
    for _ in range(2):
        for _ in range(LOGIN_FAILURES_MAX):
            assert is_refused(lambda: cell.publisher(login=wrong))
        if is_refused(cell.publisher):
            break
    else:
        raise AssertionError("the right secret is still accepted")
    until(lambda: cell.node.log_lines("too many failed logins", cell.name, REMOTE_ADDRESS))
    assert not cell.node.log_lines(WRONG_SECRET)


@rule()
def vhost_needs_a_permission(cell: Cell) -> None:
    cell.declare()
    cell.api("DELETE", f"permissions/{cell.name}/{cell.name}")
    assert is_refused(cell.publisher)
    await_value(cell.connections, [])
    cell.permit()
    cell.publisher()
    cell.await_queue(messages=1)


@rule()
def publishing_needs_write_permission(cell: Cell) -> None:
    cell.declare()
    cell.permit(write="")
    assert is_refused(lambda: cell.publisher(b"refused"))
    cell.permit(configure="", read="")
    cell.publisher(b"permitted")
    cell.permit()
    assert cell.consumer().receive().body == b"permitted"


@rule()
def consuming_needs_read_permission(cell: Cell) -> None:
    cell.declare(is_shared=True)
    cell.enqueue(b"private")
    cell.permit(read=r"^amq\.")
    assert is_refused(cell.consumer)
    cell.await_queue(messages_ready=1, consumers=0)
    cell.permit()
    assert cell.consumer().receive().body == b"private"


@rule()
def creating_a_queue_needs_configure_permission(cell: Cell) -> None:
    cell.permit(configure="")
    assert is_refused(cell.create_queue)
    assert not cell.client_queues()
    cell.permit()
    cell.create_queue()
    until(cell.client_queues)


@rule(exemptions=NO_ROUTING_KEYS)
def publishing_needs_topic_permission(cell: Cell) -> None:
    cell.declare()
    cell.permit_topics(write="^other$")
    assert is_refused(lambda: cell.publisher(b"refused"))
    cell.permit_topics(write=f"^{TOPIC}$")
    cell.publisher(b"permitted")
    assert cell.consumer().receive().body == b"permitted"


@rule(exemptions=NO_ROUTING_KEYS)
def binding_needs_topic_permission(cell: Cell) -> None:
    cell.permit_topics(read="^other$")
    assert is_refused(cell.create_queue)
    assert not cell.topic_bindings()
    cell.permit_topics(read=f"^{TOPIC}$")
    cell.create_queue()
    until(cell.topic_bindings)


@rule()
def revoked_permission_stops_a_publisher(cell: Cell) -> None:
    cell.declare()
    publisher = cell.publisher()
    cell.permit(write="")
    assert is_refused(lambda: publisher.publish(cell.queue, b"refused"))
    cell.await_queue(messages=1)


@rule(exemptions=NO_ROUTING_KEYS)
def revoked_topic_permission_stops_a_publisher(cell: Cell) -> None:
    cell.declare()
    publisher = cell.publisher()
    cell.permit_topics(write="^other$")
    assert is_refused(lambda: publisher.publish(cell.queue, b"refused"))
    cell.await_queue(messages=1)


@rule()
def deleted_user_is_disconnected(cell: Cell) -> None:
    consumer = cell.busy_consumer()
    cell.api("DELETE", f"users/{cell.name}")
    cell.await_end_of(consumer)
    assert is_refused(cell.publisher)


@rule()
def deleted_vhost_disconnects_its_clients(cell: Cell) -> None:
    consumer = cell.busy_consumer()
    cell.api("DELETE", f"vhosts/{cell.name}")
    assert is_refused(consumer.receive)


@rule()
def operator_closes_a_connection(cell: Cell) -> None:
    consumer = cell.busy_consumer()
    (connection,) = until(cell.connections)
    cell.api("DELETE", f"connections/{quote(connection['name'], safe='')}")
    cell.await_end_of(consumer)


@rule()
def expired_token_is_refused(cell: Cell) -> None:
    cell.declare()
    assert is_refused(lambda: cell.publisher(login=cell.token_login(int(time.time()) - 3600)))
    cell.publisher(login=cell.token_login(int(time.time()) + 3600))
    cell.await_queue(messages=1)


@rule()
def expiring_token_ends_a_consumer(cell: Cell) -> None:
    cell.declare(is_shared=True)
    consumer, expiry = consume_with_short_token(cell)
    # The client is not polled, so that it cannot be the one that leaves.
    cell.await_queue(consumers=0)
    assert time.time() >= expiry - 1, "the consumer has ended before its token"
    assert is_refused(consumer.receive)


def consume_with_short_token(cell: Cell) -> tuple[Client, int]:
    """Returns a consumer and its token's expiry. A slow machine needs a longer token."""
    for lifetime_s in (3, 9, 27):
        expiry = int(time.time()) + lifetime_s
        try:
            return cell.consumer(cell.token_login(expiry)), expiry
        except Refused:
            if time.time() < expiry - 1:
                raise
    raise AssertionError("every token has expired before its consumer has subscribed")
