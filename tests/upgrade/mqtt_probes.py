"""Probes for the MQTT store and the MQTT section of a message: sessions, QoS 2 state, retained messages and wills."""
import contextlib
import queue
import socket
import time
from collections.abc import Iterator
from typing import Any

import paho.mqtt.client as paho
from brokers import Broker
from mqtt.clients import properties
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.subscribeoptions import SubscribeOptions
from probe import LONG_MS, TIMER_WAIT_SECONDS, Probe, is_due_soon

TIMEOUT_S = 60
NEVER = 0xFFFF_FFFF

# The form of AMQP 0-9-1 loses the repeated name and the payload format.
PROPERTIES = {
    "UserProperty": [("k", "1"), ("é", "2"), ("k", "3")], "CorrelationData": b"\0\xff", "ResponseTopic": "re.ply/to",
    "ContentType": "text/plain", "PayloadFormatIndicator": 1}


class Client(paho.Client):
    """An MQTT 5 client with a session that never expires, unless it has no id."""

    def __init__(self, client_id: str = "") -> None:
        super().__init__(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTProtocolVersion.MQTTv5, reconnect_on_failure=False)
        self.is_persistent = bool(client_id)
        self.messages: queue.Queue[paho.MQTTMessage] = queue.Queue()
        self.answers: queue.Queue[Any] = queue.Queue()
        self.on_message = lambda _client, _data, message: self.messages.put(message)
        self.on_connect = lambda _client, _data, flags, reason, _more: self.answers.put((flags, reason))
        self.on_subscribe = lambda _client, _data, _id, reasons, _more: self.answers.put(reasons)

    def open(self, broker: Broker) -> bool:
        """Connects, and returns whether the session was present."""
        expiry = properties(PacketTypes.CONNECT, SessionExpiryInterval=NEVER if self.is_persistent else 0)
        self.connect("127.0.0.1", broker.mqtt, keepalive=3600, clean_start=not self.is_persistent, properties=expiry)
        self.loop_start()
        flags, reason = self.answers.get(timeout=TIMEOUT_S)
        assert not reason.is_failure, reason
        return flags.session_present

    @contextlib.contextmanager
    def session(self, broker: Broker, is_present: bool = False) -> Iterator["Client"]:
        try:
            assert self.open(broker) == is_present, "the session is missing" if is_present else "the session exists"
            yield self
        finally:
            self.disconnect()
            self.loop_stop()

    def drop(self) -> None:
        """Ends the connection without a DISCONNECT, unless the broker has ended it."""
        if opened := self.socket():
            with contextlib.suppress(OSError):
                opened.shutdown(socket.SHUT_RDWR)
        self.loop_stop()

    def listen(self, topic_filter: str, qos: int = 1, identifier: int = 1, **options: bool) -> None:
        identified = properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=identifier)
        self.subscribe(topic_filter, options=SubscribeOptions(qos, **options), properties=identified)
        assert self.answers.get(timeout=TIMEOUT_S) == [qos]

    def send(self, topic: str, payload: str, qos: int = 1, retain: bool = False) -> None:
        given = properties(PacketTypes.PUBLISH, **PROPERTIES, MessageExpiryInterval=NEVER)
        sent = self.publish(topic, payload, qos, retain, given)
        sent.wait_for_publish(TIMEOUT_S)
        assert sent.is_published(), topic

    def receive(self, seconds: int = TIMEOUT_S) -> paho.MQTTMessage:
        with contextlib.suppress(queue.Empty):
            return self.messages.get(timeout=seconds)
        raise AssertionError("no MQTT message arrives")

    def receive_until(self, payload: str) -> list[paho.MQTTMessage]:
        """The messages before the one with this payload."""
        messages = []
        while (message := self.receive()).payload != payload.encode():
            messages.append(message)
        return messages


class StallingClient(Client):
    """Leaves every QoS 2 exchange unfinished. paho has no callbacks for those steps, so this replaces its handlers."""

    def _handle_pubrec(self) -> MQTTErrorCode:
        self.answers.put("PUBREC")
        return MQTTErrorCode.MQTT_ERR_SUCCESS

    def _handle_pubrel(self) -> MQTTErrorCode:
        self.answers.put("PUBREL")
        return MQTTErrorCode.MQTT_ERR_SUCCESS


def assert_unchanged(message: paho.MQTTMessage) -> None:
    """A message of `Client.send` has all its properties."""
    assert {name: getattr(message.properties, name, None) for name in PROPERTIES} == PROPERTIES, message.topic
    assert 0 < getattr(message.properties, "MessageExpiryInterval", 0) <= NEVER, message.topic


def queue_of(client_id: str) -> str:
    return f"mqtt-subscription-{client_id}qos1"


class MqttSessions(Probe):
    """An offline session with options on its subscriptions and with a shared one. Each round adds to their backlogs."""

    level = 2

    def replicated_queues(self) -> list[str]:
        return [queue_of(self.named("offline"))]

    def topic(self, last: str) -> str:
        # The dot in the prefix is lost in a routing key.
        return f"{self.named('sessions')}/{last}"

    def define(self, broker: Broker) -> None:
        with Client(self.named("offline")).session(broker) as client:
            client.listen(self.topic("own/+"), qos=2, identifier=7, noLocal=True, retainAsPublished=True)
            client.listen(f"$share/group/{self.topic('shared')}", identifier=8)

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        with Client().session(broker) as client:
            client.send(self.topic(f"own/{name}"), name, qos=2, retain=True)
            client.send(self.topic(f"own/{name}"), name, qos=1)
            client.send(self.topic("shared"), name)
        return {"name": name}

    def check(self, broker: Broker) -> None:
        names = [each["name"] for each in self.rounds]
        with Client(self.named("offline")).session(broker, is_present=True) as client:
            client.send(self.topic("own/local"), "suppressed by No Local")
            self.add(broker, "checked", 0)
            names.append("checked")
            received = [client.receive() for _ in range(3 * len(names))]
        found: dict[int, list] = {7: [], 8: []}
        for message in received:
            assert_unchanged(message)
            (identifier,) = message.properties.SubscriptionIdentifier
            found[identifier].append((message.topic, message.payload.decode(), message.qos, message.retain))
        # paho reports a QoS 2 message only at its PUBREL, so later ones may pass it.
        assert sorted(found[7], key=lambda each: each[2]) == [
            (self.topic(f"own/{name}"), name, qos, qos == 2) for qos in (1, 2) for name in names]
        assert found[8] == [(self.topic("shared"), name, 1, False) for name in names]


class MqttQos2(Probe):
    """Per round: a publish that waits for its PUBREL, and the delivery of it, which waits for its PUBCOMP."""

    level = 2

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        topic = self.named(name, "qos2")
        with StallingClient(f"{topic}.receiver").session(broker) as receiver:
            receiver.listen(topic, qos=2)
            with StallingClient(f"{topic}.sender").session(broker) as sender:
                sender.publish(topic, "once", qos=2)
                assert sender.answers.get(timeout=TIMEOUT_S) == "PUBREC"
            assert receiver.answers.get(timeout=TIMEOUT_S) == "PUBREL"
        return {"topic": topic}

    def check(self, broker: Broker) -> None:
        for topic in (each["topic"] for each in self.rounds):
            with StallingClient(f"{topic}.receiver").session(broker, is_present=True) as receiver:
                assert receiver.answers.get(timeout=TIMEOUT_S) == "PUBREL"
            with Client(f"{topic}.receiver").session(broker, is_present=True) as receiver:
                with Client(f"{topic}.sender").session(broker, is_present=True) as sender:
                    # The first publish of a paho client always has the same packet id.
                    sender.send(topic, "once", qos=2)
                    sender.send(topic, "end", qos=2)
                assert receiver.receive_until("end") == [], "a QoS 2 message was repeated"


class MqttRetained(Probe):
    """Per round: a retained message, one that replaces another, and one that is deleted."""

    level = 2

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        stem = f"{self.named('retained')}/{name}"
        with Client().session(broker) as client:
            for last, payload in ("kept", "first"), ("replaced", "first"), ("deleted", "first"), ("replaced", "second"), ("deleted", ""):
                client.send(f"{stem}/{last}", payload, retain=True)
        return {"retained": {f"{stem}/kept": "first", f"{stem}/replaced": "second"}}

    def check(self, broker: Broker) -> None:
        with Client().session(broker) as client:
            client.listen(f"{self.named('retained')}/#")
            client.send(self.named("retained"), "end")
            received = client.receive_until("end")
        expected = [(topic, payload, True) for each in self.rounds for topic, payload in each["retained"].items()]
        assert sorted((message.topic, message.payload.decode(), message.retain) for message in received) == sorted(expected)
        for message in received:
            assert_unchanged(message)


class MqttWills(Probe):
    """Per round: the will of a client that stays connected, and wills that wait for a short and for a long delay."""

    level = 2

    def __init__(self, prefix: str, rounds: list[dict]) -> None:
        super().__init__(prefix, rounds)
        self.connected: list[Client] = []

    def define(self, broker: Broker) -> None:
        with Client(self.named("heir")).session(broker) as heir:
            heir.listen(f"{self.named('wills')}/#")

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        due = {}
        for role, delay_s in ("connected", 0), ("delayed", delay_ms // 1000), ("delayed-for-years", LONG_MS // 1000):
            client, topic = Client(self.named(name, role)), f"{self.named('wills')}/{name}/{role}"
            client.will_set(topic, "gone", qos=1, properties=properties(PacketTypes.WILLMESSAGE, **PROPERTIES, WillDelayInterval=delay_s))
            client.open(broker)
            due[topic] = time.time() + delay_s
            if delay_s:
                client.drop()
            else:
                self.connected.append(client)
        return {"due": due}

    def check(self, broker: Broker) -> None:
        for client in self.connected:
            client.drop()
        expected = {topic for each in self.rounds for topic, due in each["due"].items() if is_due_soon(due)}
        with Client(self.named("heir")).session(broker, is_present=True) as heir:
            # A crash may repeat a will.
            received: list[paho.MQTTMessage] = []
            while expected - {message.topic for message in received}:
                received.append(heir.receive(TIMER_WAIT_SECONDS))
            heir.send(self.named("wills"), "end")
            received += heir.receive_until("end")
        assert {message.topic for message in received} == expected
        for message in received:
            assert (message.payload, message.properties.UserProperty) == (b"gone", PROPERTIES["UserProperty"])
