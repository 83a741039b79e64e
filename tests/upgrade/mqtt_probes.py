"""Probes for the MQTT store and the MQTT section of a message: sessions, QoS 2, retained messages and wills."""
import contextlib
import queue
import socket
import time
from collections.abc import Iterator
from typing import Any

import paho.mqtt.client as paho
from brokers import NEVER, Broker
from mqtt.clients import properties
from nodes import until
from operations import api, channel_to
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.subscribeoptions import SubscribeOptions
from probe import LONG_MS, TIMER_WAIT_SECONDS, Probe, is_due_soon

TIMEOUT_S = 60

# The archives of 0.3.0 were written with this limit on the session expiry, and their rounds lack the key `is_unlimited`.
# A higher limit extends the sessions that have a queue, but neither the others nor the delay of a will.
FORMER_EXPIRY_S = 86_400

# The form of AMQP 0-9-1 loses the repeated name and the payload format.
PROPERTIES = {
    "UserProperty": [("k", "1"), ("é", "2"), ("k", "3")], "CorrelationData": b"\0\xff", "ResponseTopic": "re.ply/to",
    "ContentType": "text/plain", "PayloadFormatIndicator": 1}


class Client(paho.Client):
    """An MQTT 5 client with a session that never expires, unless it has no id."""

    def __init__(self, client_id: str = "") -> None:
        super().__init__(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTProtocolVersion.MQTTv5, reconnect_on_failure=False)
        self.is_persistent = bool(client_id)
        self.receive_maximum = 65_535
        self.messages: queue.Queue[paho.MQTTMessage] = queue.Queue()
        self.answers: queue.Queue[Any] = queue.Queue()
        self.on_message = lambda _client, _data, message: self.messages.put(message)
        self.on_connect = lambda _client, _data, flags, reason, _more: self.answers.put((flags, reason))
        self.on_subscribe = lambda _client, _data, _id, reasons, _more: self.answers.put(reasons)

    def open(self, broker: Broker) -> bool:
        """Connects, and returns whether the session was present."""
        given = properties(
            PacketTypes.CONNECT, SessionExpiryInterval=NEVER if self.is_persistent else 0, ReceiveMaximum=self.receive_maximum)
        self.connect("127.0.0.1", broker.mqtt, keepalive=3600, clean_start=not self.is_persistent, properties=given)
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
        return {"topic": topic, "is_unlimited": True}

    def check(self, broker: Broker) -> None:
        for each in self.rounds:
            topic = each["topic"]
            with StallingClient(f"{topic}.receiver").session(broker, is_present=True) as receiver:
                assert receiver.answers.get(timeout=TIMEOUT_S) == "PUBREL"
            with Client(f"{topic}.receiver").session(broker, is_present=True) as receiver:
                if each.get("is_unlimited"):
                    with Client(f"{topic}.sender").session(broker, is_present=True) as sender:
                        # The first publish of a paho client always has the same packet id.
                        sender.send(topic, "once", qos=2)
                with Client().session(broker) as sender:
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
        return {"due": due, "is_unlimited": True}

    def check(self, broker: Broker) -> None:
        for client in self.connected:
            client.drop()
        expected = {topic for each in self.rounds for topic, due in self.due_times(each).items() if is_due_soon(due)}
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

    @staticmethod
    def due_times(described: dict) -> dict[str, float]:
        """A will is due at the end of its session at the latest."""
        due = described["due"]
        if described.get("is_unlimited"):
            return due
        return {topic: min(at, min(due.values()) + FORMER_EXPIRY_S) for topic, at in due.items()}


class MqttSendIds(Probe):
    """Per round: a QoS 2 message that one queue has taken and a full one has refused, so that it has no PUBREC.

    The session has not stored its packet id, and only the send id in the first queue identifies the repeat.
    A queue drops old ids when it takes a new one, so each round has its own."""

    level = 3

    def replicated_queues(self) -> list[str]:
        return [each["queue"] for each in self.rounds]

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        taking = self.named(name, "send-ids")
        refusing = {"x-max-length": 0, "x-overflow": "reject-publish"}
        with channel_to(broker) as channel:
            for declared, arguments in (taking, {"x-queue-type": "quorum"}), (f"{taking}.full", refusing):
                channel.queue_declare(declared, durable=True, arguments=arguments)
                channel.queue_bind(declared, "amq.topic", taking)
        with self.sender(broker, taking) as sender:
            sent = sender.publish(taking.replace(".", "/"), "once", qos=2)
            until(lambda: api(broker, "GET", "queues", "/", taking)["messages"])
            # The refusal closes the connection, which paho can notice before `publish` returns.
            assert sent.rc == MQTTErrorCode.MQTT_ERR_NO_CONN or not sent.is_published()
        return {"queue": taking}

    def check(self, broker: Broker) -> None:
        for taking in (each["queue"] for each in self.rounds):
            with channel_to(broker) as channel:
                # Without the stored message, the repeat could stand in for it.
                assert channel.queue_declare(taking, passive=True).method.message_count == 1
                channel.queue_delete(f"{taking}.full")
                with self.sender(broker, taking) as sender:
                    # The first publish of a paho client always has the same packet id.
                    for payload in "once", "end":
                        sender.publish(taking.replace(".", "/"), payload, qos=2).wait_for_publish(TIMEOUT_S)
                bodies = [channel.basic_get(taking, auto_ack=True)[2] for _ in range(3)]
            assert bodies == [b"once", b"end", None]

    @staticmethod
    @contextlib.contextmanager
    def sender(broker: Broker, client_id: str) -> Iterator[paho.Client]:
        """A persistent session of MQTT 3.1.1. In MQTT 5 the refusal would end the exchange."""
        client = paho.Client(CallbackAPIVersion.VERSION2, client_id, clean_session=False, reconnect_on_failure=False)
        client.connect("127.0.0.1", broker.mqtt, keepalive=3600)
        client.loop_start()
        try:
            until(client.is_connected)
            yield client
        finally:
            client.disconnect()
            client.loop_stop()


class MqttRetainedProgress(Probe):
    """Per round: a session that has left with some retained messages unacknowledged, and with the others yet to be sent."""

    level = 3
    N_RETAINED, WINDOW = 6, 2

    def define(self, broker: Broker) -> None:
        """The rounds share nothing."""

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        stem = self.named(name, "progress")
        with Client().session(broker) as publisher:
            for number in range(self.N_RETAINED):
                publisher.send(f"{stem}/{number}", str(number), retain=True)
            subscriber = Client(stem)
            subscriber.receive_maximum = self.WINDOW
            subscriber.manual_ack_set(True)
            with subscriber.session(broker):
                subscriber.listen(f"{stem}/+", identifier=9)
                packet_ids = [subscriber.receive().mid for _ in range(self.WINDOW)]
            # The progress is on disk once a later write to the store is.
            publisher.send(stem, "", retain=True)
        return {"stem": stem, "packet_ids": packet_ids}

    def check(self, broker: Broker) -> None:
        for each in self.rounds:
            stem = each["stem"]
            with Client(stem).session(broker, is_present=True) as subscriber:
                received = [subscriber.receive() for _ in range(self.N_RETAINED)]
                subscriber.send(f"{stem}/end", "end")
                received += subscriber.receive_until("end")
            found = [(message.topic, message.payload.decode(), message.retain) for message in received]
            assert found == [(f"{stem}/{number}", str(number), True) for number in range(self.N_RETAINED)]
            assert [message.mid for message in received if message.dup] == each["packet_ids"]
            for message in received:
                assert_unchanged(message)
                assert message.properties.SubscriptionIdentifier == [9]
