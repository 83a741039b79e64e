"""MQTT with paho-mqtt, in a persistent session and at QoS 1."""
import time
from typing import Any, ClassVar

import paho.mqtt.client as paho
import tokens
from client import POLL_S, TIMEOUT_S, TOPIC, Client, Delivery, Refused
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from relays import LOOPBACK

QUEUE_PREFIX = "mqtt-subscription-"
SHARED_FILTER = f"$share/workers/{TOPIC}"


class MqttClient(Client):
    """Its window is the brokers' `mqtt.prefetch`."""

    REFUSALS = (ConnectionError, paho.WebsocketConnectionError)
    VERSION: ClassVar[int]

    token = staticmethod(tokens.json_web_token)

    @staticmethod
    def queue_name(consumer: str | None) -> str:
        return f"{QUEUE_PREFIX}{consumer}qos1" if consumer else f"{QUEUE_PREFIX}{SHARED_FILTER}-shared"

    def connect(self) -> None:
        self.deliveries: list[Delivery] = []
        # The reason code of each response, by packet id. CONNACK has 0.
        self.responses: dict[int, Any] = {}
        self.client = paho.Client(
            paho.CallbackAPIVersion.VERSION2, self.name, clean_session=None if self.VERSION == paho.MQTTv5 else False,
            protocol=self.VERSION, transport="websockets" if self.endpoint.is_websocket else "tcp",
            reconnect_on_failure=False, manual_ack=True)
        self.client.ws_set_options("/ws")
        self.client.username_pw_set(f"{self.login.vhost}:{self.login.user}", self.login.secret)
        self.client.on_connect = lambda _client, _data, _flags, code, _more: self.responses.update({0: code})
        self.client.on_publish = lambda _client, _data, packet_id, code, _more: self.responses.update({packet_id: code})
        self.client.on_subscribe = lambda _client, _data, packet_id, codes, _more: self.responses.update({packet_id: codes[0]})
        self.client.on_message = lambda _client, _data, message: self.deliveries.append(Delivery(message.payload, message.mid))
        with self.refusals():
            self.client.connect(LOOPBACK, self.endpoint.port, **self.session_options())
        self.cleanup.callback(self.client.disconnect)
        self.await_response(0)

    def session_options(self) -> dict[str, Any]:
        return {}

    def publish(self, queue: str, body: bytes) -> None:
        self.await_response(self.client.publish(TOPIC, body, qos=1).mid)

    def subscribe(self, queue: str) -> None:
        topic_filter = SHARED_FILTER if queue == self.queue_name(None) else TOPIC
        self.await_response(self.client.subscribe(topic_filter, qos=1)[1])

    def create_queue(self) -> None:
        self.subscribe(self.queue_name(self.name))

    def poll(self) -> Delivery | None:
        if not self.deliveries:
            self.read()
        return self.deliveries.pop(0) if self.deliveries else None

    def ack(self, delivery: Delivery) -> None:
        self.client.ack(delivery.handle, qos=1)

    def await_response(self, packet_id: int) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while packet_id not in self.responses:
            assert time.monotonic() < deadline, f"packet {packet_id} has no response"
            self.read()
        if self.responses[packet_id].is_failure:
            raise Refused(str(self.responses[packet_id]))

    def read(self) -> None:
        if self.client.socket() is None or self.client.loop(POLL_S) != paho.MQTT_ERR_SUCCESS:
            raise Refused("the connection has ended")


class Mqtt311Client(MqttClient):
    VERSION = paho.MQTTv311


class Mqtt5Client(MqttClient):
    VERSION = paho.MQTTv5

    def session_options(self) -> dict[str, Any]:
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600
        return {"clean_start": False, "properties": properties}
