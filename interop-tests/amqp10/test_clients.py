"""AMQP 1.0 clients beside those of the other protocols, on one node."""
import queue

import paho.mqtt.client as paho
import pika
import pytest
import stomp
from clients import TIMEOUT_S, Receiver, Sender, bodies, consume, decode, encode, relay
from nodes import until
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from proton import Delivery

TEXT = "gr\u00fc\u00dfe"


@pytest.mark.parametrize("client", ["python", "rhea", "rhea-ws"])
def test_text_binary_and_large_messages_come_back_unchanged(broker, client):
    sent = [TEXT.encode(), b"\xff\0\n", b"", bytes(range(256)) * 2000]
    headers = {"note": TEXT, "count": -7, "urgent": True}
    channel, source, target = broker.channel(), f"{client}-in", f"{client}-out"
    for name in (source, target):
        channel.queue_declare(name, durable=True)
    for body in sent:
        channel.basic_publish("", source, body, pika.BasicProperties(message_id="id", headers=headers))
    with relay(client, source, target, [broker]):
        for body, (properties, returned) in zip(sent, consume(channel, target), strict=False):
            assert (returned, properties.message_id, properties.delivery_mode) == (body, "id", 2)
            assert properties.headers == headers
        until(lambda: broker.queue(source)["messages"] == 0)


def test_only_a_stored_message_is_accepted(broker):
    channel = broker.channel()
    channel.queue_declare("single", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    with broker.connect() as connection:
        bounded, unbound = Sender(connection, "/queues/single"), Sender(connection, "/exchanges/amq.direct/nobody")
        deliveries = [bounded.send(encode(b"first")), bounded.send(encode(b"second")), unbound.send(encode(b"third"))]
        assert bounded.outcomes(deliveries) == [Delivery.ACCEPTED, Delivery.REJECTED, Delivery.RELEASED]
        assert bodies(Receiver(connection, "/queues/single").drain(3)) == [b"first"]


def test_a_message_leaves_its_queue_only_when_it_is_accepted_or_rejected(broker):
    channel = broker.channel()
    channel.queue_declare("failed", durable=True)
    channel.queue_declare("jobs", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"})
    with broker.connect() as connection:
        Sender(connection, "/queues/jobs").publish(encode(b"job"))
        assert bodies(Receiver(connection, "/queues/jobs").take(1)) == [b"job"]
    with broker.connect() as connection:
        jobs, failed = Receiver(connection, "/queues/jobs"), Receiver(connection, "/queues/failed")
        steps = [(jobs, Delivery.RELEASED), (jobs, Delivery.MODIFIED), (jobs, Delivery.REJECTED), (failed, Delivery.ACCEPTED)]
        for receiver, outcome in steps:
            (message,) = map(decode, receiver.take(1))
            assert (message.body, message.first_acquirer) == (b"job", False)
            receiver.settle(outcome)
    until(lambda: broker.queue("jobs")["messages"] == broker.queue("failed")["messages"] == 0)


def test_messages_go_to_and_come_from_mqtt(broker):
    events = queue.Queue()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, "sensor", protocol=paho.MQTTv5, reconnect_on_failure=False)
    client.on_subscribe = lambda *_: events.put("subscribed")
    client.on_message = lambda _client, _data, message: events.put(message)
    client.connect("127.0.0.1", broker.mqtt)
    client.loop_start()
    client.subscribe("mqtt/request", 1)
    assert events.get(timeout=TIMEOUT_S) == "subscribed"

    def answer():
        request = events.get(timeout=TIMEOUT_S)
        properties = Properties(PacketTypes.PUBLISH)
        properties.ContentType, properties.UserProperty = request.properties.ContentType, request.properties.UserProperty
        client.publish("mqtt/answer", request.payload.upper(), 1, properties=properties)

    check_round_trip(broker, "mqtt", answer)
    client.disconnect()


def test_messages_go_to_and_come_from_stomp(broker):
    events, listener = queue.Queue(), stomp.ConnectionListener()
    listener.on_receipt = listener.on_message = events.put
    client = stomp.Connection12([("127.0.0.1", broker.stomp)], vhost="/", auto_decode=False)
    client.set_listener("", listener)
    client.connect("guest", "guest", wait=True)
    client.subscribe("/topic/stomp.request", "requests", receipt="subscribed")
    assert events.get(timeout=TIMEOUT_S).cmd == "RECEIPT"

    def answer():
        request = events.get(timeout=TIMEOUT_S)
        headers = {"persistent": "true", "note": request.headers["note"]}
        client.send("/topic/stomp.answer", request.body.upper(), request.headers["content-type"], headers)

    check_round_trip(broker, "stomp", answer)
    client.disconnect()


def check_round_trip(broker, name, answer):
    """Sends to the topic NAME.request, and expects `answer` to return the message in upper case on NAME.answer."""
    channel = broker.channel()
    channel.queue_declare(name, durable=True)
    channel.queue_bind(name, "amq.topic", f"{name}.answer")
    with broker.connect() as connection:
        request = encode(b"ping\0\xff", content_type="image/png", properties={"note": TEXT})
        Sender(connection, f"/exchanges/amq.topic/{name}.request").publish(request)
        answer()
        (message,) = map(decode, Receiver(connection, f"/queues/{name}").take(1))
    assert (message.body, message.content_type, message.properties["note"]) == (b"PING\0\xff", "image/png", TEXT)
    assert (message.durable, message.annotations["x-routing-key"]) == (True, f"{name}.answer")
