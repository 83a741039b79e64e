"""Sessions, retained messages, wills and takeover on three nodes. The tests share one cluster, in this order."""
import itertools
import signal
import socket
import time

from clients import TIMEOUT_S, Client
from ledger import Ledger
from nodes import curl, until

EXPIRY_S = 600
N_MESSAGES = 600


def test_a_session_moves_to_another_node_and_its_connection_is_closed(nodes):
    first = Client(nodes[0], "mover", EXPIRY_S)
    first.subscribe("moves/+")
    second = Client(nodes[1], "mover", EXPIRY_S)
    first.ends.get(timeout=TIMEOUT_S)
    Client(nodes[2], "sender").publish("moves/1.0", "here")
    assert (second.is_session_present, second.receive()) == (True, ("moves/1.0", b"here"))
    third = Client(nodes[2], "mover")
    second.ends.get(timeout=TIMEOUT_S)
    third.subscribe("moves/+")
    Client(nodes[0], "mover").subscribe("moves/+")
    third.ends.get(timeout=TIMEOUT_S)


def test_retained_messages_and_shared_subscriptions_span_the_nodes(nodes):
    members = [Client(node, f"member-{node.name}") for node in nodes[1:]]
    for member in members:
        member.subscribe("$share/g/state/#")
    sender = Client(nodes[0], "sender")
    for n in range(4):
        sender.publish(f"state/{n}", "on", retain=True)
    assert sorted(member.receive()[0] for member in members * 2) == [f"state/{n}" for n in range(4)]
    members[1].subscribe("state/+")
    assert [members[1].receive()[0] for _ in range(4)] == [f"state/{n}" for n in range(4)]


def test_a_leader_kill_loses_no_acknowledged_mqtt_message_and_no_will(nodes):
    """The victim leads the subscriber's queue, and serves the subscriber and one publisher."""
    victim, *others = sorted(nodes, key=lambda node: node.name != leader(nodes[0], "amq.mqtt.store"))
    subscriber = Client(victim, "ledger", EXPIRY_S)
    subscriber.subscribe("ledger/#", 2)
    assert leader(victim, "mqtt-subscription-ledgerqos1") == victim.name
    watcher = Client(others[1], "watcher")
    watcher.subscribe("wills/+")
    doomed = [Client(victim, "now", will=("wills/now", 0)), Client(victim, "later", EXPIRY_S, will=("wills/later", 1))]
    publishers = {"moved": Client(victim, "moved", EXPIRY_S), "stayed": Client(others[0], "stayed", EXPIRY_S)}
    sent = {}
    for n in range(N_MESSAGES):
        if n == N_MESSAGES // 2:
            until(lambda: subscriber.messages.qsize() > 20)
            victim.kill()
        for name, client in publishers.items():
            sent[f"ledger/{name}/{n}"] = client.paho.publish(f"ledger/{name}/{n}", "m", 1 + n % 2).mid
        time.sleep(0.002)
    for client in (subscriber, publishers["moved"]):
        client.ends.get(timeout=TIMEOUT_S)
        assert client.connect(others[1])
    until(lambda: all(len(client.acknowledged) == N_MESSAGES for client in publishers.values()), TIMEOUT_S)
    Ledger("ledger/#", sent).receive_and_check(subscriber.receive()[0] for _ in itertools.count())
    wills = set()
    while len(wills) < len(doomed):
        wills.add(watcher.receive())
    assert wills == {("wills/now", b"gone"), ("wills/later", b"gone")}
    victim.start()
    victim.await_service()


def test_a_node_that_was_paused_publishes_no_will_of_a_client_that_is_back(nodes):
    until(lambda: all(node.can_be_missed() for node in nodes))
    paused, *others = sorted(nodes, key=lambda node: node.name == leader(nodes[0], "amq.mqtt.store"))
    watcher = Client(others[1], "status-watcher", EXPIRY_S)
    watcher.subscribe("status/+")
    first = Client(paused, "device", will=("status/device", 0))
    paused.process.send_signal(signal.SIGSTOP)
    try:
        assert watcher.receive() == ("status/device", b"gone")
        first.paho.socket().shutdown(socket.SHUT_RDWR)
        second = Client(others[0], "device", will=("status/device", 0))
        second.publish("status/device", "back", retain=True)
        while watcher.receive() != ("status/device", b"back"):
            pass
    finally:
        paused.process.send_signal(signal.SIGCONT)
    paused.await_service()
    # A node publishes its wills in order, so a stale one would precede this one.
    Client(paused, "last", will=("status/last", 0)).paho.socket().shutdown(socket.SHUT_RDWR)
    assert watcher.receive() == ("status/last", b"gone")
    reader = Client(paused, "status-reader")
    reader.subscribe("status/device")
    assert reader.receive() == ("status/device", b"back")


def test_sessions_and_retained_messages_survive_a_restart_of_all_nodes(nodes):
    sleeper = Client(nodes[0], "sleeper", EXPIRY_S)
    sleeper.subscribe("mail", 2)
    sleeper.disconnect()
    sender = Client(nodes[1], "sender")
    sender.publish("mail", "waiting", 2)
    sender.publish("kept/1", "on", retain=True)
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    nodes[2].await_service()
    sleeper = Client(nodes[2], "sleeper", EXPIRY_S)
    assert (sleeper.is_session_present, sleeper.receive()) == (True, ("mail", b"waiting"))
    sleeper.subscribe("kept/#")
    assert sleeper.receive() == ("kept/1", b"on")


def leader(node, queue):
    return until(lambda: curl(node.http, f"queues/%2F/{queue}")["leader"])
