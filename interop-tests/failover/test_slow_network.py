"""Three nodes in network namespaces, with the delay, jitter and packet loss of `slow_link.py` between them."""
import contextlib
import os
import shutil
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pika
import pytest
from ledger import Ledger
from nodes import BINARY, Broker, running, until

UNSHARE = ["unshare", "--map-root-user", "--net"]
ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
CLUSTER_PORT = 25672
QUEUE = "distant"
DEADLINE_SECONDS = 60

# A pika channel waits for each confirm, so the load comes from many connections.
N_PUBLISHERS = 20
N_MESSAGES_EACH = 2
# Each message takes several packets, so that every run loses some.
MESSAGE_BYTES = 4000


class DistantBroker(Broker):
    """A broker in a network namespace of its own, which outlasts its restarts."""

    def __init__(self, folder, number, address):
        seeds = ",".join(f"{each}:{CLUSTER_PORT}" for each in ADDRESSES)
        super().__init__(folder, number, f"{address}:{CLUSTER_PORT}", LEVERET_CLUSTER_SEEDS=seeds)
        with socket.create_server(("127.0.0.1", self.amqp)) as amqp, socket.create_server(("127.0.0.1", self.http)) as http:
            listeners = [amqp.fileno(), http.fileno()]
            self.link = subprocess.Popen(
                [*UNSHARE, sys.executable, Path(__file__).with_name("slow_link.py"), address, *map(str, listeners)],
                cwd=folder, pass_fds=listeners, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def serve_command(self):
        enter = ["nsenter", f"--target={self.link.pid}", "--user", "--net", "--preserve-credentials"]
        return [*enter, *super().serve_command()]


@pytest.fixture
def brokers(tmp_path):
    """Three brokers that are not started yet, and their network."""
    if not BINARY:
        pytest.skip("LEVERET_BIN names no broker to start")
    if not shutil.which("unshare") or subprocess.call([*UNSHARE, "true"]):
        pytest.skip("network namespaces are not available")
    if not os.access("/dev/net/tun", os.R_OK | os.W_OK):
        pytest.skip("/dev/net/tun is not available")
    with contextlib.ExitStack() as links:
        brokers = []
        for number, address in enumerate(ADDRESSES, 1):
            broker = DistantBroker(tmp_path, number, address)
            links.enter_context(broker.link)
            assert broker.link.stdout.readline() == "ready\n", f"the network of {broker.name} did not come up"
            brokers.append(broker)
        yield brokers


def connect(node):
    return pika.BlockingConnection(pika.URLParameters(node.uri()))


def publish(node, messages):
    """Returns once all messages are confirmed. A nack, a return or a closed connection raises."""
    with connect(node) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for message in messages:
            body = message.ljust(MESSAGE_BYTES).encode()
            channel.basic_publish("", QUEUE, body, pika.BasicProperties(delivery_mode=2), mandatory=True)


def deliveries(channel):
    for method, _, body in channel.consume(QUEUE, inactivity_timeout=DEADLINE_SECONDS):
        if not method:
            return
        channel.basic_ack(method.delivery_tag)
        yield body.decode().rstrip()


def send_through(source, target, published):
    """Publishes on `source` while `target` delivers. Every message must be confirmed and must arrive."""
    batches = [[f"{source.name}-{publisher}-{n}" for n in range(N_MESSAGES_EACH)] for publisher in range(N_PUBLISHERS)]
    messages = [message for batch in batches for message in batch]
    published.update(messages)
    pool = ThreadPoolExecutor(N_PUBLISHERS)
    publishers = [pool.submit(publish, source, batch) for batch in batches]
    # A publisher that hangs ends with its broker, so nothing may wait for it without a deadline.
    pool.shutdown(wait=False)
    try:
        with connect(target) as connection:
            ledger = Ledger(f"{source.name} to {target.name}", messages, published=published)
            ledger.receive_and_check(deliveries(connection.channel()))
    finally:
        for publisher in publishers:
            publisher.result(DEADLINE_SECONDS)


def test_clients_are_served_and_a_restarted_node_returns(brokers):
    with running(brokers) as (first, second, third):
        until(lambda: all(node.can_be_missed() for node in brokers), what="three voters")
        third.api(f"queues/%2F/{QUEUE}", "PUT", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
        until(lambda: len(third.api(f"queues/%2F/{QUEUE}")["online"]) == 3, what="three replicas")
        published = set()
        send_through(first, second, published)
        assert all(node.in_service() for node in brokers)

        third.stop()
        third.start()
        third.await_service()
        send_through(third, first, published)
        assert all(node.in_service() for node in brokers)
