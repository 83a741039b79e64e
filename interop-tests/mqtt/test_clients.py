"""paho-mqtt and MQTT.js exchange messages with pika."""
import os
import subprocess
from pathlib import Path

import pika
import pytest
from clients import TIMEOUT_S, Client, properties
from paho.mqtt import publish
from paho.mqtt.client import MQTTv31, MQTTv311
from paho.mqtt.packettypes import PacketTypes


class Amqp:
    """A pika channel with a queue for the routing keys below `echo`."""

    def __init__(self, connection):
        self.channel = connection.channel()
        queue = self.channel.queue_declare("", exclusive=True).method.queue
        for key in ("echo.ready", "echo.answer"):
            self.channel.queue_bind(queue, "amq.topic", key)
        self.deliveries = self.channel.consume(queue, auto_ack=True, inactivity_timeout=TIMEOUT_S)

    def receive(self):
        _, given, body = next(self.deliveries)
        return given, body

    def request(self, body, **given):
        self.channel.basic_publish("amq.topic", "echo.request.1", body, pika.BasicProperties(delivery_mode=2, **given))


@pytest.fixture
def amqp(broker):
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker.amqp)) as connection:
        yield Amqp(connection)


def test_paho_and_pika_exchange_messages_with_their_properties(broker, amqp):
    client = Client(broker, "paho")
    client.subscribe("echo/request/+")
    amqp.request(b"ping", correlation_id="c", headers={"x-reply-to-topic": "echo.answer", "n": 5})
    request = client.messages.get(timeout=TIMEOUT_S)
    assert (request.topic, request.payload, request.qos) == ("echo/request/1", b"ping", 1)
    assert request.properties.UserProperty == [("n", "5")]
    reply = properties(PacketTypes.PUBLISH, CorrelationData=request.properties.CorrelationData, ContentType="text/plain")
    client.publish(request.properties.ResponseTopic, "pong", qos=2, properties=reply)
    given, body = amqp.receive()
    assert (body, given.correlation_id, given.content_type, given.delivery_mode) == (b"pong", "c", "text/plain", 2)
    client.disconnect()


@pytest.mark.parametrize("version", [MQTTv31, MQTTv311])
def test_paho_publishes_in_older_versions(broker, amqp, version):
    publish.single("echo/answer", "old", 1, hostname="127.0.0.1", port=broker.mqtt, client_id="old", protocol=version)
    assert amqp.receive()[1] == b"old"


@pytest.mark.parametrize(("scheme", "version", "place"), [("mqtt", 4, "node"), ("ws", 5, "node"), ("ws", 5, "page")])
def test_mqtt_js_answers_pika(broker, amqp, scheme, version, place):
    if place == "page" and not os.environ.get("CHROMIUM"):
        pytest.skip("no Chromium found")
    url = f"ws://127.0.0.1:{broker.web}/ws" if scheme == "ws" else f"mqtt://127.0.0.1:{broker.mqtt}"
    with subprocess.Popen(["node", Path(__file__).with_name("echo.js"), url, str(version), place]) as program:
        try:
            assert amqp.receive()[1] == b"ready"
            amqp.request(b"ping")
            assert amqp.receive()[1] == b"ECHO/REQUEST/1 PING"
            assert program.wait(TIMEOUT_S) == 0
        finally:
            program.terminate()
