"""Brokers with MQTT listeners, and a paho client that waits for its answers."""
import queue
import shutil
from pathlib import Path
from typing import Any

import paho.mqtt.client as paho
from nodes import Broker, free_port
from paho.mqtt.enums import CallbackAPIVersion, MQTTProtocolVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

TIMEOUT_S = 30
MOSQUITTO = shutil.which("mosquitto") or shutil.which("mosquitto", path="/usr/sbin:/usr/local/sbin:/opt/homebrew/sbin")


class MqttBroker(Broker):
    """A broker that is not started yet."""

    def __init__(self, folder: Path, number: int, peer_address: str | None = None, **environment: str) -> None:
        self.mqtt, self.web = free_port(), free_port()
        super().__init__(
            folder, number, peer_address, LEVERET_MQTT_LISTEN=f"127.0.0.1:{self.mqtt}",
            LEVERET_WEB_MQTT_LISTEN=f"127.0.0.1:{self.web}", **environment)


def properties(packet_type: int, **values: object) -> Properties:
    made = Properties(packet_type)
    for name, value in values.items():
        setattr(made, name, value)
    return made


class Client:
    """A connected MQTT 5 client. With `expiry_s` its session is persistent. A will is a topic and a delay."""

    def __init__(self, broker: MqttBroker, client_id: str, expiry_s: int = 0, will: tuple[str, int] | None = None):
        self.paho = paho.Client(
            CallbackAPIVersion.VERSION2, client_id, protocol=MQTTProtocolVersion.MQTTv5, reconnect_on_failure=False)
        self.messages: queue.Queue[paho.MQTTMessage] = queue.Queue()
        self.answers: queue.Queue[Any] = queue.Queue()
        self.ends: queue.Queue[Any] = queue.Queue()
        self.acknowledged: set[int] = set()
        self.expiry_s = expiry_s
        self.paho.on_message = lambda _client, _data, message: self.messages.put(message)
        self.paho.on_connect = lambda _client, _data, flags, reason, _more: self.answers.put((flags, reason))
        self.paho.on_subscribe = lambda _client, _data, _id, reasons, _more: self.answers.put(reasons)
        self.paho.on_disconnect = lambda _client, _data, _flags, reason, _more: self.ends.put(reason)
        self.paho.on_publish = self.note_answer
        if will:
            delay = properties(PacketTypes.WILLMESSAGE, WillDelayInterval=will[1])
            self.paho.will_set(will[0], "gone", qos=1, retain=True, properties=delay)
        self.is_session_present = self.connect(broker)

    def note_answer(self, _client: object, _data: object, packet_id: int, reason: Any, _more: object) -> None:
        if not reason.is_failure:
            self.acknowledged.add(packet_id)

    def connect(self, broker: MqttBroker) -> bool:
        """Connects, also again with the messages in flight. Returns whether the session was present."""
        self.paho.loop_stop()
        expiry = properties(PacketTypes.CONNECT, SessionExpiryInterval=self.expiry_s)
        self.paho.connect("127.0.0.1", broker.mqtt, clean_start=not self.expiry_s, properties=expiry)
        self.paho.loop_start()
        flags, reason = self.answers.get(timeout=TIMEOUT_S)
        assert not reason.is_failure, reason
        return bool(flags.session_present)

    def subscribe(self, topic_filter: str, qos: int = 1) -> None:
        self.paho.subscribe(topic_filter, qos)
        assert self.answers.get(timeout=TIMEOUT_S) == [qos]

    def publish(self, topic: str, payload: str, qos: int = 1, **options: Any) -> None:
        sent = self.paho.publish(topic, payload, qos, **options)
        sent.wait_for_publish(TIMEOUT_S)
        assert sent.is_published()

    def receive(self) -> tuple[str, bytes]:
        message = self.messages.get(timeout=TIMEOUT_S)
        return message.topic, message.payload

    def disconnect(self) -> None:
        self.paho.disconnect()
        self.paho.loop_stop()
