"""Timeouts, the single active consumer, and an operator's pause and release."""
import time
from typing import Any

from cell import Cell, await_match, rule

DELIVERY_TIMEOUT_MS = 1000

QUORUM = {"x-queue-type": "quorum"}

NO_ACKS = {"stream": "its consumers hold no message, because they acknowledge none"}


def check_hand_over(cell: Cell, timeout: str, arguments: dict[str, Any]) -> None:
    """The message of a consumer that hangs goes to another one, and not before the timeout."""
    cell.declare(arguments, is_shared=True)
    cell.set_policy({timeout: DELIVERY_TIMEOUT_MS})
    hung = cell.consumer()
    cell.await_consumers(1)
    standby = cell.consumer()
    cell.await_consumers(2)
    start = time.monotonic()
    cell.enqueue(b"held")
    hung.receive()
    assert standby.receive().body == b"held"
    assert time.monotonic() - start >= 0.9 * DELIVERY_TIMEOUT_MS / 1000


@rule(exemptions=NO_ACKS)
def consumer_timeout_frees_a_message(cell: Cell) -> None:
    cell.declare()
    cell.set_policy({"consumer-timeout": DELIVERY_TIMEOUT_MS})
    cell.enqueue(b"held")
    cell.consumer().receive()
    # The queue's counts may still be those from before the delivery.
    await_match(cell.queue_state, lambda state: state["messages_ready"] == 1 and state.get("message_stats", {}).get("deliver"))


@rule(exemptions=NO_ACKS)
def consumer_timeout_passes_a_message_on(cell: Cell) -> None:
    check_hand_over(cell, "consumer-timeout", QUORUM)


@rule(exemptions=NO_ACKS)
def consumer_timeout_replaces_the_single_active_consumer(cell: Cell) -> None:
    check_hand_over(cell, "consumer-timeout", QUORUM | cell.column.client.SINGLE_ACTIVE_ARGUMENTS)


@rule(exemptions=NO_ACKS)
def visibility_timeout_redelivers_a_message(cell: Cell) -> None:
    cell.declare()
    cell.set_policy({"visibility-timeout": DELIVERY_TIMEOUT_MS})
    consumer = cell.consumer()
    start = time.monotonic()
    cell.enqueue(b"held")
    assert [consumer.receive().body for _ in range(2)] == [b"held", b"held"]
    assert time.monotonic() - start >= 0.9 * DELIVERY_TIMEOUT_MS / 1000


@rule(exemptions=NO_ACKS)
def visibility_timeout_passes_a_message_on(cell: Cell) -> None:
    check_hand_over(cell, "visibility-timeout", {})


@rule(exemptions=NO_ACKS)
def visibility_timeout_keeps_the_single_active_consumer(cell: Cell) -> None:
    """It may still be working, so another one must not start."""
    cell.declare(cell.column.client.SINGLE_ACTIVE_ARGUMENTS, is_shared=True)
    cell.set_policy({"visibility-timeout": DELIVERY_TIMEOUT_MS})
    slow = cell.consumer()
    cell.await_consumers(1)
    standby = cell.consumer()
    cell.await_consumers(2)
    cell.enqueue(b"held")
    assert [slow.receive().body for _ in range(2)] == [b"held", b"held"]
    assert standby.poll() is None


@rule()
def single_active_consumer_gets_all_until_it_leaves(cell: Cell) -> None:
    cell.declare(cell.column.client.SINGLE_ACTIVE_ARGUMENTS, is_shared=True)
    active = cell.consumer()
    cell.await_consumers(1)
    standby = cell.consumer()
    cell.await_consumers(2)
    bodies = [b"1", b"2", b"3"]
    cell.enqueue(*bodies)
    for body in bodies:
        assert standby.poll() is None
        delivery = active.receive()
        assert delivery.body == body
        active.ack(delivery)
    cell.await_queue(messages=0 if active.HAS_ACKS else len(bodies))
    active.close()
    cell.await_consumers(1)
    cell.enqueue(b"4")
    assert standby.receive().body == b"4"


@rule()
def paused_queue_delivers_nothing(cell: Cell) -> None:
    cell.declare()
    consumer = cell.consumer()
    cell.api("PUT", f"leveret/{cell.queue_path}/pause")
    cell.publisher(b"waiting")
    cell.await_cause("paused")
    assert consumer.poll() is None
    cell.await_queue(messages_ready=1, consumers=1)
    cell.api("DELETE", f"leveret/{cell.queue_path}/pause")
    assert consumer.receive().body == b"waiting"


@rule(exemptions=NO_ACKS)
def release_passes_a_message_on(cell: Cell) -> None:
    hung = cell.busy_consumer(is_shared=True)
    (holder,) = await_match(cell.holders, lambda holders: [holder["unacked"] for holder in holders] == [1])
    assert cell.api("POST", f"leveret/{cell.queue_path}/consumers/{holder['id']}/release") == {"released": 1}
    cell.await_cause("consumer_released")
    assert hung.poll() is None
    cell.await_queue(messages_ready=1, consumers=1)
    assert cell.consumer().receive().body == b"held"
