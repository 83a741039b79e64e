"""What pika finds in a mirrored queue after its copies have restarted, rotted or been given up, and beside workers."""
import contextlib
import os

import pika
import pytest

from nodes import curl, until

QUEUE = "orders"


@contextlib.contextmanager
def channel_to(node):
    until(lambda: curl(node.http, "health/checks/is-in-service"))
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.amqp)) as connection:
        yield connection.channel()


def publish(node, bodies, **properties):
    with channel_to(node) as channel:
        channel.queue_declare(QUEUE, durable=True)
        channel.confirm_delivery()
        for body in bodies:
            channel.basic_publish("", QUEUE, body, pika.BasicProperties(**properties))


def take(node, n):
    """The first `n` messages that differ, with their properties."""
    taken = {}
    with channel_to(node) as channel:
        for method, properties, body in channel.consume(QUEUE, inactivity_timeout=30):
            assert method, f"{len(taken)} of {n} have come"
            taken[body] = properties
            channel.basic_ack(method.delivery_tag)
            if len(taken) == n:
                return taken


def mirror(node, **more):
    definition = {"ha-mode": "all", **{key.replace("_", "-"): value for key, value in more.items()}}
    curl(node.http, "policies/%2F/ha", "PUT", {"pattern": QUEUE, "definition": definition})


def seen(node):
    return curl(node.http, f"queues/%2F/{QUEUE}")


def in_sync(node):
    until(lambda: len(seen(node)["synchronised_slave_nodes"]) == 2)


def test_transient_messages_outlive_a_restart_of_one_node_after_the_other(nodes):
    publish(nodes[0], [b"before the policy"])
    mirror(nodes[0])
    publish(nodes[0], [b"after it"])
    for node in nodes:
        in_sync(node)
        node.kill()
        node.start()
        in_sync(node)
    assert list(take(nodes[0], 2)) == [b"before the policy", b"after it"]


def test_what_only_the_old_leader_had_is_set_aside_and_can_be_published_again(nodes):
    old, other, _ = nodes
    bodies = [b"text", b"\xff\x00"]
    publish(old, bodies, delivery_mode=2, headers={"customer": 7})
    mirror(old, ha_sync_mode="manual", ha_promote_on_failure="always")
    old.kill()
    until(lambda: seen(other)["node"] != old.name)
    old.start()
    in_sync(old)
    assert seen(old)["messages"] == 0
    (file,) = (old.data / "set-aside").iterdir()
    old.ctl("publish_file", QUEUE, file)
    taken = take(other, 2)
    assert list(taken) == bodies
    assert taken[b"text"].headers == {"customer": 7}


def test_what_a_leader_cannot_read_any_more_comes_from_a_mirror(nodes):
    leader = nodes[0]
    bodies = [os.urandom(100_000) for _ in range(20)]
    publish(leader, bodies, delivery_mode=2)
    mirror(leader)
    in_sync(leader)
    # From now on it has them on its disk alone.
    leader.kill()
    leader.start()
    in_sync(leader)
    leader.ctl("transfer_queue_leader", QUEUE, leader.name)
    for path in leader.data.rglob("*.c*s"):
        with open(path, "r+b") as file:
            if (at := file.read().find(bodies[10][500:532])) >= 0:
                file.seek(at)
                file.write(bytes(32))
    assert set(take(nodes[1], 20)) == set(bodies)
    assert seen(leader)["node"] != leader.name
    in_sync(leader)


def test_a_busy_worker_on_another_node_keeps_no_jobs_from_the_others(nodes):
    publish(nodes[0], [b"long", b"1", b"2"])
    with channel_to(nodes[1]) as busy:
        # As Celery's do.
        busy.basic_qos(prefetch_count=1, global_qos=True)
        assert next(busy.consume(QUEUE))[2] == b"long"
        assert list(take(nodes[2], 2)) == [b"1", b"2"]


@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish"])
def test_what_a_consumer_waits_for_does_not_count_for_the_length_limit(nodes, overflow):
    mirror(nodes[0], max_length=2, overflow=overflow)
    publish(nodes[0], [b"first"])
    in_sync(nodes[0])
    with channel_to(nodes[1]) as consumer, channel_to(nodes[0]) as publisher:
        consumer.basic_qos(prefetch_count=11)
        coming = consumer.consume(QUEUE, inactivity_timeout=30)
        assert next(coming)[2] == b"first"
        # So that they come at once: ten for the consumer, two for the queue.
        publisher.tx_select()
        for n in range(12):
            publisher.basic_publish("", QUEUE, bytes([n]))
        publisher.tx_commit()
        for n in range(10):
            assert next(coming)[2] == bytes([n])
        assert publisher.queue_declare(QUEUE, passive=True).method.message_count == 2


def test_events_tell_of_a_client_that_consumes_and_cancels_on_another_node_than_its_queue(nodes):
    publish(nodes[0], [])
    with channel_to(nodes[2]) as watcher, channel_to(nodes[1]) as worker:
        watcher.queue_declare("events", durable=True)
        watcher.queue_bind("events", "amq.rabbitmq.event", "consumer.*")
        for tag in "ab":
            worker.basic_cancel(worker.basic_consume(QUEUE, print, consumer_tag=tag))
        until(lambda: watcher.queue_declare("events", passive=True).method.message_count >= 4)
        events = [watcher.basic_get("events") for _ in range(4)]
    told = [(method.routing_key, properties.headers["consumer_tag"]) for method, properties, _ in events]
    assert told == [(f"consumer.{what}", tag) for tag in "ab" for what in ("created", "deleted")]
