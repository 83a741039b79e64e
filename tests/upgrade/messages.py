"""Messages described as JSON: publishing them, and comparing the contents of a queue with a list of them."""
import pika
from nodes import Broker, until
from pika.adapters.blocking_connection import BlockingChannel
from workload import connect, queue_info


def message(name: str, exchange: str, key: str, size: int = 40, headers: dict | None = None, **properties: object) -> dict:
    """A persistent message. Its body is its name, repeated to `size` bytes."""
    headers = {"text": "é", "number": size, "nested": {"list": [1, "two", True]}, **(headers or {})}
    usual = {"message_id": name, "delivery_mode": 2, "content_type": "text/plain", "timestamp": 1_700_000_000}
    return {"exchange": exchange, "key": key, "size": size, "headers": headers, "properties": {**usual, **properties}}


def name_of(described: dict) -> str:
    return described["properties"]["message_id"]


def body_of(described: dict) -> bytes:
    unit = f"{name_of(described)}|".encode()
    return (unit * described["size"])[:described["size"]]


def confirming_channel(connection: pika.BlockingConnection) -> BlockingChannel:
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


def publish(channel: BlockingChannel, described: dict) -> None:
    properties = pika.BasicProperties(headers=described["headers"], **described["properties"])
    channel.basic_publish(described["exchange"], described["key"], body_of(described), properties)


def contains(actual: object, expected: object) -> bool:
    """Equality, except that tables may have additional keys: a later version may add fields and headers."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        return all(key in actual and contains(actual[key], value) for key, value in expected.items())
    return actual == expected


def assert_queue_holds(broker: Broker, queue: str, expected: list[dict]) -> None:
    """Consumes the queue, which must hold exactly these messages in this order."""
    arguments = {"x-stream-offset": "first"} if until(lambda: queue_info(broker, queue))["type"] == "stream" else None
    # A marker behind the contents shows where they end, without waiting for a timeout.
    marker = message("end marker", "", queue, priority=0)
    received: list = []
    with connect(broker) as connection:
        channel = confirming_channel(connection)
        publish(channel, marker)
        channel.basic_qos(prefetch_count=100)
        for method, properties, body in channel.consume(queue, arguments=arguments, inactivity_timeout=60):
            assert method, f"{queue} stopped delivering after {len(received)} messages"
            channel.basic_ack(method.delivery_tag)
            if properties.message_id == name_of(marker):
                break
            received.append((method, properties, body))
    names, expected_names = [properties.message_id for _, properties, _ in received], list(map(name_of, expected))
    assert names == expected_names, f"{queue} holds {names}, not {expected_names}"
    for (method, properties, body), described in zip(received, expected):
        where = f"{name_of(described)} in {queue}"
        assert (method.exchange, method.routing_key) == (described["exchange"], described["key"]), where
        assert body == body_of(described), where
        assert contains(vars(properties), {**described["properties"], "headers": described["headers"]}), where
