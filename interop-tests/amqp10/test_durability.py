"""Messages, credit and links through restarts and the kill of a leader."""
import contextlib
import struct

import pika
from clients import (
    Amqp10Broker,
    Receiver,
    Sender,
    bodies,
    consume,
    encode,
    flush,
    relay,
)
from ledger import Ledger
from nodes import curl, running, until
from proton import Delivery

DURABLE_HEADER = b"\0\x53\x70\xc0\2\1\x41"
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
N_MESSAGES = 200
N_RELAYED = 80


def test_bare_messages_are_unchanged_by_paging_a_restart_and_dead_lettering(tmp_path):
    with running([Amqp10Broker(tmp_path, 1, LEVERET_RESOURCES_MESSAGE_MEMORY="1")]) as (broker,):
        channel = broker.channel()
        channel.queue_declare("dead", durable=True)
        channel.queue_declare("bare", durable=True, arguments=DEAD_LETTERS)
        publish_bare_messages(broker)
        until(lambda: broker.queue("bare")["messages_ram"] < broker.queue("bare")["messages"] == N_MESSAGES)
        check_bare_messages(broker, "bare", Delivery.RELEASED)
        broker.kill()
        broker.start()
        broker.await_service()
        check_bare_messages(broker, "bare", Delivery.REJECTED)
        check_bare_messages(broker, "dead", Delivery.ACCEPTED)


def test_a_leader_kill_loses_no_accepted_message(nodes):
    """Each client has a relay that starts on the leader, and one whose links must outlast the kill on another node."""
    leader, *others = nodes
    relays = [(client, f"{client}-{len(used)}", used) for client in ("python", "rhea") for used in (nodes[:2], others[:1])]
    channel, sent = others[1].channel(), [b"%d" % number for number in range(N_RELAYED)]
    channel.exchange_declare("all", "fanout", durable=True)
    with contextlib.ExitStack() as stack:
        for client, name, brokers in relays:
            declare_led_by(leader, f"{name}-in", f"{name}-out")
            leader.channel().queue_bind(f"{name}-in", "all")
            stack.enter_context(relay(client, f"{name}-in", f"{name}-out", brokers))
        until(lambda: len(curl(leader.http, "consumers")) == len(relays) and leader.can_be_missed())
        for number, body in enumerate(sent):
            if number == N_RELAYED // 4:
                until(lambda: all(leader.queue(f"{name}-out")["messages"] for _, name, _ in relays))
            if number == N_RELAYED // 2:
                leader.kill()
            channel.basic_publish("all", "", body, pika.BasicProperties(delivery_mode=2))
        for _, name, _ in relays:
            returned = consume(channel.connection.channel(), f"{name}-out")
            Ledger(name, sent).receive_and_check(body for _, body in returned)


def test_credit_drain_and_bare_messages_hold_on_another_node_through_a_leader_kill(nodes):
    leader, proxy, third = nodes
    declare_led_by(leader, "counted", "empty", "dead")
    declare_led_by(leader, "bare", **DEAD_LETTERS)
    publish_bare_messages(proxy)
    numbers = [b"%d" % number for number in range(12)]
    with proxy.connect() as connection:
        sender = Sender(connection, "/queues/counted")
        receiver, idle = Receiver(connection, "/queues/counted"), Receiver(connection, "/queues/empty")
        sender.publish(*map(encode, numbers[:6]))
        assert bodies(receiver.take(3)) == numbers[:3]
        receiver.settle()
        await_depth(third, "counted", n_ready=3, n_unacknowledged=0)
        assert bodies(receiver.drain(1)) == numbers[3:4]
        assert bodies(receiver.drain(5)) == numbers[4:6]
        receiver.settle()
        await_depth(third, "counted", n_ready=0, n_unacknowledged=0)

        # This credit reaches the old leader, and the drain and the messages wait for the new one.
        receiver.link.flow(4)
        flush(connection)
        until(leader.can_be_missed)
        leader.kill()
        deliveries = [sender.send(encode(number)) for number in numbers[6:]]
        assert idle.drain(5) == []
        assert set(sender.outcomes(deliveries)) == {Delivery.ACCEPTED}
        assert bodies(receiver.await_no_credit()) == numbers[6:10]
        await_depth(third, "counted", n_ready=2, n_unacknowledged=4)
        assert bodies(receiver.drain(5)) == numbers[10:]
    check_bare_messages(third, "bare", Delivery.REJECTED)
    check_bare_messages(proxy, "dead", Delivery.ACCEPTED)


def declare_led_by(node, *queues, **arguments):
    channel = node.channel()
    for name in queues:
        channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", **arguments})
        assert node.queue(name)["leader"] == node.name


def await_depth(node, name, n_ready, n_unacknowledged):
    def depth():
        queue = node.queue(name)
        return queue["messages_ready"], queue["messages_unacknowledged"]

    until(lambda: depth() == (n_ready, n_unacknowledged))


def publish_bare_messages(broker):
    with broker.connect() as connection:
        Sender(connection, "/queues/bare").publish(*(DURABLE_HEADER + bare_message(n) for n in range(N_MESSAGES)))


def check_bare_messages(broker, queue, outcome):
    """The header and the annotations, which precede the bare message, are the broker's."""
    with broker.connect() as connection:
        receiver = Receiver(connection, f"/queues/{queue}")
        for number, message in enumerate(receiver.take(N_MESSAGES)):
            assert message.endswith(bare_message(number)), f"message {number} of {queue}"
        receiver.settle(outcome)


def bare_message(number):
    """Returns sections and a footer that no encoder would reproduce: needlessly wide, and beyond AMQP 0-9-1's types."""
    def sized(code, content):
        return code + struct.pack(">I", len(content)) + content

    def compound(code, *items):
        return sized(code, struct.pack(">I", len(items)) + b"".join(items))

    def section(code, value):
        return b"\0\x80" + struct.pack(">Q", code) + value

    def string(text):
        return sized(b"\xb1", text.encode())

    null, uuid, char, wide_zero = b"\x40", b"\x98" + bytes(range(16)), b"\x73\0\1\xf4\x07", b"\x70\0\0\0\0"
    properties = compound(b"\xd0", b"\x80" + struct.pack(">Q", number), null, string("to"), string("subject"), null, null)
    application_properties = compound(b"\xd1", string("z"), uuid, string("a"), char, string("m"), wide_zero)
    # The first body needs several frames.
    data = section(0x75, sized(b"\xb0", bytes([number]) * (8000 if number else 300_000))) + section(0x75, b"\xa0\0")
    sequences = section(0x76, compound(b"\xd0", uuid)) + section(0x76, b"\x45")
    body = [data, section(0x77, string("v" * 8000)), sequences][number % 3]
    footer = compound(b"\xd1", sized(b"\xb3", b"x-checksum"), wide_zero)
    return section(0x73, properties) + section(0x74, application_properties) + body + section(0x78, footer)
