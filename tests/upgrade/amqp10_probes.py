"""The probe for the AMQP 1.0 section of a message, and for the annotations that a consumer merges into it."""
import contextlib
import struct
import uuid

from amqp10.clients import TIMEOUT_S, Receiver, Sender, flush
from brokers import Broker
from operations import channel_to
from probe import Probe
from proton import Delivery, Message, symbol
from proton.utils import BlockingConnection

UUID = uuid.UUID(bytes=bytes(range(16)))


class Amqp10Messages(Probe):
    """Per round: a message with each kind of body, one that a consumer has modified, and the dead letter of such a one."""

    level = 2
    BODIES = ("data", "value", "sequences")

    def replicated_queues(self) -> list[str]:
        return [self.named("amqp10", "modified")]

    def define(self, broker: Broker) -> None:
        quorum = {"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.named("amqp10", "dead")}
        with channel_to(broker) as channel:
            for queue, arguments in ("bare", {}), ("modified", quorum), ("dead", {"x-queue-type": "quorum"}):
                channel.queue_declare(self.named("amqp10", queue), durable=True, arguments=arguments)

    def address(self, queue: str) -> str:
        return f"/queues/{self.named('amqp10', queue)}"

    def add(self, broker: Broker, name: str, delay_ms: int) -> dict:
        with connect(broker) as connection:
            Sender(connection, self.address("bare")).publish(*(HEAD + bare_message(name, body) for body in self.BODIES))
            sender, receiver = Sender(connection, self.address("modified")), Receiver(connection, self.address("modified"))
            sender.publish(*[HEAD + bare_message(name, "data")] * 2)
            receiver.take(2 * len(self.rounds) + 2)
            *earlier, kept, dead = receiver.unsettled
            for delivery in kept, dead:
                delivery.local.failed, delivery.local.undeliverable = True, delivery is dead
                delivery.local.annotations = {symbol("x-opt-round"): name}
            for delivery, outcome in [*((each, Delivery.RELEASED) for each in earlier), (kept, Delivery.MODIFIED), (dead, Delivery.MODIFIED)]:
                delivery.update(outcome)
                delivery.settle()
            flush(connection)
            # Settlements are not confirmed, but they are on disk once a later publish to the queue is.
            sender.publish(HEAD + bare_message(name, "value"))
        return {"name": name}

    def check(self, broker: Broker) -> None:
        names = [each["name"] for each in self.rounds]
        with connect(broker) as connection:
            expected = [bare_message(name, body) for name in names for body in self.BODIES]
            for encoded, bare in zip(Receiver(connection, self.address("bare")).take(len(expected)), expected):
                assert encoded.endswith(bare)
                assert decode(encoded).annotations["x-opt-uuid"] == UUID
            for queue, per_round in ("modified", 2), ("dead", 1):
                # A quorum queue redelivers in the order of the returns.
                taken = Receiver(connection, self.address(queue)).take(per_round * len(names))
                for name in names:
                    (found,) = [decode(encoded) for encoded in taken if encoded.endswith(bare_message(name, "data"))]
                    assert (found.annotations.get("x-opt-round"), found.delivery_count) == (name, 1), queue


def connect(broker: Broker) -> contextlib.closing[BlockingConnection]:
    return contextlib.closing(BlockingConnection(f"amqp://guest:guest@127.0.0.1:{broker.amqp}", TIMEOUT_S, allowed_mechs="PLAIN"))


def decode(encoded: bytes) -> Message:
    message = Message()
    message.decode(encoded)
    return message


def sized(code: bytes, content: bytes) -> bytes:
    return code + struct.pack(">I", len(content)) + content


def compound(code: bytes, *items: bytes) -> bytes:
    return sized(code, struct.pack(">I", len(items)) + b"".join(items))


def section(code: int, value: bytes) -> bytes:
    return b"\0\x80" + struct.pack(">Q", code) + value


def string(text: str) -> bytes:
    return sized(b"\xb1", text.encode())


# A header that says durable, and a message annotation.
HEAD = section(0x70, compound(b"\xd0", b"\x41")) + section(0x72, compound(b"\xd1", sized(b"\xb3", b"x-opt-uuid"), b"\x98" + UUID.bytes))


def bare_message(name: str, body: str) -> bytes:
    """Sections and a footer that no encoder would reproduce: needlessly wide, and beyond the types of AMQP 0-9-1.

    The fixtures hold these bytes, so they never change."""
    values = {
        "uuid": b"\x98" + UUID.bytes, "char": b"\x73\0\1\xf4\x07", "wide zero": b"\x70\0\0\0\0", "ulong": b"\x80" + b"\xff" * 8,
        "decimal128": b"\x94" + bytes(range(16)), "milliseconds": b"\x83" + struct.pack(">q", 1_700_000_000_123),
        "symbol": b"\xa3\1s"}
    nested = compound(b"\xd0", *values.values(), b"\xe0\4\2\x50\1\2", b"\0\xa3\4kind" + string("described"))
    bodies = {
        "data": section(0x75, sized(b"\xb0", name.encode() * 1000)) + section(0x75, b"\xa0\0"),
        "value": section(0x77, nested),
        "sequences": section(0x76, nested) + section(0x76, b"\x45")}
    properties = compound(b"\xd0", values["ulong"], b"\x40", string("to"), string(name), b"\x40", values["uuid"], b"\x40")
    application_properties = compound(b"\xd1", *(part for key, value in values.items() for part in (string(key), value)))
    footer = compound(b"\xd1", sized(b"\xb3", b"x-checksum"), values["wide zero"])
    return section(0x73, properties) + section(0x74, application_properties) + bodies[body] + section(0x78, footer)
