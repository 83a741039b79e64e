"""Both SDKs keep sending through a kill, and then find everything that they stored before it."""
import contextlib
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from azure.core.exceptions import ResourceExistsError, ServiceResponseError
from azure.servicebus import ServiceBusClient, ServiceBusMessage, ServiceBusMessageState
from clients import TIMEOUT_S, Bus, BusBroker, after, take, texts
from nodes import curl, running, running_cluster, until


def test_a_kill_and_a_restart_lose_no_service_bus_message(tmp_path):
    with running([BusBroker(tmp_path, 1)]) as (broker,):
        create_queues(broker)
        with ledgers(broker):
            broker.kill()
            broker.start()
            broker.await_service()


def test_a_leader_kill_loses_no_service_bus_message(tmp_path):
    with running_cluster(tmp_path, BusBroker) as (leader, other, _):
        until(lambda: "feature level 4" in leader.cluster("status").lower())
        create_queues(leader)
        until(lambda: [queue["leader"] for queue in curl(other.http, "queues")] == [leader.name] * 8)
        race_for_names(leader, other)
        with ledgers(other):
            until(leader.can_be_missed)
            leader.kill()


def test_a_delete_that_its_client_gave_up_on_a_paused_node_does_not_run(tmp_path):
    with running_cluster(tmp_path, BusBroker) as (first, _, paused), paused.admin() as admin:
        admin.create_queue("orders")
        until(paused.can_be_missed)
        paused.process.send_signal(signal.SIGSTOP)
        try:
            with pytest.raises(ServiceResponseError):
                admin.delete_queue("orders", read_timeout=3)
        finally:
            paused.process.send_signal(signal.SIGCONT)
        paused.await_service()
        # This change follows the delete in the log, if that has run.
        admin.create_queue("later")
        assert "orders" in [queue["name"] for queue in curl(first.http, "queues")]


def race_for_names(one, other):
    """Of a queue and a topic that two nodes create at once under one name, only one comes to exist."""
    with one.admin() as first, other.admin() as second, ThreadPoolExecutor(2) as pool:
        for n in range(10):
            attempts = [pool.submit(first.create_queue, f"race-{n}"), pool.submit(second.create_topic, f"RACE-{n}")]
            (refusal,) = [attempt.exception() for attempt in attempts if attempt.exception()]
            assert isinstance(refusal, ResourceExistsError)


def create_queues(broker):
    with broker.admin() as admin:
        for name in ("python", "javascript"):
            admin.create_queue(name, requires_duplicate_detection=True)
            admin.create_queue(f"{name}.sessions", requires_session=True)


@contextlib.contextmanager
def ledgers(broker):
    """Yields while both SDKs are sending, and then waits for their checks."""
    is_sending, is_killed = threading.Event(), threading.Event()
    command = ["node", "ledger.js", broker.connection_string(), "javascript"]
    with ThreadPoolExecutor(1) as pool, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as javascript:
        try:
            python = pool.submit(python_ledger, broker, is_sending, is_killed)
            assert b"sending\n" in javascript.stdout, "ledger.js has failed"
            until(lambda: is_sending.is_set() or python.done())
            yield
            is_killed.set()
            javascript.stdin.close()
            python.result()
            assert javascript.wait(2 * TIMEOUT_S) == 0
        finally:
            is_killed.set()
            javascript.kill()


def python_ledger(broker, is_sending, is_killed):
    with contextlib.closing(Bus(broker, "python")) as bus:
        deferred, tomorrow = prepare(bus)
        sent = send_through_kill(broker, is_sending, is_killed)
        with bus.receiver(receive_mode="receiveanddelete") as receiver:
            assert [body for body in texts(take(receiver, len(sent) + 1)) if body != "soon"] == sent
            assert texts(receiver.receive_deferred_messages(deferred)) == ["deferred"]
        assert [(it.state, it.sequence_number) for it in bus.peek()] == [(ServiceBusMessageState.SCHEDULED, tomorrow)]
        with bus.receiver(sub_queue="deadletter") as receiver:
            assert take(receiver, 1)[0].dead_letter_reason == "Kept"
        with bus.client.get_queue_receiver("python.sessions", session_id="cart") as cart:
            assert (cart.session.get_state(), texts(take(cart, 1))) == (b"half full", ["step"])


def prepare(bus):
    """Stores a message in each state, and returns the numbers of the deferred one and of the one for tomorrow."""
    bus.send("deferred", "dead")
    with bus.receiver() as receiver:
        deferred, dead = take(receiver, 2)
        receiver.defer_message(deferred)
        receiver.dead_letter_message(dead, reason="Kept")
    bus.send(ServiceBusMessage("step", session_id="cart"), to="python.sessions")
    with bus.client.get_queue_receiver("python.sessions", session_id="cart") as cart:
        cart.session.set_state(b"half full")
    with bus.client.get_queue_sender("python") as sender:
        # These confirms also show that the earlier settlements are on disk.
        (tomorrow,) = sender.schedule_messages(ServiceBusMessage("tomorrow"), after(86400))
        sender.schedule_messages(ServiceBusMessage("soon"), after(4))
    return deferred.sequence_number, tomorrow


def send_through_kill(broker, is_sending, is_killed):
    """Sends until ten messages after the kill. The SDK repeats a send in doubt, and the queue drops the duplicate."""
    retries = {"retry_total": 300, "retry_mode": "fixed", "retry_backoff_factor": 0.2}
    sent, n_left = [], 10
    with ServiceBusClient.from_connection_string(broker.connection_string(), **retries) as client:
        sender = client.get_queue_sender("python")
        while n_left:
            sent.append(f"number {len(sent)}")
            sender.send_messages(ServiceBusMessage(sent[-1]))
            if len(sent) == 10:
                is_sending.set()
            n_left -= is_killed.is_set()
            time.sleep(0.02)
    return sent
