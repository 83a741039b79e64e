"""The named consumer and stream group patterns, with both clients."""
import contextlib
import os

import pytest
from clients import Amqplib, Failure, Pika
from nodes import until
from stream_groups import N_PARTITIONS

pytestmark = pytest.mark.skipif(not os.environ.get("LEVERET_BIN"), reason="the programs use leveret's extensions")


@pytest.fixture(params=["pika", "amqplib"])
def client(request):
    if request.param == "pika":
        yield Pika()
    else:
        with contextlib.closing(Amqplib()) as started:
            yield started


def recorder(events, worker, fails_on=None):
    def handle(body, _extend):
        if body == fails_on:
            raise Failure("Error")
        events.append((worker, body))

    return handle


def test_named_consumer_resumes_at_the_event_that_failed(client, name, clean):
    url, events, audited = os.environ["AMQP_URL"], [], []
    clean[0](name)
    client.call(url, "named_consumer", "declare", name)
    client.work(url, "named_consumer", name, recorder(events, "first", fails_on="3"), "billing")
    client.work(url, "named_consumer", name, recorder(events, "second"), "billing")
    for body in "12345":
        client.call(url, "named_consumer", "publish", name, body.encode())
    client.work(url, "named_consumer", name, recorder(audited, "audit"), "audit")
    until(lambda: len(events) >= 5 and len(audited) >= 5)
    assert events == [("first", "1"), ("first", "2"), ("second", "3"), ("second", "4"), ("second", "5")]
    assert [body for _, body in audited] == list("12345")


def test_customers_keep_their_order_while_workers_join_and_fail(client, name, clean):
    url, events = os.environ["AMQP_URL"], []
    customers = [f"customer-{number}" for number in range(10)]
    clean[1](name)
    for number in range(N_PARTITIONS):
        clean[0](f"{name}-{number}")

    def publish(step):
        for customer in customers:
            client.call(url, "stream_groups", "publish", name, customer, f"{customer} {step}".encode())

    def workers_of(step):
        until(lambda: sum(body.endswith(f" {step}") for _, body in events) >= len(customers))
        return {worker for worker, body in events if body.endswith(f" {step}")}

    client.call(url, "stream_groups", "declare", name)
    client.work(url, "stream_groups", name, recorder(events, "first"), "billing")
    publish(0)
    client.work(url, "stream_groups", name, recorder(events, "second", fails_on="poison"), "billing")
    publish(1)
    assert workers_of(1) == {"first", "second"}
    customer = next(body.split()[0] for worker, body in events if worker == "second")
    client.call(url, "stream_groups", "publish", name, customer, b"poison")
    until(lambda: ("first", "poison") in events)
    publish(2)
    assert workers_of(2) == {"first"}
    for customer in customers:
        assert [body for _, body in events if body.startswith(f"{customer} ")] == [f"{customer} {step}" for step in range(3)]
