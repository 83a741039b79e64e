"""Runs the tests of the JavaScript SDK, and the manual's example."""
import os
import subprocess

from clients import TIMEOUT_S
from nodes import curl, until

EXAMPLE = "../../docs/patterns/service-bus/publish-subscribe.js"


def node(bus, *arguments):
    environment = {**os.environ, "SERVICE_BUS_CONNECTION_STRING": bus.broker.connection_string()}
    done = subprocess.run(["node", *arguments], env=environment, capture_output=True, text=True, timeout=4 * TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_the_javascript_sdk_passes_its_tests(bus):
    node(bus, "--test-reporter=spec", "--test-force-exit", "sdk.test.js")


def test_the_example_leaves_a_dead_letter_with_its_reason(bus):
    assert sorted(node(bus, EXAMPLE).splitlines()) == [
        "order 1 completed", "order 2 abandoned: the bank is busy", "order 2 completed", "order 3 dead-lettered: InvalidAmount"]
    path = "queues/%2F/demo-orders%2FSubscriptions%2Fbilling%2F%24DeadLetterQueue/get"
    with bus.client.get_subscription_receiver("demo-orders", "billing", sub_queue="deadletter") as receiver:
        until(receiver.peek_messages)
    (letter,) = curl(bus.broker.http, path, "POST", {"count": 5, "ackmode": "ack_requeue_true", "encoding": "auto"})
    assert letter["properties"]["headers"]["x-dead-letter-reason"] == "InvalidAmount"
