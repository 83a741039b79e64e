"""Locks belong to their entity. Each receiver of the Python SDK has a connection of its own."""
import contextlib
import time
from datetime import timedelta

import pytest
from azure.servicebus import ServiceBusMessage, ServiceBusMessageState, exceptions
from clients import SHORT_LOCK, Bus, BusBroker, after, take, texts
from nodes import curl, running_cluster, until


def test_a_message_whose_receivers_close_is_dead_lettered(bus):
    bus.admin.create_topic(bus.name)
    bus.admin.create_subscription(bus.name, "all", lock_duration=SHORT_LOCK, max_delivery_count=2)
    bus.send("poison")
    for n_failed in range(2):
        with bus.client.get_subscription_receiver(bus.name, "all") as receiver:
            assert take(receiver, 1)[0].delivery_count == n_failed
    with bus.client.get_subscription_receiver(bus.name, "all", sub_queue="deadletter") as receiver:
        assert take(receiver, 1)[0].dead_letter_reason == "MaxDeliveryCountExceeded"


def test_closing_a_session_counts_no_delivery(bus):
    bus.admin.create_queue(bus.name, requires_session=True, max_delivery_count=1)
    bus.send(*(ServiceBusMessage(body, session_id="cart") for body in ("first", "next")))
    for _ in range(2):
        with bus.receiver(session_id="cart") as receiver:
            assert [message.delivery_count for message in take(receiver, 2)] == [0, 0]


def test_the_lock_of_a_deferred_message_outlasts_its_connection(bus):
    bus.admin.create_queue(bus.name, lock_duration=SHORT_LOCK, max_delivery_count=1)
    bus.send("completed", "poison")
    with bus.receiver() as first, bus.receiver() as second:
        messages = take(first, 2)
        for message in messages:
            first.defer_message(message)
        completed, poison = first.receive_deferred_messages([message.sequence_number for message in messages])
        second.renew_message_lock(completed)
        second.complete_message(completed)
    with bus.receiver() as receiver:
        with pytest.raises(exceptions.MessageNotFoundError, match="locked by another"):
            receiver.receive_deferred_messages(poison.sequence_number)
        until(lambda: after(0) > poison.locked_until_utc)
        with pytest.raises(exceptions.MessageNotFoundError, match="no deferred message"):
            receiver.receive_deferred_messages(poison.sequence_number)
    until(lambda: texts(bus.peek(f"{bus.name}/$DeadLetterQueue")) == ["poison"])


def test_a_deferred_message_is_locked_for_as_long_as_its_session(bus):
    bus.admin.create_queue(bus.name, requires_session=True, lock_duration=SHORT_LOCK)
    bus.send(ServiceBusMessage("step", session_id="cart"))
    with bus.receiver(session_id="cart") as receiver:
        (message,) = take(receiver, 1)
        receiver.defer_message(message)
        (deferred,) = receiver.receive_deferred_messages(message.sequence_number)
        end = after(SHORT_LOCK.seconds + 1)
        while after(0) < end:
            receiver.session.renew_lock()
            time.sleep(0.5)
        receiver.complete_message(deferred)
        assert receiver.peek_messages(sequence_number=1) == []


def test_a_new_lock_duration_applies_to_an_open_receiver(bus):
    queue = bus.admin.create_queue(bus.name, lock_duration=timedelta(seconds=30))
    bus.send("before")
    with bus.receiver() as receiver:
        (before,) = take(receiver, 1)
        bus.admin.update_queue(queue, lock_duration=timedelta(minutes=4))
        bus.send("later")
        assert take(receiver, 1)[0].locked_until_utc > after(200)
        assert receiver.renew_message_lock(before) > after(200)


def test_a_receiver_on_another_node_renews_and_settles_through_a_leader_kill(tmp_path):
    with running_cluster(tmp_path, BusBroker) as (leader, *others), contextlib.ExitStack() as stack:
        until(lambda: "feature level 4" in leader.cluster("status").lower())
        with leader.admin() as admin:
            admin.create_queue("tasks")
        until(lambda: all([queue["leader"] for queue in curl(node.http, "queues")] == [leader.name] * 2 for node in others))
        here, there = (stack.enter_context(contextlib.closing(Bus(node, "tasks"))) for node in others)
        here.send("completed", "abandoned", "deferred", "dead")
        with here.receiver() as worker, there.receiver() as helper:
            completed, abandoned, deferred, dead = take(worker, 4)
            until(leader.can_be_missed)
            leader.kill()
            assert helper.renew_message_lock(completed) > after(30)
            assert [message.delivery_count for message in there.peek()] == [0] * 4
            helper.complete_message(completed)
            helper.abandon_message(abandoned)
            helper.defer_message(deferred)
            helper.dead_letter_message(dead, reason="Invalid")
            assert [(str(message), message.delivery_count) for message in take(helper, 1)] == [("abandoned", 1)]
        until(lambda: [message.dead_letter_reason for message in there.peek("tasks/$DeadLetterQueue")] == ["Invalid"])
        left = [(str(message), message.state) for message in there.peek()]
        assert left == [("abandoned", ServiceBusMessageState.ACTIVE), ("deferred", ServiceBusMessageState.DEFERRED)]
